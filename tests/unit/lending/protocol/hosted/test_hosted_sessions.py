"""The sessions of a hosted agent stay with one owner, which keeps their state for each caller."""

from dataclasses import replace

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.sessions.service import RemoveSession, ShowSession
from lending.protocol.commands.task_commands import Drain
from lending.protocol.effects.agent_io import EffectAsked, Mode, RunEnded
from lending.protocol.messages.step_messages import state_digest
from tests.support.borrower import pool, show, sim_of, submit, wait
from tests.support.hosting import hosted
from tests.support.lenders import ask, pass_days, tell
from tests.unit.lending.protocol.borrower.test_sessions import CHAT, Chat
from wire.time import SECOND
from zenmesh.agent_contract import HAS_HANDLERS, SESSION_STATE, SUPERSEDED


def start(gamma=None, **fields):
    pools = {"beta": (hosted(count=3),), "gamma": (gamma or hosted(cost_milli=1),)}
    return Chat(*sim_of(pools), **fields)


def test_turns_run_in_order_at_one_owner_and_callers_do_not_share_state():
    chat = start()
    second = chat.queue("second")
    ask(chat.sim, "beta", Drain())
    chat.end(b'"one"')
    chat.sim.restart("alpha")
    chat.sim.world.run(10 * SECOND)
    assert "waits for beta" in show(chat.sim, second)["reason"]
    ask(chat.sim, "beta", Drain(undo=True))
    assert (chat.follow(), chat.run.host, chat.get(SESSION_STATE)) == ("second", "beta", b'"one"')
    submit(chat.sim, "gamma", session="chat", swarms=("beta",))
    chat.follow()
    assert (chat.run.order.caller, chat.get(SESSION_STATE)) == ("gamma", b"null")
    seen = ask(chat.sim, "alpha", ShowSession(**CHAT))
    assert (seen["hosted_by"], seen["state"]) == ("beta", None)
    assert ask(chat.sim, "beta", ShowSession(**CHAT, caller="alpha"))["state"] == "one"


@pytest.mark.parametrize(("is_too_late", "inputs"), [(False, b"[1,2]"), (True, b"[2]")])
def test_the_owner_receives_the_superseded_inputs_that_its_state_lacks(is_too_late, inputs):
    chat = start(input=b"1")
    if is_too_late:
        chat.put(SESSION_STATE, b"[1]")
        ended = RunEnded(run=chat.run.order.run, value=b"null", session_state=state_digest(b"[1]"))
        chat.agents.of(chat.sim["beta"])._end(chat.run, ended)
    for key, input_ in (("unsent", b"2"), ("last", b"3")):
        chat.queue(key, input=input_, if_busy="cancel")
    assert (chat.follow(), chat.get(SUPERSEDED)) == ("last", inputs)
    assert chat.get(SESSION_STATE) == (b"[1]" if is_too_late else b"null")


def test_a_removed_session_starts_again_without_the_owners_state():
    chat = start()
    chat.end(b'"old"')
    ask(chat.sim, "alpha", RemoveSession(**CHAT))
    for key, before in (("second", b"null"), ("third", b'"new"')):
        chat.queue(key)
        assert (chat.follow(), chat.get(SESSION_STATE)) == (key, before)
        chat.end(b'"new"')


def test_a_removed_session_does_not_return_after_the_callers_record_has_expired():
    chat = start()
    context = chat.sim.node("alpha").context
    context.config = replace(context.config, archive_days=1)
    chat.end(b'"old"')
    ask(chat.sim, "alpha", RemoveSession(**CHAT))
    for key in ("before", "after"):  # each task causes an archive write, which removes what has expired
        submit(chat.sim, key=key)
        chat.follow()
        chat.end()
        chat.sim.world.run(90 * SECOND)
        pass_days(chat.sim, 2)
    chat.queue("second")
    assert (chat.follow(), chat.run.host, chat.get(SESSION_STATE)) == ("second", "beta", b"null")


def test_a_caller_cannot_fill_the_owners_disk_with_sessions():
    chat = start()
    context = chat.sim.node("beta").context
    context.config = replace(context.config, archive_bytes=20_000)
    chat.end(b'"%s"' % (b"x" * 30_000))
    chat.sim.world.run(60 * SECOND)
    refused = chat.queue("second", session="other", swarms=("beta",))
    chat.sim.world.run(2 * SECOND)
    assert "sessions exceed its storage limit" in show(chat.sim, refused)["reason"]
    submit(chat.sim, "gamma", session="chat", swarms=("beta",))
    chat.follow()
    assert chat.run.order.caller == "gamma"
    ask(chat.sim, "beta", RemoveSession(**CHAT, caller="alpha"))
    chat.sim.world.run(60 * SECOND)
    chat.follow()
    assert chat.run.order.caller == "alpha"


def test_a_new_turn_cancels_the_running_one_at_the_owner():
    chat = start()
    first, began = chat.run, chat.sim.world.now
    chat.queue("second", if_busy="cancel")
    assert chat.follow() == "second"
    assert first.ended <= chat.run.began < began + 2 * SECOND


def test_a_session_never_changes_between_hosted_and_ordinary_agents():
    for first, second in (("beta", "gamma"), ("gamma", "beta")):
        chat = start(pool(), swarms=(first,))
        chat.end(b"1")
        assert "remove the session" in wait(chat.sim, chat.queue("second", swarms=(second,)))["error"]


def test_a_cleanup_starts_as_soon_as_the_cancelled_run_has_stopped():
    chat = start()
    chat.put(HAS_HANDLERS, b"null")
    first, began = chat.run, chat.sim.world.now
    chat.queue("second", if_busy="cancel")
    assert (chat.follow(), chat.run.order.cleanup) == ("order", True)
    assert first.ended <= chat.run.began < began + 2 * SECOND
    chat.end()
    assert chat.follow() == "second"


@pytest.mark.parametrize("is_hosted", [False, True])
def test_a_retry_from_another_state_resumes_its_failed_call(is_hosted):
    pools = {"beta": (pool(mode=Mode.LINES),), "gamma": (pool("other", mode=Mode.LINES, hosted=is_hosted),)}
    chat = Chat(*sim_of(pools), subtask_depth=1)
    parent = chat.run
    chat.answer(chat.call("start", swarms=["gamma"]))
    key = chat.follow()
    tell(chat.sim, "gamma", EffectAsked(run=chat.run.order.run, key="pay"))
    chat.put("pay", b'"receipt"', once=True)
    chat.end(error="it failed after paying")
    callee, chat.run = chat.run, parent
    assert chat.answer(chat.call("wait")).result.failed
    chat.end(error="its call failed")

    chat.run = callee
    chat.queue("second")
    chat.follow()
    chat.end(b"1")
    ask(chat.sim, "alpha", TaskRetry(tasks=(chat.task["id"],)))
    assert (chat.follow(), chat.get(SESSION_STATE)) == ("order", b"1")
    chat.answer(chat.call("start", swarms=["gamma"]))
    assert (chat.follow(), chat.get("pay", once=True)) == (key, b'"receipt"')
