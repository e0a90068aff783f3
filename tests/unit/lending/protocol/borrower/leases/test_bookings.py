"""Offers and bookings between a borrower and its lenders."""

from __future__ import annotations

import json
from typing import Any

import pytest

from consensus.governance.proposals import Choice
from frontends.coding.chat.waits import wait_of_turn
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import (
    BookAgents,
    CancelBooking,
    Drain,
    GetAgents,
    GetLeases,
    ReleaseBooking,
    RequestAgents,
    TaskEvents,
)
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import LocalTime, PoolsChanged
from lending.protocol.lender.negotiation.calendar import Use, fuller_than
from lending.protocol.messages.task_messages import MAX_BOOKINGS
from mesh.api import routes
from mesh.protocol.commands import FailureKind, Leave
from mesh.protocol.config import VotingPolicy
from tests.support.backed import SPARE, backed
from tests.support.borrower import ask, pool, refused, running, show, sim_of, submit, wait
from tests.support.governed import propose, result
from tests.support.lenders import Row, coder, restart, shown, tell
from tests.support.outcomes import failed_with, mentions, raises
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.common.times import time_text

HOUR_S = 3600


def clock_ms(sim: SimFederation, name: str = "alpha") -> int:
    return sim[name].clocks.wall_ms(sim.world.now)


def order(sim: SimFederation, in_s: int | None, name: str = "alpha", **fields: Any) -> BookAgents:
    at_ms = None if in_s is None else clock_ms(sim, name) + in_s * 1000
    return BookAgents(**{"type": "indexer", "duration_s": HOUR_S, "at_ms": at_ms, **fields})


def book(sim: SimFederation, in_s: int | None, name: str = "alpha", **fields: Any) -> Row:
    (booking,) = ask(sim, name, order(sim, in_s, name, **fields))["bookings"]
    return booking


def starts_in_s(sim: SimFederation, row: Row, name: str = "alpha") -> int:
    return round((row["starts_ms"] - clock_ms(sim, name)) / 1000)


def held(sim: SimFederation, name: str = "alpha") -> list[Row]:
    return ask(sim, name, GetLeases())["bookings"]


