"""The borrower accepts results, effects, moves, tokens, live output and conversations only from the right lender."""

from __future__ import annotations

import pytest

from lending.protocol.borrower.records.live import MAX_CHARACTERS
from lending.protocol.commands.task_commands import Drain, GetLeases, TaskEvents, TaskStop, TaskSubmit
from lending.protocol.costs.spending import Usage
from lending.protocol.costs.usage import GetUsage
from lending.protocol.effects.agent_io import AgentReady, Mode
from lending.protocol.messages.task_messages import (
    EffectRequest,
    LeaseState,
    OutputLine,
    TaskMoved,
    TaskOrder,
    TaskOutput,
    TaskProgress,
    TaskResult,
)
from mesh.protocol.events import Notice
from tests.support.borrower import ask, overhear, pool, refused, restart, running, says, show, sim_of, submit, wait
from tests.support.outcomes import ended_with, warns
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.unit.protocol.members.test_departures import leave
from wire import cbor
from wire.time import SECOND
from wire.types import MessageType


def lease_at(sim: SimFederation, name: str) -> bytes:
    return bytes.fromhex(ask(sim, name, GetLeases())["lent"][0]["lease"])


def writes(sim: SimFederation, run: str, first: int, *texts: str, sender: str = "beta") -> None:
    says(sim, sender, MessageType.TASK_OUTPUT, TaskOutput(run, 1, first, tuple(OutputLine("text", t) for t in texts)))


def read(sim: SimFederation, task: dict, after: int = 0) -> tuple[list[str], int]:
    answer = ask(sim, "alpha", TaskEvents(task=task["id"], after=after))
    return [event["text"] for event in answer["events"]], answer["next"]


def test_third_party_that_knows_all_ids_cannot_affect_a_task() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.effects, orders = ("mail",), overhear(sim, MessageType.TASK)
    task, run = running(sim, agents, 4, swarm="beta")
    before, order = show(sim, task), cbor.decode_as(orders[0], TaskOrder)
    for kind, body in [
        (MessageType.LEASE_STATE, LeaseState(order.lease, False, moved_to=sim["gamma"].peer)),
        (MessageType.TASK_MOVED, TaskMoved(order.permit, 9, "indexer-1")),
        (MessageType.TASK_PROGRESS, TaskProgress(run, 900, "mine", Usage(5, 5))),
        (MessageType.EFFECT, EffectRequest(run, "mail", 1)),
        (MessageType.TASK_RESULT, TaskResult(run, None, "gone", lost=True)),
        (MessageType.TASK_RESULT, TaskResult(run, b'"forged"')),
    ]:
        says(sim, "gamma", kind, body)
    writes(sim, run, 0, "forged", sender="gamma")
    assert (show(sim, task), read(sim, task)[0]) == (before, [])
    assert (wait(sim, task)["result"], agents.runs[0].granted) == ({"by": "beta"}, [("mail", True, "")])


def test_an_attempt_records_its_release_before_it_ends() -> None:
    sim, agents = sim_of({"beta": (only := pool(mode=Mode.LINES),)})
    ready = AgentReady(agent=only.agents()[0], type=only.type, release="0123abcd")
    sim.world.deliver(sim.hosts["beta"], Notice(body=ready))
    task, _ = running(sim, agents)
    sim.world.run(2 * SECOND)
    restart(sim)
    assert show(sim, task)["attempts"][0]["release"] == "0123abcd"


