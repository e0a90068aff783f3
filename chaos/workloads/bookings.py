"""Simulated users who book agents for a short time window, submit tasks, and sometimes release the booking."""

from __future__ import annotations

from collections.abc import Sequence

from chaos.scenarios.actions import AnyAction, Book, Task, Unbook
from chaos.simulator.host import Host
from chaos.simulator.world import Handlers, World
from chaos.workloads.workers import POOL
from lending.protocol.borrower.leases.negotiation.bookings import HeldBookings
from lending.protocol.commands.task_commands import BookAgents, ReleaseBooking
from wire.rng import Rng

MOST_RUSHES = 3  # times at which several users want agents
MOST_RIVALS = 4  # bookings for one such time
LONGEST_S = 10  # of a window
# Half of the users book before this time, while most agents are idle. A busy agent cannot be booked for hours.
EARLY_MS = 2_000
USED, RELEASED = 0.6, 0.25  # shares of the bookings


def bookings(rng: Rng, hosts: Sequence[str], lenders: Sequence[str], end: int) -> list[AnyAction]:
    """Generate bookings that compete for the same time windows, and often for the same lender."""
    actions: list[AnyAction] = []
    for _ in range(1 + rng.randbelow(MOST_RUSHES)):
        starts, lender = rng.randbelow(end), rng.choice(lenders)
        for _ in range(1 + rng.randbelow(MOST_RIVALS)):
            host, for_s = rng.choice(hosts), 1 + rng.randbelow(LONGEST_S)
            at = rng.randbelow(1 + min(starts, rng.choice([EARLY_MS, end])))
            book = Book(
                at_ms=at,
                host=host,
                other=rng.choice([None, lender, lender]),
                count=1 + rng.randbelow(POOL.count),
                in_ms=starts - at,
                within_s=rng.choice([0, LONGEST_S]),
                for_s=for_s,
            )
            actions.append(book)
            if rng.random() < USED:
                actions.append(Task(at_ms=starts + rng.randbelow(for_s * 1_000), host=host))
            if rng.random() < RELEASED:
                actions.append(Unbook(at_ms=at + rng.randbelow(book.in_ms + for_s * 1_000), host=host))
    return [action for action in actions if action.at_ms < end]


def _book(world: World, action: Book, host: Host) -> None:
    order = BookAgents(
        type=POOL.type,
        count=action.count,
        duration_s=action.for_s,
        at_ms=host.clocks.wall_ms(world.now) + action.in_ms,
        within_s=action.within_s,
        swarm=action.other,
    )
    world.ask_for(action, host, order)


def _unbook(world: World, action: Unbook, host: Host) -> None:
    if host.process is not None:
        if rows := host.process.node.services.find(HeldBookings).rows(host.clocks.monotonic(world.now)):
            world.ask_for(action, host, ReleaseBooking(booking=str(rows[0]["booking"])))
        else:
            world.summary.skip(action, f"{host.name} has no booking")


BOOKING: Handlers = {Book: _book, Unbook: _unbook}
