"""An opening chat has one lender start a process. That reserves nothing, and needs the right to a lease."""

from __future__ import annotations

from typing import Any

import pytest

from lending.protocol.coding.borrower.standby import TaskStandby
from lending.protocol.commands.task_commands import Drain
from lending.protocol.effects.agent_io import Pool, StartStandby
from lending.protocol.messages.task_messages import StandbyRequest
from tests.support.lenders import Tap, ask, coder, ended, forge, lenders, pool, start_at, submit
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from wire.time import SECOND
from wire.types import MessageType


def watched(**pools: Pool) -> tuple[SimFederation, list[str]]:
    """Return a federation, and the list of the lenders that start a standby."""
    sim, agents = lenders(**pools)
    started: list[str] = []

    def take(host: Host, order: Any) -> None:
        if isinstance(order, StartStandby):
            started.extend(name for name in pools if sim[name] is host)
        agents.take(host, order)

    sim.world.instruct = take
    return sim, started


def standby(sim: SimFederation, **fields: Any) -> str | None:
    asked = ask(sim, "alpha", TaskStandby(type="indexer", **fields))["swarm"]
    sim.world.run(SECOND // 4)
    return asked


def test_standby_reserves_nothing_and_sends_no_task_to_a_costlier_lender() -> None:
    sim, started = watched(beta=coder(), gamma=coder(cost_milli=9000))
    tap = Tap(sim)
    assert (standby(sim, swarms=("gamma",)), started) == ("gamma", ["gamma"])
    assert tap.to("gamma", MessageType.STANDBY_REQUEST, StandbyRequest) == [StandbyRequest("indexer")]
    assert submit(sim)["swarm"] == "beta"
    other = submit(sim, "beta", swarm="gamma")
    assert (other["state"], other["swarm"]) == ("RUNNING", "gamma")


@pytest.mark.long
@pytest.mark.parametrize(
    ("away", "cost_milli", "expected"), [("beta", 0, "gamma"), ("gamma", 0, "beta"), ("beta", 9000, "beta")]
)
def test_a_turn_follows_its_standby_unless_that_lender_costs_more(away: str, cost_milli: int, expected: str) -> None:
    sim, _ = watched(beta=coder(cost_milli=0), gamma=coder(cost_milli=cost_milli))
    ask(sim, away, Drain())
    sim.world.run(2 * SECOND)
    assert standby(sim) not in (away, None)
    ask(sim, away, Drain(undo=True))
    sim.world.run(2 * SECOND)
    assert submit(sim)["swarm"] == expected


@pytest.mark.long
def test_one_of_the_cheapest_lenders_is_asked() -> None:
    sim, _ = watched(beta=coder(cost_milli=2000), gamma=coder(cost_milli=3000), delta=coder(cost_milli=1000))
    assert {standby(sim) for _ in range(12)} == {"delta"}


@pytest.mark.long
def test_only_a_lender_that_the_turn_may_go_to_is_asked() -> None:
    sim, started = watched(beta=coder(cost_milli=2000, models=("small",)), gamma=pool())
    ask(sim, "gamma", Drain())
    sim.world.run(SECOND)
    for fields in ({"swarms": ("gamma",)}, {"swarms": ("nobody",)}, {"budget": 1}, {"model": "large"}):
        assert standby(sim, **fields) is None, fields
    assert standby(sim, model="small") == "beta"
    sim.world.run(SECOND)
    assert started == ["beta"]


@pytest.mark.long
def test_a_blocked_lender_is_asked_only_if_the_user_has_just_named_it() -> None:
    sim, _ = watched(alpha=pool(type="other", blocked=("beta",)), beta=coder())
    assert standby(sim) is standby(sim, swarms=("beta",)) is None
    assert standby(sim, swarms=("beta",), despite_block=("beta",)) == "beta"


@pytest.mark.long
def test_a_later_turn_asks_the_lender_of_its_conversation() -> None:
    sim, started = watched(beta=coder(), gamma=coder(cost_milli=9000))
    first = ended(sim, start_at(sim, "gamma"))
    assert (standby(sim, continues=first["id"]), started) == ("gamma", ["gamma"])


@pytest.mark.long
@pytest.mark.parametrize(
    "why", ["not lent", "blocked", "closed", "no coding agent", "no such type", "busy", "drains"]
)
def test_a_lender_starts_nothing_for_a_member_that_could_have_no_lease(why: str) -> None:
    terms = {"not lent": {"lend_to": ("gamma",)}, "blocked": {"blocked": ("alpha",)}}.get(why, {})
    terms |= {"available": "Mon 03:00-03:01"} if why == "closed" else {}
    sim, started = watched(beta=pool() if why == "no coding agent" else coder(**terms))
    if why == "busy":
        assert submit(sim, "gamma")["state"] == "RUNNING"
    if why == "drains":
        ask(sim, "beta", Drain())
    type_ = "other" if why == "no such type" else "indexer"
    forge(sim, "alpha", "beta", MessageType.STANDBY_REQUEST, StandbyRequest(type_))
    assert not started