@pytest.mark.long
def test_lender_cannot_report_a_result_for_a_run_that_it_moved_away() -> None:
    sim, agents = sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)})
    task, run = running(sim, agents, 5)
    ask(sim, "beta", Drain(wait=True))
    sim.world.run(SECOND)
    says(sim, "beta", MessageType.TASK_RESULT, TaskResult(run, b'"forged"'))
    done = wait(sim, task)
    assert (done["result"], [row["cause"] for row in done["attempts"]]) == (
        {"by": "gamma"},
        ["moved to gamma", "done"],
    )
    assert [row["cause_code"] for row in done["attempts"]] == ["moved", None]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("error", "sent", "code"),
    [
        ("any words", "out_of_dollars", "out_of_dollars"),
        ("any words", "queen_replaced", "run_failed"),
        ("its batch was cancelled", "", "run_failed"),
    ],
)
def test_lender_can_report_only_lender_error_codes(error: str, sent: str, code: str) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents, 4, retries=0)
    says(sim, "beta", MessageType.TASK_RESULT, TaskResult(run, None, error, error_code=sent))
    wait(sim, task)
    restart(sim)
    ended = show(sim, task)
    assert (ended["error"], ended["error_code"]) == (error, code)


@pytest.mark.long
@pytest.mark.parametrize("demand", [{"swarm": "beta"}, {"budget": 1.0}])
def test_move_that_violates_the_tasks_requirements_is_ignored(demand: dict) -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(cost_milli=50_000),)})
    task, run = running(sim, agents, 3, **demand)
    says(sim, "beta", MessageType.LEASE_STATE, LeaseState(lease_at(sim, "beta"), False, "", sim["gamma"].peer))
    says(sim, "gamma", MessageType.TASK_RESULT, TaskResult(run, b'"dear"'))
    done = wait(sim, task)
    assert (done["result"], done["warning_codes"]) == ({"by": "beta"}, ["move_refused"])
    assert warns(done, "move_refused", "beta", "gamma", "--to", "--budget")


@pytest.mark.matrix
@pytest.mark.parametrize(
    "value",
    [b'1, "state": "DONE"', b'"\xff"', b"[" * 900 + b"]" * 900, b"", b"1" * 5000, b"[1e999]", rb'"\ud800"'],
    ids=range(7),
)
def test_an_answer_that_cannot_be_read_fails_the_task(value: bytes) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents)
    says(sim, "beta", MessageType.TASK_RESULT, TaskResult(run, value))
    assert show(sim, task)["error"].startswith("the agent's result is not valid JSON: ")


def test_a_repeated_error_uses_one_retry() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents, 1, retries=1)
    for _ in range(2):
        says(sim, "beta", MessageType.TASK_RESULT, TaskResult(run, None, "no paper"))
    assert wait(sim, task)["state"] == "DONE"


def test_tokens_count_once_over_attempts_restarts_and_a_cancel() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents, max_tokens=1000, retries=1)
    says(sim, "beta", MessageType.TASK_PROGRESS, TaskProgress(run, 0, "", Usage(100, 10)))
    restart(sim)
    sim.world.run(3 * SECOND)
    orders = overhear(sim, MessageType.TASK)
    says(sim, "beta", MessageType.TASK_RESULT, TaskResult(run, None, "no paper", usage=Usage(300, 30)))
    sim.world.run_until(lambda: bool(orders))
    order = cbor.decode_as(orders[0], TaskOrder)
    assert order.max_tokens == 670
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    says(sim, "beta", MessageType.TASK_RESULT, TaskResult(order.run, None, "stopped", usage=Usage(5, 1)))
    sim.world.run(SECOND)
    assert show(sim, task)["usage"] == {"input_tokens": 305, "output_tokens": 31}
    assert [row["input_tokens"] for row in ask(sim, "alpha", GetUsage())["borrowed"]] == [305]


def test_live_lines_come_once_and_in_order() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents, 10)
    sim.world.later(SECOND, lambda: writes(sim, run, 0, "a", "b"))
    cursor = ask(sim, "alpha", TaskEvents(task=task["id"], wait_s=60))["next"]
    writes(sim, run, 0, "a", "b", "c")
    writes(sim, run, 5, "f")
    lines, cursor = read(sim, task, cursor)
    assert lines == ["c", "[2 line(s) dropped]", "f"]
    restart(sim)
    sim.world.run(3 * SECOND)
    writes(sim, run, 5, "f", "g")  # the acknowledgement was lost
    wait(sim, task)
    sim.world.run(SECOND)
    assert read(sim, task, cursor)[0] == ["g"]
    assert read(sim, task)[0][:3] == ["a", "b", "c"]


