"""What a borrower does with the messages that clients send to a task."""

from __future__ import annotations

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.borrower.questions.service import DurableQuestions, ListQuestions
from lending.protocol.borrower.records.store import DAY_MS, TaskStore
from lending.protocol.commands.task_commands import TaskAnswer, TaskRemove
from lending.protocol.effects.agent_io import Awaited, EffectAsked, StepAsked, StepQuestion, StepResult
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import ask, refused, show, submit
from tests.support.lenders import tell
from tests.support.shared_fleet import shared_fleet
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end, start
from tests.unit.lending.protocol.borrower.test_sessions import start as start_chat
from wire.time import SECOND
from zenmesh.agent_contract import SESSION_STATE, message_step, receipt_step
from zenmesh.codes import Code

FIRST = message_step("reply", 0)
INTEGER = StepQuestion("reply", b'{"type":"integer"}')


def message(task: dict, value: bytes, key: str | None = None, name: str = "reply") -> TaskSend:
    return TaskSend(task=task["id"], name=name, value=value, key=key)


def listed(sim, task: dict, name: str = "alpha") -> list[tuple[object, str]]:
    return [(one["value"], one["state"]) for one in ask(sim, name, ListMessages(task=task["id"]))["messages"]]


def suspended() -> Worker:
    worker = start()
    assert worker.get(FIRST, question=INTEGER) is None
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=(FIRST,)))
    return worker


def follow_next_run(worker: Worker) -> None:
    worker.sim.world.run_until(lambda: worker.agents.runs[-1] is not worker.run, 60 * SECOND)
    worker.run = worker.agents.runs[-1]


def test_early_messages_are_numbered_by_name_across_a_restart() -> None:
    worker = start()
    ask(worker.sim, "alpha", message(worker.task, b"1"))
    ask(worker.sim, "alpha", message(worker.task, b"2", name="other"))
    worker.sim.restart("alpha")
    ask(worker.sim, "alpha", message(worker.task, b"3"))
    places = ("reply", 0), ("reply", 1), ("reply", 2), ("other", 0)
    assert [worker.get(message_step(*place)) for place in places] == [b"1", b"3", None, b"2"]
    first = ask(worker.sim, "alpha", ListMessages(task=worker.task["id"], limit=2))
    rest = ask(worker.sim, "alpha", ListMessages(task=worker.task["id"], after=first["next"]))
    assert [one["value"] for one in first["messages"] + rest["messages"]] == [1, 2, 3]
    assert rest["next"] is None


def test_a_wait_is_no_question_and_only_a_valid_message_with_its_name_ends_it() -> None:
    worker = suspended()
    sim = worker.sim
    sim.restart("alpha")
    refused(sim, "alpha", TaskAnswer(task=worker.task["id"], value=b"1"))
    assert "expected an integer" in refused(sim, "alpha", message(worker.task, b'"one"')).message
    task = ask(sim, "alpha", message(worker.task, b"0", name="other"))
    assert (task["reason_code"], task["reason"]) == ("waits_for_message", "it waits for the message 'reply'")
    assert (task["question"], task["wakes_ms"], ask(sim, "alpha", ListQuestions())["total"]) == (None, None, 0)
    ask(sim, "alpha", message(task, b"1"))
    follow_next_run(worker)
    assert worker.get(FIRST) == b"1"


def test_a_crash_after_storing_a_message_still_resumes_the_task(monkeypatch) -> None:
    worker = suspended()
    with monkeypatch.context() as patch:
        patch.setattr(DurableQuestions, "end_wait", lambda *_: None)
        ask(worker.sim, "alpha", message(worker.task, b"1"))
    worker.sim.restart("alpha")
    follow_next_run(worker)
    assert worker.get(FIRST) == b"1"


def test_a_key_stores_one_message_even_after_a_restart_and_the_end_of_the_task() -> None:
    worker = start()
    sim, task = worker.sim, worker.task
    ask(sim, "alpha", message(task, b'{"a":1,"b":2}', "k"))
    for interrupt in (lambda: None, worker.cancel, lambda: sim.restart("alpha")):
        interrupt()
        ask(sim, "alpha", message(task, b'{"b": 2, "a": 1}', "k"))
        for other in (message(task, b"1", "k"), message(task, b'{"a":1,"b":2}', "k", "other")):
            assert refused(sim, "alpha", other).message.code == Code.KEY_REUSED
    assert refused(sim, "alpha", message(task, b"1", "new")).message.code == Code.TASK_ENDED
    assert len(listed(sim, task)) == 1


def test_numbers_in_a_repeated_message_are_compared_exactly() -> None:
    worker = start()
    for key, spellings in (("a", [b"0.1", b"0.10", b"1e-01"]), ("b", [b"1e-99999999999999999999"] * 2)):
        for number in spellings:
            ask(worker.sim, "alpha", message(worker.task, number, key))
        other = message(worker.task, b"0.10000000000000000001", key)
        assert refused(worker.sim, "alpha", other).message.code == Code.KEY_REUSED