def promised(sim: SimFederation, name: str = "beta") -> list[Row]:
    sim.world.run(SECOND // 4)
    return ask(sim, name, GetLeases())["promised"]


def governed(**pools: tuple) -> tuple[SimFederation, SimulatedAgents]:
    config = NodeConfig(govern=True, voting=VotingPolicy(default=Choice.APPROVE))
    sim = SimFederation("alpha", "beta", "gamma", config=config)
    agents = SimulatedAgents(sim, pools)
    sim.form()
    sim.world.run(3 * SECOND)
    return sim, agents


def test_overbooked_time_spans_are_found() -> None:
    uses = [Use(0, 10, 1, None), Use(5, 20, 2, None), Use(20, 30, 1, None), Use(40, 35, 9, None)]
    assert [fuller_than(most, uses) for most in range(4)] == [[(0, 30)], [(5, 20)], [(5, 10)], []]


@pytest.mark.long
def test_a_busy_lender_offers_a_window_and_says_when_to_try_again() -> None:
    sim, _ = sim_of({"beta": (pool(cost_milli=5000),)})
    ask(sim, "gamma", RequestAgents(type="indexer", duration_s=HOUR_S))
    failure = refused(sim, "alpha", RequestAgents(type="indexer"))
    assert failed_with(failure, FailureKind.REJECTED, "busy", "1 agent in 1h", "for 2h", "5 an hour")
    assert failure.retry_after_s == pytest.approx(HOUR_S, abs=2)
    assert refused(sim, "alpha", order(sim, None, within_s=600)).retry_after_s == pytest.approx(3000, abs=2)
    assert starts_in_s(sim, book(sim, None, within_s=2 * HOUR_S)) == pytest.approx(HOUR_S, abs=2)


def test_lender_lists_request_and_booking_contexts() -> None:
    sim, _ = sim_of({"beta": (pool(count=2),)})
    longest = "é" * 256
    ask(sim, "alpha", RequestAgents(type="indexer", context=longest))
    assert [row["context"] for row in ask(sim, "beta", GetLeases())["lent"]] == [longest]
    book(sim, 600, context='{"release": "v2"}')
    restart(sim, "beta")
    assert [row["context"] for row in promised(sim)] == ['{"release": "v2"}']
    with raises(routes.BadRequest, "512 bytes", "513"):
        routes.parse("lease/request", json.dumps({"type": "indexer", "context": longest + "!"}).encode())


@pytest.mark.long
def test_a_window_lies_within_the_hours_of_its_pool() -> None:
    sim, _ = sim_of({"beta": (pool(available="13:00-14:30"),)})  # it is 08:00
    assert refused(sim, "alpha", RequestAgents(type="indexer")).retry_after_s == pytest.approx(5 * HOUR_S, abs=60)
    assert submit(sim)["expected_ms"] % (24 * HOUR_S * 1000) == 13 * HOUR_S * 1000
    starts = [starts_in_s(sim, book(sim, None, within_s=48 * HOUR_S)) / HOUR_S for _ in range(2)]
    assert starts == pytest.approx([5, 29], abs=0.02)
    assert failed_with(
        refused(sim, "alpha", order(sim, None, duration_s=2 * HOUR_S)), FailureKind.REJECTED, "no time window"
    )


@pytest.mark.long
def test_pool_hours_follow_daylight_saving_time() -> None:
    sim, _ = sim_of({"beta": (pool(available="13:00-14:30"),)})  # it is 08:00
    tell(sim, "beta", LocalTime(utc_offset_s=0, shifts=((clock_ms(sim) // 1000 + 18 * HOUR_S, HOUR_S),)))
    starts = [starts_in_s(sim, book(sim, None, within_s=48 * HOUR_S)) / HOUR_S for _ in range(2)]
    assert starts == pytest.approx([5, 28], abs=0.02)
    tell(sim, "beta", LocalTime(utc_offset_s=0))
    assert [row["state"] for row in held(sim)] == ["booked", "ended"], "the second is now outside the hours"


def test_the_best_offer_is_booked_and_others_fill_up_the_number() -> None:
    sim, _ = sim_of({"beta": (pool(cost_milli=9),), "gamma": (pool(cost_milli=1),)})
    listed = ask(sim, "alpha", order(sim, 600, book=False))
    assert ([row["swarm"] for row in listed["offers"]], listed["bookings"], held(sim)) == (["gamma", "beta"], [], [])
    assert book(sim, 600)["swarm"] == "gamma"
    both = ask(sim, "alpha", order(sim, 2 * HOUR_S, count=3))["bookings"]
    assert [(row["swarm"], row["count"]) for row in both] == [("gamma", 1), ("beta", 1)]


def test_window_is_booked_only_once_across_restarts_and_adjacent_ones_stay_free() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    booking = book(sim, 2 * HOUR_S)
    restart(sim, "beta"), restart(sim, "alpha")
    assert held(sim) == [booking]
    failure = refused(sim, "gamma", order(sim, 2 * HOUR_S + 600, "gamma"))
    assert failed_with(failure, FailureKind.REJECTED, "beta offers 1 agent", "in 3h", "for 1h")
    assert failure.retry_after_s is None
    for at_ms in (booking["starts_ms"] - HOUR_S * 1000, booking["ends_ms"]):
        assert book(sim, None, "gamma", at_ms=at_ms)["starts_ms"] == pytest.approx(at_ms, abs=100)


@pytest.mark.long
def test_tasks_use_their_booking_and_nobody_else_gets_its_agent() -> None:
    sim, agents = sim_of({"alpha": (pool(),), "beta": (pool(cost_milli=7),)})
    book(sim, 2, swarm="beta", duration_s=20)
    sim.world.run(3 * SECOND)
    other = submit(sim, "gamma", swarm="beta", wait_s=1)
    assert other["expected_ms"] - clock_ms(sim, "gamma") == pytest.approx(18_000, abs=500)
    assert [(row["state"], row["for"]) for row in ask(sim, "beta", GetAgents())["agents"]] == [("booked", "alpha")]
    assert [submit(sim, wait_s=5)["swarm"] for _ in range(3)] == ["beta"] * 3
    assert len(agents.runs) == 3
    sim.world.run(20 * SECOND)
    assert (shown(sim, other, "gamma")["state"], held(sim), submit(sim, wait_s=5)["swarm"]) == ("DONE", [], "alpha")


def test_a_later_run_continues_until_the_booking_is_used_then_restarts() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    book(sim, 5, "gamma", duration_s=10)
    task, _ = running(sim, agents)
    sim.world.run(7 * SECOND)
    assert show(sim, task)["state"] == "RUNNING"
    agents.takes = SECOND
    assert submit(sim, "gamma", wait_s=3)["state"] == "DONE"
    causes = [row["cause"] for row in wait(sim, task)["attempts"]]
    assert causes == ["another swarm has booked its agent for this time", "done"]


def test_a_task_is_warned_of_the_booking_of_another_swarm_only() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    book(sim, 900, "gamma")
    task, _ = running(sim, agents, 5)
    (warning,) = show(sim, task)["warnings"]
    assert mentions(warning, "longer than 15m", "restarted")
    assert [row["text"] for row in ask(sim, "alpha", TaskEvents(task=task["id"]))["events"]][:1] == [warning]
    assert wait(sim, task)["warnings"] == []
    own = submit(sim, "gamma", wait_s=1)
    assert (own["state"], own["warnings"]) == ("RUNNING", [])


def test_turn_preempted_by_a_booking_does_not_count_as_failed() -> None:
    sim, agents = sim_of({"beta": (coder(),)})
    book(sim, 5, "gamma", duration_s=10)
    task, _ = running(sim, agents, data=b"work")
    sim.world.run(6 * SECOND)
    ask(sim, "gamma", RequestAgents(type="indexer"))
    sim.world.run(2 * SECOND)
    stored = sim.node("alpha").services.find(TaskStore).get(task["id"])
    assert (stored.lost, [(one.answered, one.failed) for one in stored.attempts]) == (0, [(True, False)])


def test_a_booking_outlasts_a_drain_and_its_borrower_is_told() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    book(sim, 5)
    ask(sim, "beta", Drain())
    sim["beta"].clock_skew_ms += 15 * 60_000
    promised(sim), promised(sim)
    assert [(row["state"], "the lender is draining" in row["reason"]) for row in held(sim)] == [("open", True)]
    ask(sim, "beta", Drain(undo=True))
    sim.world.run(SECOND)
    assert [(row["state"], row["reason"]) for row in held(sim)] == [("open", None)]


def test_a_held_lease_ends_before_a_booking() -> None:
    sim, _ = sim_of({"beta": (pool(count=2),)})
    booking = book(sim, 600, "gamma")
    ends = [row["ends_ms"] for row in ask(sim, "alpha", RequestAgents(type="indexer", count=2))["leases"]]
    assert ends == pytest.approx([clock_ms(sim) + 2 * HOUR_S * 1000, booking["starts_ms"]], abs=1500)


@pytest.mark.long
def test_only_an_unused_booking_expires() -> None:
    sim, _ = sim_of({"beta": (pool(count=2),)})
    book(sim, None), book(sim, None, "gamma")
    submit(sim, "gamma", wait_s=5)
    restart(sim, "beta")
    sim.world.run(10 * 60 * SECOND)
    assert [(row["state"], "no task used it" in row["reason"]) for row in held(sim)] == [("ended", True)]
    assert [row["swarm"] for row in promised(sim)] == ["gamma"]


@pytest.mark.parametrize("skew_s", [-HOUR_S, HOUR_S])
def test_a_window_opens_at_the_borrowers_time_whatever_the_lenders_clock_says(skew_s: int) -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    sim["beta"].clock_skew_ms += skew_s * 1000
    booking = book(sim, 5)
    assert (starts_in_s(sim, booking), promised(sim)[0]["state"]) == (5, "booked")
    sim.world.run(5 * SECOND)
    assert promised(sim)[0]["state"] == "open"


@pytest.mark.long
def test_borrower_adjusts_when_the_lenders_clock_is_changed() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    book(sim, HOUR_S)
    sim["beta"].clock_skew_ms += 600_000
    promised(sim), promised(sim)
    assert starts_in_s(sim, held(sim)[0]) == pytest.approx(3000, abs=2)


@pytest.mark.long
def test_a_lender_that_was_away_learns_of_a_release() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    booking = book(sim, HOUR_S)
    sim.world.crash(sim["beta"])
    assert ask(sim, "alpha", ReleaseBooking(booking=booking["booking"][:8]))["state"] == "ended"
    sim.world.start(sim["beta"])
    sim.world.run(5 * SECOND)
    assert (held(sim), promised(sim)) == ([], [])
    assert refused(sim, "alpha", ReleaseBooking(booking=booking["booking"])).kind is FailureKind.USAGE


def test_a_booking_whose_answer_was_lost_is_released() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    answers = iter([True, False])
    sim.world.tamper = lambda host, peer, send: (
        send.message if code_of(send.message) != MessageType.BOOKING_ANSWER or next(answers) else None
    )
    assert failed_with(refused(sim, "alpha", order(sim, 10)), FailureKind.REJECTED, "beta", "timed out")
    sim.world.run(6 * SECOND)
    assert promised(sim) == []


def test_lender_ends_bookings_manually_or_by_shrinking_the_pool() -> None:
    sim, _ = sim_of({"beta": (pool(count=3),)})
    first, second, _ = (book(sim, HOUR_S) for _ in range(3))
    ask(sim, "beta", CancelBooking(booking=first["booking"]))
    tell(sim, "beta", PoolsChanged(pools=(pool(),)))
    reasons = [row["reason"] for row in held(sim)]
    assert [reason is None for reason in reasons] == [False, True, False]
    assert "lender cancelled" in reasons[0]
    assert "no longer offers" in reasons[2]
    assert [row["booking"] for row in promised(sim)] == [second["booking"]]


@pytest.mark.long
def test_bookings_count_towards_the_policy() -> None:
    sim, _ = governed(beta=(pool(count=4),))
    result(propose(sim, "beta", "set_policy", max_agents=2, max_duration_ms=600_000))
    booking = book(sim, None, count=3)
    assert (booking["count"], booking["ends_ms"] - booking["starts_ms"]) == (2, 600_000)
    assert failed_with(refused(sim, "alpha", order(sim, None)), FailureKind.REJECTED, "offers 1 agent", "in 10m")
    assert len(ask(sim, "alpha", RequestAgents(type="indexer", count=4))["leases"]) == 2
    result(propose(sim, "beta", "set_policy", max_agents=1))
    assert (promised(sim), held(sim)[0]["state"]) == ([], "ended")


def test_out_of_range_requests_are_refused_with_a_reason() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    assert "is in the past" in refused(sim, "alpha", order(sim, -600)).message
    assert "within 30 days" in refused(sim, "alpha", order(sim, 31 * 24 * HOUR_S)).message
    for _ in range(MAX_BOOKINGS):
        book(sim, 60, within_s=24 * HOUR_S)
    assert "reached the limit" in refused(sim, "alpha", order(sim, 48 * HOUR_S)).message


@pytest.mark.long
@pytest.mark.parametrize("leaver", ["gamma", "beta"])
def test_a_booking_ends_with_the_membership_of_either_side(leaver: str) -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    book(sim, HOUR_S, "gamma")
    ask(sim, leaver, Leave())
    sim.world.run(5 * SECOND)
    assert (held(sim, "gamma"), promised(sim)) == ([], [])


@pytest.mark.long
def test_the_tasks_of_a_lease_get_its_decided_priority() -> None:
    sim, agents = governed(beta=(pool(),))
    (lease,) = ask(sim, "alpha", RequestAgents(type="indexer"))["leases"]
    first, _ = running(sim, agents, 10)
    other, pinned = submit(sim), submit(sim, lease=lease["lease"])
    result(propose(sim, "beta", "set_priority", kind="lease", target=lease["lease"][:8], priority="critical"))
    later, agents.takes = submit(sim, lease=lease["lease"]), SECOND
    assert [row["priority"] for row in ask(sim, "beta", GetLeases())["lent"]] == ["critical"]
    assert wait(sim, other)["priority"] == "normal"
    assert [run.order.task for run in agents.runs] == [one["id"] for one in (first, pinned, later, other)]


def test_the_turns_of_a_conversation_use_a_booking() -> None:
    sim, agents = sim_of({"beta": (coder(),)})
    first = submit(sim, data=b"begin", wait_s=5)
    book(sim, None)
    second = submit(sim, data=b"go on", continues=first["id"], wait_s=1)
    assert (second["state"], agents.runs[-1].order.state is not None) == ("DONE", True)


@pytest.mark.long
def test_a_backup_that_takes_over_uses_and_releases_a_booking() -> None:
    (sim, _), spare = backed(beta=(pool(cost_milli=7),), gamma=(pool(),)), SPARE
    booking = book(sim, 1, swarm="beta")
    sim.world.crash(sim["alpha"])
    sim.world.run_until(lambda: sim.node(spare).context.signing)
    sim.world.run(3 * SECOND)
    assert submit(sim, spare, wait_s=5)["swarm"] == "beta"
    ask(sim, spare, ReleaseBooking(booking=booking["booking"]))
    assert promised(sim) == []


def test_the_chat_says_when_an_agent_is_free() -> None:
    sim, _ = sim_of({"beta": (pool(),)})
    ask(sim, "gamma", RequestAgents(type="indexer", duration_s=HOUR_S))
    task = submit(sim, wait_s=1)
    assert wait_of_turn(task, None).text.endswith(f"free by {time_text(task['expected_ms'])} at the latest")
