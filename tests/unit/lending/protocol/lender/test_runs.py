"""No output of an agent harms the lender's node, and borrowers stay separate."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import Struct

from lending.protocol.commands.task_commands import CancelMove, GetAgents, MoveAgent, TaskEvents, TaskStop
from lending.protocol.effects.agent_io import (
    AnswerCall,
    AnswerEffect,
    EffectAsked,
    ExpectRun,
    RunCall,
    RunEnded,
    RunOutput,
    RunProgress,
    RunTask,
    RunUsage,
)
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall
from lending.protocol.messages.task_messages import (
    MAX_LINES,
    MAX_VALUE,
    EffectAnswer,
    EffectRequest,
    TaskOutput,
)
from lending.protocol.migration.draining import GetDrain
from lending.protocol.migration.messages import MoveAbort
from lending.protocol.transfers.service import Transfers
from mesh.protocol.core.sendable import sendable
from mesh.protocol.trace import TraceKind
from tests.support.lenders import (
    Row,
    Tap,
    ask,
    coder,
    ended,
    forge,
    lenders,
    needed,
    pool,
    restart,
    start_at,
    submit,
    tell,
    traced,
)
from tests.support.small_world import Host
from wire import cbor
from wire.ids import sha256
from wire.time import SECOND
from wire.types import REGISTRY, MessageType

WIDE = "\N{GRINNING FACE}"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("report", "fields", "error"),
    [
        (RunEnded, {"value": b"1" * (MAX_VALUE + 1)}, "the result cannot be sent: it is 1,048,577 bytes"),
        (RunEnded, {"value": b'"%s"' % (b"1" * (MAX_VALUE - 2)), "log": WIDE * 40_000}, ""),
        (RunEnded, {"error": "\ud800" + WIDE * 9000, "retry_after_s": float("inf")}, "?" + WIDE),
        (RunEnded, {"exit_status": 1 << 70}, "the result cannot be sent"),
        (RunProgress, {"permille": 5000, "note": "\ud800" * 9000}, ""),
        (RunOutput, {"lines": (("k" * 99, WIDE * 300_000), ("text", "\ud800"))}, ""),
        (RunUsage, {"input_tokens": 1 << 80, "output_tokens": -1}, ""),
        (RunCall, {"call": 1, "operation": "", "body": bytes(2 * MAX_VALUE)}, ""),
        (EffectAsked, {"key": WIDE * 256}, "cannot send the effect key"),
    ],
    ids=["value", "log", "error", "status", "note", "output", "usage", "call", "effect"],
)
def test_agent_output_never_counts_as_an_offence(report: type[Struct], fields: Row, error: str) -> None:
    sim, agents = lenders(beta=pool())
    task = submit(sim, memory_prefix="notes/")
    tell(sim, "beta", report(run=agents.runs[0].order.run, **fields))
    done = ended(sim, task)
    assert done["state"] == ("FAILED" if error else "DONE")
    assert (done["error"] or "").startswith(error)
    assert ended(sim, submit(sim))["state"] == "DONE"
    assert traced(sim, "alpha", TraceKind.OFFENCE) == []


def test_an_answer_about_another_effect_leaves_the_question_open() -> None:
    sim, agents = lenders(beta=pool())
    submit(sim)
    tap, orders = Tap(sim), []
    sim.world.instruct = lambda host, order: orders.append(order)
    sim.world.lose(1.0)
    tell(sim, "beta", EffectAsked(run=agents.runs[0].order.run, key="post"))
    (question,) = tap.to("alpha", MessageType.EFFECT, EffectRequest)
    forge(sim, "alpha", "beta", MessageType.EFFECT_ANSWER, EffectAnswer(question.run, "pest", question.number, True))
    sim.world.lose(0.0)
    sim.world.run(3 * SECOND)
    assert [(order.key, order.granted) for order in orders if isinstance(order, AnswerEffect)] == [("post", True)]


@pytest.mark.long
@given(st.text(st.characters(), max_size=20), st.integers(0, 600))
def test_any_text_is_truncated_to_fit(text: str, times: int) -> None:
    body, payload = sendable(MessageType.MOVE_ABORT, MoveAbort(bytes(16), text * times))
    assert cbor.decode_as(payload, MoveAbort, REGISTRY[MessageType.MOVE_ABORT].limit) == body


def test_each_line_arrives_once_and_in_order_over_broken_links() -> None:
    sim, agents = lenders(beta=pool())
    task = submit(sim)
    for number in range(20):
        if number % 4 == 0:  # before, during or after its transfer
            sim.world.later(number * 500, lambda: sim.world.unlink(sim["alpha"], sim["beta"]))
        tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=(("text", str(number)),)))
    ended(sim, task)
    events = ask(sim, "alpha", TaskEvents(task=task["id"]))["events"]
    assert [event["text"] for event in events if event["kind"] == "text"] == [str(number) for number in range(20)]


@pytest.mark.long
def test_lender_continues_and_buffers_output_while_the_borrower_is_offline() -> None:
    sim, agents = lenders(beta=pool())
    agents.takes = 80 * SECOND
    tap, task = Tap(sim), submit(sim)
    sim.world.crash(sim["alpha"])
    sim.world.run(SECOND)
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=(("text", "."),) * (MAX_LINES + 7)))
    sim.world.run(120 * SECOND)
    assert ask(sim, "beta", GetAgents())["agents"][0]["state"] == "free"
    assert ask(sim, "beta", GetDrain())["results"] == 1
    sim.world.start(sim["alpha"])
    assert (ended(sim, task)["state"], len(agents.runs)) == ("DONE", 1)
    assert {(one.first, len(one.lines)) for one in tap.to("alpha", MessageType.TASK_OUTPUT, TaskOutput)} == {
        (7, MAX_LINES)
    }


@pytest.mark.long
@pytest.mark.parametrize(("prefix", "failure"), [("notes/", ""), (None, "rejected")])
def test_a_call_is_answered_once_over_a_broken_link(prefix: str | None, failure: str) -> None:
    sim, agents = lenders(beta=pool())
    agents.takes = 30 * SECOND
    submit(sim, memory_prefix=prefix)
    orders: list[Struct] = []
    sim.world.instruct = lambda host, order: (orders.append(order), agents.take(host, order))
    sim.world.unlink(sim["alpha"], sim["beta"])
    body = b'{"key": "notes/a", "value": 1}'
    tell(sim, "beta", RunCall(run=agents.runs[0].order.run, call=7, operation="shared/put", body=body))
    sim.world.run(6 * SECOND)
    for order in [one for one in orders if isinstance(one, ExecuteCall)]:
        sim.world.unlink(sim["alpha"], sim["beta"])  # the answer is lost too
        tell(sim, "alpha", CallExecuted(call=order, result=b"{}"))
    sim.world.run(6 * SECOND)
    assert [(one.call, one.failure) for one in orders if isinstance(one, AnswerCall)] == [(7, failure)]


@pytest.mark.long
def test_two_borrowers_never_share_a_key() -> None:
    sim, agents = lenders(beta=pool())
    agents.takes, agents.fails = SECOND, lambda run: "so that the key can be used again"

    def seen(name: str, key: str) -> str:
        ended(sim, submit(sim, name, key=key), name)
        return agents.runs[-1].order.key

    assert seen("alpha", "nightly") == "nightly"
    suffixed = seen("gamma", "nightly")
    assert suffixed.startswith("nightly--")
    restart(sim, "beta")
    assert (seen("gamma", "nightly"), seen("alpha", "nightly")) == (suffixed, "nightly")
    assert seen("alpha", suffixed) != suffixed


@pytest.mark.matrix
@pytest.mark.parametrize("end", ["result", "cancel", "move", "aborted move"])
def test_no_copy_is_kept_after_a_task(end: str) -> None:
    sim, agents = lenders(beta=pool(), gamma=pool())
    agents.ends = lambda run: {"files": sha256(b"made")}
    task = start_at(sim, "beta", files=sha256(b"sent").hex(), want_files=True)
    sim.world.run(3 * SECOND)
    assert needed(sim, "beta") == {sha256(b"sent")}
    if end == "cancel":
        ask(sim, "alpha", TaskStop(task=task["id"]))
    elif "move" in end:
        move = ask(sim, "beta", MoveAgent(agent="indexer-1"))
        sim.world.run_until(lambda: bool(needed(sim, "gamma")))
        if end == "aborted move":
            ask(sim, "beta", CancelMove(move=move["id"]))
    ended(sim, task)
    sim.world.run(SECOND)
    assert needed(sim, "beta") | needed(sim, "gamma") == set()


@pytest.mark.long
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_files_of_a_cancelled_task_do_not_count_as_arrived(
    is_cancelled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    sim, _ = lenders(beta=pool())
    task, withdrawn = submit(sim, files=sha256(b"sent").hex()), {}
    transfers = sim.node("alpha").services.find(Transfers)
    monkeypatch.setattr(transfers, "withdraw", lambda root, peer, arrived: withdrawn.update({root: arrived}))
    if is_cancelled:
        ask(sim, "alpha", TaskStop(task=task["id"]))
    ended(sim, task)
    assert withdrawn == {sha256(b"sent"): not is_cancelled}


@pytest.mark.long
@pytest.mark.parametrize("comes", [True, False])
def test_coding_agent_is_notified_of_a_run_while_its_files_are_transferred(comes: bool) -> None:
    sim, agents = lenders(beta=coder())
    orders: list[Struct] = []

    def instruct(host: Host, order: Struct) -> None:
        orders.append(order)
        if comes or isinstance(order, ExpectRun):  # else the chunk store never answers
            agents.take(host, order)

    sim.world.instruct = instruct
    task = submit(sim, files=sha256(b"sent").hex())
    sim.world.run(3 * SECOND)
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    told = [getattr(one, "comes", "run") for one in orders if isinstance(one, ExpectRun | RunTask)]
    assert told == [True, "run" if comes else False]
