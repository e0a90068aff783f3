"""A booking counts slots, but the limit on agents counts the shared processes that those slots need."""

from __future__ import annotations

from lending.protocol.commands.task_commands import BookAgents, GetLeases
from lending.protocol.effects.agent_io import Mode
from tests.support.borrower import ask, batch, pool, sim_of
from tests.support.lenders import restart
from wire.time import SECOND


def shared(count: int, concurrency: int):
    sim, agents = sim_of({"beta": (pool(count=count, concurrency=concurrency, mode=Mode.LINES),)})
    agents.takes = 1000 * SECOND
    return sim, agents


def book(sim, count: int) -> int:
    (booking,) = ask(sim, "alpha", BookAgents(type="indexer", count=count, duration_s=3600, at_ms=None))["bookings"]
    return booking["count"]


def test_a_borrower_can_book_and_use_all_slots_of_five_processes() -> None:
    sim, agents = shared(count=6, concurrency=4)
    assert book(sim, 24) == 5 * 4  # the default limit is 5
    restart(sim, "beta")
    sim.world.run(5 * SECOND)
    assert [row["state"] for row in ask(sim, "beta", GetLeases())["promised"]] == ["open"]
    ask(sim, "alpha", batch(24))
    sim.world.run(10 * SECOND)
    assert len(agents.runs) == 5 * 4


def test_tasks_in_one_process_leave_room_for_a_booking() -> None:
    sim, agents = shared(count=2, concurrency=8)
    ask(sim, "alpha", batch(8))
    sim.world.run(5 * SECOND)
    assert len(agents.runs) == 8
    assert book(sim, 16) == 8