def test_live_output_is_bounded() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents)
    writes(sim, run, 0, *(f"{number:8000}" for number in range(100)))
    lines, _ = read(sim, task)
    assert (lines[0], int(lines[-1])) == ("[earlier lines dropped]", 99)
    assert sum(map(len, lines)) <= MAX_CHARACTERS


def conversation() -> tuple[SimFederation, SimulatedAgents, dict]:
    """Run a first turn whose state is private, so that the borrower has no copy of it."""
    private = {"mode": Mode.LINES, "move_to": ("beta", "gamma")}
    sim, agents = sim_of({"beta": (pool(**private),), "gamma": (pool(**private, cost_milli=1),)})
    agents.ends = lambda run: {"state": bytes([len(agents.runs)]) * 32}
    first = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    return sim, agents, first


@pytest.mark.long
def test_a_turn_waits_for_the_lender_that_has_its_conversation() -> None:
    sim, agents, first = conversation()
    restart(sim)
    running(sim, agents, 3, swarm="beta")
    second = submit(sim, type=None, continues=first["id"][:8])
    assert "has not ended" in refused(sim, "alpha", TaskSubmit(continues=first["id"])).message
    second = wait(sim, second)
    assert (second["swarm"], second["conversation"], agents.runs[-1].order.state) == ("beta", first["id"], b"\1" * 32)
    assert f"--continue {second['id'][:8]}" in refused(sim, "alpha", TaskSubmit(continues=first["id"])).message


def test_a_conversation_is_found_after_its_lender_drained_and_stopped() -> None:
    sim, agents, first = conversation()
    sim.world.crash(sim["alpha"])
    sim.world.run(10 * SECOND)
    ask(sim, "beta", Drain(wait=True))
    sim.world.crash(sim["beta"])
    sim.world.start(sim["alpha"])
    second = submit(sim, continues=first["id"], wait_s=30)
    assert (second["swarm"], agents.runs[-1].order.state) == ("gamma", b"\1" * 32), second["reason"]


@pytest.mark.long
def test_turn_fails_while_its_lender_is_offline_and_works_after_it_returns() -> None:
    sim, agents, first = conversation()
    sim.world.crash(sim["beta"])
    second = submit(sim, continues=first["id"], wait_s=10)
    assert "stored at beta, which is unreachable" in second["reason"]
    sim.world.run(120 * SECOND)
    assert "continue it later" in show(sim, second)["error"]
    sim.world.start(sim["beta"])
    assert submit(sim, continues=first["id"], wait_s=30)["state"] == "DONE"
    assert [run.order.state for run in agents.runs] == [None, b"\1" * 32]


def test_a_conversation_whose_lender_left_never_starts_empty() -> None:
    sim, agents, first = conversation()
    leave(sim, "beta")
    sim.world.run(3 * SECOND)
    second = submit(sim, continues=first["id"], wait_s=30)
    assert "the conversation is lost" in str(second["error"]), second["reason"]
    assert len(agents.runs) == 1


def test_an_expired_conversation_never_starts_empty() -> None:
    sim, agents, first = conversation()
    for name in ("alpha", "beta", "gamma"):
        sim[name].clock_skew_ms = 8 * 24 * 3600 * 1000
    restart(sim, "beta")
    assert ended_with(submit(sim, continues=first["id"], wait_s=30), "conversation_lost", "at beta")
    assert len(agents.runs) == 1


@pytest.mark.long
def test_turn_after_a_stateless_agent_warns_and_keeps_the_requirements() -> None:
    sim, _ = sim_of({"alpha": (pool(),), "beta": (pool(),)})
    second = submit(sim, continues=submit(sim, swarm="beta", wait_s=30)["id"], wait_s=30)
    assert (second["swarm"], "left no history" in second["warnings"][0]) == ("beta", True)
