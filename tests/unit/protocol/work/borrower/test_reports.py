"""What the borrower believes of whom: results, effects, moves, tokens, live output and conversations."""

from __future__ import annotations

import pytest

from mesh.protocol.agent_io import Mode
from mesh.protocol.spending import Usage
from mesh.protocol.work.borrower.live import MAX_CHARACTERS
from mesh.protocol.work.commands import Drain, GetLeases, TaskEvents, TaskStop, TaskSubmit
from mesh.protocol.work.messages import (
    EffectRequest,
    LeaseState,
    OutputLine,
    TaskMoved,
    TaskOrder,
    TaskOutput,
    TaskProgress,
    TaskResult,
)
from mesh.protocol.work.usage import GetUsage
from tests.support.borrower import ask, overhear, pool, refused, restart, running, says, show, submit, town_of, wait
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import Town
from tests.unit.protocol.members.test_departures import leave
from wire import cbor
from wire.time import SECOND
from wire.types import MessageType


def lease_at(town: Town, name: str) -> bytes:
    return bytes.fromhex(ask(town, name, GetLeases())["lent"][0]["lease"])


def writes(town: Town, run: str, first: int, *texts: str, sender: str = "beta") -> None:
    says(
        town, sender, MessageType.TASK_OUTPUT, TaskOutput(run, 1, first, tuple(OutputLine("text", t) for t in texts))
    )


def read(town: Town, task: dict, after: int = 0) -> tuple[list[str], int]:
    answer = ask(town, "alpha", TaskEvents(task=task["id"], after=after))
    return [event["text"] for event in answer["events"]], answer["next"]


def test_a_bystander_that_knows_all_names_changes_nothing() -> None:
    town, agents = town_of({"beta": (pool(),)})
    agents.effects, orders = ("mail",), overhear(town, MessageType.TASK)
    task, run = running(town, agents, 4, swarm="beta")
    before, order = show(town, task), cbor.decode_as(orders[0], TaskOrder)
    for kind, body in [
        (MessageType.LEASE_STATE, LeaseState(order.lease, False, moved_to=town["gamma"].peer)),
        (MessageType.TASK_MOVED, TaskMoved(order.permit, 9, "indexer-1")),
        (MessageType.TASK_PROGRESS, TaskProgress(run, 900, "mine", Usage(5, 5))),
        (MessageType.EFFECT, EffectRequest(run, "mail", 1)),
        (MessageType.TASK_RESULT, TaskResult(run, None, "gone", lost=True)),
        (MessageType.TASK_RESULT, TaskResult(run, b'"forged"')),
    ]:
        says(town, "gamma", kind, body)
    writes(town, run, 0, "forged", sender="gamma")
    assert (show(town, task), read(town, task)[0]) == (before, [])
    assert (wait(town, task)["result"], agents.runs[0].granted) == ({"by": "beta"}, [("mail", True, "")])


def test_a_lender_that_gave_a_run_away_cannot_answer_it() -> None:
    town, agents = town_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)})
    task, run = running(town, agents, 5)
    ask(town, "beta", Drain(wait=True))
    town.world.run(SECOND)
    says(town, "beta", MessageType.TASK_RESULT, TaskResult(run, b'"forged"'))
    done = wait(town, task)
    assert (done["result"], [row["cause"] for row in done["attempts"]]) == (
        {"by": "gamma"},
        ["moved to gamma", "done"],
    )


@pytest.mark.parametrize("demand", [{"swarm": "beta"}, {"budget": 1.0}])
def test_a_move_against_the_demands_is_not_followed(demand: dict) -> None:
    town, agents = town_of({"beta": (pool(),), "gamma": (pool(cost_milli=50_000),)})
    task, run = running(town, agents, 3, **demand)
    says(town, "beta", MessageType.LEASE_STATE, LeaseState(lease_at(town, "beta"), False, "", town["gamma"].peer))
    says(town, "gamma", MessageType.TASK_RESULT, TaskResult(run, b'"dear"'))
    done = wait(town, task)
    assert (done["result"], done["warnings"]) == (
        {"by": "beta"},
        ["beta moved it to gamma, against --to or --budget"],
    )


@pytest.mark.parametrize(
    "value",
    [b'1, "state": "DONE"', b'"\xff"', b"[" * 900 + b"]" * 900, b"", b"1" * 5000, b"[1e999]", rb'"\ud800"'],
    ids=range(7),
)
def test_an_answer_that_cannot_be_read_fails_the_task(value: bytes) -> None:
    town, agents = town_of({"beta": (pool(),)})
    task, run = running(town, agents)
    says(town, "beta", MessageType.TASK_RESULT, TaskResult(run, value))
    assert show(town, task)["error"].startswith("its answer cannot be read: ")


def test_a_repeated_error_uses_one_retry() -> None:
    town, agents = town_of({"beta": (pool(),)})
    task, run = running(town, agents, 1, retries=1)
    for _ in range(2):
        says(town, "beta", MessageType.TASK_RESULT, TaskResult(run, None, "no paper"))
    assert wait(town, task)["state"] == "DONE"


