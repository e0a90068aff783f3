"""Each turn starts from the previous turn's state, wherever that has moved. Otherwise the borrower is told."""

from __future__ import annotations

from typing import Any

import pytest

from lending.protocol.commands.task_commands import Drain, MoveAgent
from lending.protocol.common.schedule import DAY_S
from lending.protocol.messages.task_messages import (
    LeaseRefusal,
    LeaseRequest,
)
from mesh.protocol.trace import TraceKind
from tests.support.lenders import (
    Row,
    Tap,
    ask,
    ended,
    forge,
    lenders,
    needed,
    pool,
    restart,
    start_at,
    submit,
    traced,
)
from tests.support.outcomes import ended_with
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.unit.lending.protocol.backups.test_acknowledgements import lose
from wire.ids import sha256
from wire.time import SECOND
from wire.types import MessageType


def state_of(task: Row) -> bytes:
    return sha256(task["id"].encode())


def after_one_turn(**terms: Any) -> tuple[SimFederation, SimulatedAgents, Row]:
    """Run a first turn whose state is private, so that the borrower has no copy of it."""
    sim, agents = lenders(beta=pool(move_to=("beta", "gamma")), gamma=pool(**terms))
    agents.takes = 4 * SECOND
    agents.ends = lambda run: {"state": sha256(run.order.task.encode())}
    return sim, agents, ended(sim, start_at(sim, "beta"))


def next_turn(sim: SimFederation, agents: SimulatedAgents, last: Row) -> Row:
    turn = ended(sim, submit(sim, continues=last["id"]))
    assert (turn["state"], agents.runs[-1].order.state) == ("DONE", state_of(last)), turn
    return turn


def test_conversation_survives_a_restart_and_is_private_to_its_borrower() -> None:
    sim, agents, first = after_one_turn()
    restart(sim, "beta")
    tap, request = Tap(sim), LeaseRequest(bytes(16), "indexer", 1, 60, conversation=first["id"])
    forge(sim, "gamma", "beta", MessageType.LEASE_REQUEST, request)
    assert tap.to("gamma", MessageType.LEASE_REFUSAL, LeaseRefusal)[0].gone
    second = next_turn(sim, agents, first)
    sim.world.run(SECOND)
    assert needed(sim, "beta") == {state_of(second)}


def test_an_expired_conversation_is_deleted_and_never_starts_empty() -> None:
    sim, agents, first = after_one_turn()
    sim["beta"].clock_skew_ms = 8 * DAY_S * 1000
    restart(sim, "beta")
    turn = ended(sim, submit(sim, continues=first["id"]))
    assert (turn["state"], len(agents.runs), needed(sim, "beta")) == ("FAILED", 1, set())
    assert ended_with(turn, "conversation_lost", "at beta")


@pytest.mark.long
def test_drain_moves_a_conversation_while_its_borrower_is_offline() -> None:
    sim, agents, first = after_one_turn()
    sim.world.crash(sim["alpha"])
    sim.world.run(SECOND)
    (move,) = ask(sim, "beta", Drain(wait=True))["migrations"]
    assert (move["state"], move["conversation"], needed(sim, "beta")) == ("DONE", first["id"], set())
    sim.world.crash(sim["beta"])
    restart(sim, "gamma")
    sim.world.start(sim["alpha"])
    assert next_turn(sim, agents, first)["swarm"] == "gamma"


def test_forwarding_address_follows_a_conversation_that_moves_and_returns() -> None:
    sim, agents, first = after_one_turn()
    lose(sim, MessageType.TASK_MOVED)
    assert ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    restart(sim, "beta")
    second = next_turn(sim, agents, first)
    assert ask(sim, "gamma", MoveAgent(agent=first["id"][:8], wait=True))["state"] == "DONE"
    assert (second["swarm"], next_turn(sim, agents, second)["swarm"]) == ("gamma", "beta")


@pytest.mark.long
def test_a_conversation_moves_to_the_same_preset_only() -> None:
    sim, _, first = after_one_turn(preset="codex")
    (stays,) = ask(sim, "beta", Drain(wait=True))["staying"]
    assert stays["conversation"] == first["id"]
    assert "a different preset" in stays["cause"]


def test_a_turn_lost_after_a_move_restarts_from_the_previous_turn() -> None:
    sim, agents, first = after_one_turn()
    second = submit(sim, continues=first["id"])
    ask(sim, "beta", Drain(wait=True))
    sim.world.crash(sim["beta"])
    agents.ends = lambda run: {"lost": True, "error": "it died", "state": bytes(32)} if run.order.checkpoint else {}
    assert ended(sim, second)["state"] == "DONE"
    assert (agents.runs[-1].host, agents.runs[-1].order.state) == ("gamma", state_of(first))


@pytest.mark.matrix
@pytest.mark.parametrize("in_a_turn", [False, True])
@pytest.mark.parametrize("victim", [pytest.param("alpha", marks=pytest.mark.soak), "beta", "gamma"])
@pytest.mark.parametrize(
    ("side", "step"), [("beta", "TRANSFER"), ("gamma", "STAGED"), ("beta", "RELEASE"), ("gamma", "TAKEN")]
)
def test_no_crash_in_a_move_loses_the_conversation(side: str, step: str, victim: str, in_a_turn: bool) -> None:
    sim, agents, last = after_one_turn()
    if in_a_turn:
        last = submit(sim, continues=last["id"])
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run_until(lambda: any(one["state"] == step for one in traced(sim, side, TraceKind.MOVE)))
    restart(sim, victim)
    next_turn(sim, agents, ended(sim, last))


@pytest.mark.long
def test_a_staged_conversation_waits_for_a_source_that_is_away_for_long() -> None:
    sim, agents, first = after_one_turn()
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run_until(lambda: traced(sim, "beta", TraceKind.MOVE)[-1]["state"] == "RELEASE")
    sim.restart("beta", after=150 * SECOND)
    assert next_turn(sim, agents, first)["swarm"] == "gamma"