def test_unreceived_messages_are_reported_and_a_retry_inherits_them() -> None:
    worker = start()
    sim, task = worker.sim, worker.task
    for value in (b"1", b"2", b"3"):
        ask(sim, "alpha", message(task, value, value.decode()))
    worker.put(receipt_step("reply", 0), b"0")
    skipped = StepResult(b'"too small"', failed=True)
    tell(
        sim,
        worker.run.host,
        StepAsked(run=worker.run.order.run, call=99, name=receipt_step("reply", 1), result=skipped),
    )
    worker.answer(99)
    worker.cancel()
    assert listed(sim, task) == [(1, "received"), (2, "invalid"), (3, "unreceived")]
    assert "without receiving 2 messages" in show(sim, task)["warnings"][0]

    retry = {"id": ask(sim, "alpha", TaskRetry(tasks=(task["id"],)))["tasks"][0]["retried_as"]}
    assert f"run again as task {retry['id'][:8]}" in refused(sim, "alpha", message(task, b"4")).message
    for value in (b"3", b"4"):
        ask(sim, "alpha", message(retry, value, value.decode()))
    follow_next_run(worker)
    assert [worker.get(message_step("reply", position)) for position in range(5)] == [b"1", b"2", b"3", b"4", None]
    entries = [one for one in ask(sim, "alpha", ShowTree(task=task["id"]))["entries"] if one["depth"] == 2]
    assert [(one["kind"], one["name"], one["state"], one["result"], one["error"]) for one in entries] == [
        ("message", "reply", "received", "1", None),
        ("message", "reply", "invalid", "2", "too small"),
        ("message", "reply", "unreceived", "3", None),
    ]


def test_a_message_outlasts_the_archive_while_its_task_has_not_started() -> None:
    sim = start().sim
    task = submit(sim, delay_s=300 * 86400)
    ask(sim, "alpha", message(task, b"1"))
    sim.world.run(15 * SECOND)
    for host in sim.hosts.values():
        host.clock_skew_ms = 200 * DAY_MS
    sim.restart("alpha")
    sim.world.run(5 * SECOND)
    assert listed(sim, task) == [(1, "unreceived")]


def test_a_turn_of_a_session_keeps_the_messages_that_arrive_before_its_state_is_known() -> None:
    chat = start_chat()
    turn = chat.queue("second")
    ask(chat.sim, "alpha", message(turn, b"1"))
    chat.end(b'"changed"')
    assert (chat.follow(), chat.get(SESSION_STATE), chat.get(FIRST)) == ("second", b'"changed"', b"1")
    assert listed(chat.sim, turn) == [(1, "unreceived")]


def test_removing_a_task_erases_its_messages() -> None:
    worker = start()
    ask(worker.sim, "alpha", message(worker.task, b'"secret"'))
    worker.cancel()
    assert ask(worker.sim, "alpha", TaskRemove(tasks=(worker.task["id"],)))["removed"] == 1
    assert worker.sim["alpha"].machine.services.find(TaskStore).effect_sizes("order") == {}


def test_messages_past_a_limit_are_refused(monkeypatch) -> None:
    worker = start()
    sim, task = worker.sim, worker.task
    assert "limit of 256 KiB" in refused(sim, "alpha", message(task, b'"%s"' % (b"x" * (256 << 10)))).message
    assert "invalid message" in refused(sim, "alpha", message(task, b"1e999")).message
    monkeypatch.setattr("lending.protocol.borrower.mailbox.service.MAX_MESSAGES", 1)
    for _ in range(2):
        ask(sim, "alpha", message(task, b"1", "k"))
    assert "reached its limit of 1 messages" in refused(sim, "alpha", message(task, b"2")).message
    assert show(sim, task)["state"] == "RUNNING"


def test_a_lender_cannot_store_a_message() -> None:
    worker = start()
    sim = worker.sim
    assert "only the borrower" in worker.put(FIRST, b"1").error
    assert (
        "only the borrower" in worker.answer(worker.send(FIRST, question=StepQuestion("reply", timeout_ms=1))).error
    )
    record = sim["alpha"].machine.services.find(TaskStore).get(worker.task["id"]).step_prefix + FIRST
    tell(sim, worker.run.host, EffectAsked(run=worker.run.order.run, key=record))
    sim.world.run(SECOND)
    assert "never requested" in worker.put(record, b"1", once=True).error
    assert (worker.get(FIRST), listed(sim, worker.task)) == (None, [])


@pytest.mark.long
def test_a_backup_inherits_messages() -> None:
    worker = Worker(*backed())
    sim, task = worker.sim, submit(worker.sim, delay_s=3600)
    ask(sim, "alpha", message(task, b"1", "k"))
    take_over(sim)
    ask(sim, SPARE, message(task, b"1", "k"))
    assert listed(sim, task, SPARE) == [(1, "unreceived")]


@pytest.mark.long
def test_the_messages_of_a_shared_task_survive_a_failover() -> None:
    fleet = shared_fleet()
    task = fleet.submit(delay_s=3600)
    fleet.ask(message(task, b"1", "k"), fleet.one)
    fleet.kill_leader()
    for value, key in ((b"1", "k"), (b"2", None)):
        fleet.ask(message(task, value, key), fleet.other)
    assert [one["value"] for one in fleet.ask(ListMessages(task=task["id"]))["messages"]] == [1, 2]