def test_tokens_count_once_over_attempts_restarts_and_a_cancel() -> None:
    town, agents = town_of({"beta": (pool(),)})
    task, run = running(town, agents, max_tokens=1000, retries=1)
    says(town, "beta", MessageType.TASK_PROGRESS, TaskProgress(run, 0, "", Usage(100, 10)))
    restart(town)
    town.world.run(3 * SECOND)
    orders = overhear(town, MessageType.TASK)
    says(town, "beta", MessageType.TASK_RESULT, TaskResult(run, None, "no paper", usage=Usage(300, 30)))
    town.world.run_until(lambda: bool(orders))
    order = cbor.decode_as(orders[0], TaskOrder)
    assert order.max_tokens == 670
    ask(town, "alpha", TaskStop(task=task["id"]))
    town.world.run(SECOND)
    says(town, "beta", MessageType.TASK_RESULT, TaskResult(order.run, None, "stopped", usage=Usage(5, 1)))
    town.world.run(SECOND)
    assert show(town, task)["usage"] == {"input_tokens": 305, "output_tokens": 31}
    assert [row["input_tokens"] for row in ask(town, "alpha", GetUsage())["borrowed"]] == [305]


def test_live_lines_come_once_and_in_order() -> None:
    town, agents = town_of({"beta": (pool(),)})
    task, run = running(town, agents, 10)
    town.world.later(SECOND, lambda: writes(town, run, 0, "a", "b"))
    cursor = ask(town, "alpha", TaskEvents(task=task["id"], wait_s=60))["next"]
    writes(town, run, 0, "a", "b", "c")
    writes(town, run, 5, "f")
    lines, cursor = read(town, task, cursor)
    assert lines == ["c", "[2 line(s) were not kept]", "f"]
    restart(town)
    town.world.run(3 * SECOND)
    writes(town, run, 5, "f", "g")  # the acknowledgement was lost
    wait(town, task)
    town.world.run(SECOND)
    assert read(town, task, cursor)[0] == ["g"]
    assert read(town, task)[0][:3] == ["a", "b", "c"]


def test_live_output_is_bounded() -> None:
    town, agents = town_of({"beta": (pool(),)})
    task, run = running(town, agents)
    writes(town, run, 0, *(f"{number:8000}" for number in range(100)))
    lines, _ = read(town, task)
    assert (lines[0], int(lines[-1])) == ("[earlier lines were not kept]", 99)
    assert sum(map(len, lines)) <= MAX_CHARACTERS


def conversation() -> tuple[Town, SimulatedAgents, dict]:
    town, agents = town_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)})
    agents.ends = lambda run: {"state": bytes([len(agents.runs)]) * 32}
    first = submit(town, wait_s=30)
    town.world.run(SECOND)
    return town, agents, first


def test_a_turn_waits_for_the_lender_that_has_its_conversation() -> None:
    town, agents, first = conversation()
    restart(town)
    running(town, agents, 3, swarm="beta")
    second = submit(town, type=None, continues=first["id"][:8])
    assert "has not ended" in refused(town, "alpha", TaskSubmit(continues=first["id"])).message
    second = wait(town, second)
    assert (second["swarm"], second["conversation"], agents.runs[-1].order.state) == ("beta", first["id"], b"\1" * 32)
    assert f"--continue {second['id'][:8]}" in refused(town, "alpha", TaskSubmit(continues=first["id"])).message


def test_a_conversation_is_found_after_its_lender_drained_and_stopped() -> None:
    town, agents, first = conversation()
    town.world.crash(town["alpha"])
    town.world.run(10 * SECOND)
    ask(town, "beta", Drain(wait=True))
    town.world.crash(town["beta"])
    town.world.start(town["alpha"])
    second = submit(town, continues=first["id"], wait_s=30)
    assert (second["swarm"], agents.runs[-1].order.state) == ("gamma", b"\1" * 32), second["reason"]


def test_a_turn_fails_while_its_lender_stays_away_and_works_when_it_is_back() -> None:
    town, agents, first = conversation()
    town.world.crash(town["beta"])
    second = submit(town, continues=first["id"], wait_s=10)
    assert second["reason"] == "its conversation is at beta, which is not reachable"
    town.world.run(120 * SECOND)
    assert "continue it later" in show(town, second)["error"]
    town.world.start(town["beta"])
    assert submit(town, continues=first["id"], wait_s=30)["state"] == "DONE"
    assert [run.order.state for run in agents.runs] == [None, b"\1" * 32]


def test_a_conversation_whose_lender_left_never_starts_empty() -> None:
    town, agents, first = conversation()
    leave(town, "beta")
    town.world.run(3 * SECOND)
    second = submit(town, continues=first["id"], wait_s=30)
    assert "its conversation is lost" in str(second["error"]), second["reason"]
    assert len(agents.runs) == 1


def test_an_expired_conversation_never_starts_empty() -> None:
    town, agents, first = conversation()
    for name in ("alpha", "beta", "gamma"):
        town[name].clock_skew_ms = 8 * 24 * 3600 * 1000
    restart(town, "beta")
    assert "its conversation has ended at beta" in submit(town, continues=first["id"], wait_s=30)["error"]
    assert len(agents.runs) == 1


def test_a_turn_after_an_agent_without_state_says_so_and_keeps_the_demands() -> None:
    town, _ = town_of({"alpha": (pool(),), "beta": (pool(),)})
    second = submit(town, continues=submit(town, swarm="beta", wait_s=30)["id"], wait_s=30)
    assert (second["swarm"], "left no history" in second["warnings"][0]) == ("beta", True)
