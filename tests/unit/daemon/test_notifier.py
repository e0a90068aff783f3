"""Notify commands get their texts as whole arguments, and a failure is a warning until the next success."""

import json

import trio

from bootstrap.daemon.notifier import WAITING, Notifier
from bootstrap.daemon.review_worker import ReviewWorker
from lending.protocol.effects.agent_io import Pool
from lending.protocol.effects.notify_io import notification
from lending.protocol.effects.review_io import NotifyReview
from tests.support.agents import eventually
from tests.support.outcomes import mentions
from zenmesh.codes import code_in

HOSTILE = "$(touch run) `touch run`; 'a' {title}"


def writes(name):
    return "sh", "-c", f'(printf "%s\\n" "$@"; cat) > new; mv new {name}', "sh", "{title}", "{message}", "a {title}"


async def test_notification_text_is_not_interpreted_and_a_failure_lasts_until_a_success(tmp_path):
    notifier, order = Notifier(tmp_path), notification("turn", "done", HOSTILE, {"id": "a"})
    async with trio.open_nursery() as nursery:
        nursery.start_soon(notifier.run)
        notifier.send(order, ("false", "a token"))
        await eventually(notifier.warnings)
        (warning,) = notifier.warnings()
        assert code_in(warning) == "notify_failed"
        assert mentions(warning, "notify command", "status 1")
        notifier.send(order, writes("got"))
        await eventually(lambda: not notifier.warnings())
        nursery.cancel_scope.cancel()
    *arguments, document = (tmp_path / "got").read_text().splitlines()
    assert arguments == ["zenmesh: done", HOSTILE, "a {title}"]
    assert json.loads(document) == {"id": "a", "event": "turn", "title": "zenmesh: done", "message": HOSTILE}
    assert not (tmp_path / "run").exists()


def test_the_queue_of_a_slow_command_has_a_limit(tmp_path):
    notifier = Notifier(tmp_path)
    for _ in range(WAITING + 1):
        notifier.send(notification("test", "", "", {}), ("true",))
    (warning,) = notifier.warnings()
    assert code_in(warning) == "notify_failed"
    assert mentions(warning, "queue is full", f"{WAITING} notifications")


async def test_a_review_goes_to_the_command_of_its_pool_or_else_of_the_node(tmp_path):
    pools = [Pool(type="own", command=("cat",), notify=writes("pool")), Pool(type="other", command=("cat",))]
    worker = ReviewWorker(tmp_path, lambda: pools, None, print, lambda: writes("node"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        for pool in pools:
            review = json.dumps({"id": pool.type, "swarm": "bob"}).encode()
            worker.workers[NotifyReview](NotifyReview(type=pool.type, review=review))
        await eventually((tmp_path / "node").exists)
        nursery.cancel_scope.cancel()
    assert "zenmesh review show own\n" in (tmp_path / "pool").read_text()
    assert "zenmesh review show other\n" in (tmp_path / "node").read_text()


async def stop_with(notifier, *commands):
    for command in commands:
        notifier.send(notification("test", "", "", {}), command)
    with trio.move_on_after(0):
        await notifier.run()


async def test_shutdown_sends_pending_notifications(tmp_path):
    await stop_with(Notifier(tmp_path), writes("first"), writes("second"))
    assert {file.name for file in tmp_path.iterdir()} == {"first", "second"}


async def test_a_stop_ends_a_slow_command_and_logs_the_loss(tmp_path, monkeypatch):
    logged, notifier = [], Notifier(tmp_path)
    monkeypatch.setattr("bootstrap.daemon.notifier.GRACE_S", 0.1)
    monkeypatch.setattr("bootstrap.daemon.notifier.LOGGER.warning", lambda text, *values: logged.append(text))
    await stop_with(notifier, ("sleep", "600"))
    assert "dropped" in logged[0]
    notifier.send(notification("test", "", "", {}), ("true",))
    (warning,) = notifier.warnings()
    assert code_in(warning) == "notify_failed"
    assert "shutting down" in warning
