"""The lender's calendar: when a pool's agents are leased, booked or free.

A booking is offered only for a time when the agents are otherwise free. A lease that is granted after a booking is
guaranteed only until the booking needs its agent. While a booking is open, its agents are set aside, and only the
booking's swarm can lease them.

All times use this node's wall clock, because bookings survive a restart.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from msgspec import Struct

from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.availability import Availability
from lending.protocol.lender.entitlement import Entitlement
from lending.protocol.lender.roster import Agent, LentLease, Roster
from lending.protocol.messages.task_messages import BOOKING_AHEAD_MS, BOOKING_SLACK_MS, Window
from mesh.protocol.core.context import Context
from mesh.protocol.messages import Bytes16, Natural
from wire.ids import PeerId, SwarmId
from wire.time import MILLISECOND, Instant

SHORTEST_MS = 1000  # the shortest lease


class Booking(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a LENT_BOOKING record. An `ends_ms` of 0 deletes the booking."""

    id: Bytes16
    swarm: SwarmId  # a swarm rather than a node, so that a backup inherits the booking
    type: str
    count: Natural
    starts_ms: Natural
    ends_ms: Natural
    cost_milli: Natural
    used: bool = False
    ended: str = ""  # why it ended early. The record is kept until the borrower has been informed
    context: str = ""  # from the request

    def is_open(self, wall_ms: int) -> bool:
        return not self.ended and self.starts_ms <= wall_ms < self.ends_ms

    def window(self, wall_ms: int) -> Window:
        starts_in_ms = max(-2 * BOOKING_AHEAD_MS, min(2 * BOOKING_AHEAD_MS, self.starts_ms - wall_ms))
        return Window(starts_in_ms, self.ends_ms - self.starts_ms, self.count, self.cost_milli)


class Use(NamedTuple):
    """A time interval during which a swarm uses a number of agents."""

    starts_ms: int
    ends_ms: int
    agents: int
    swarm: SwarmId | None


class Calendar:
    """Computes when agents will be available, from the current leases and bookings.

    `LentBookings` keeps the `bookings` attribute up to date.
    """

    def __init__(
        self, context: Context, roster: Roster, entitlement: Entitlement, availability: Availability
    ) -> None:
        self._context = context
        self._roster = roster
        self._entitlement = entitlement
        self._availability = availability
        self._aside = roster.booked
        self.bookings: dict[bytes, Booking] = {}  # the oldest first

    def live(self, type_: str) -> list[Booking]:
        return [one for one in self.bookings.values() if one.type == type_ and not one.ended]

    # offers

    def offer(
        self, peer: PeerId, pool: Pool, count: int, earliest_ms: int, shortest_ms: int, longest_ms: int, now: Instant
    ) -> Window | None:
        """Return the first window in which `peer` can have `count` agents for at least `shortest_ms`."""
        wall_ms, swarm = self._context.wall_ms(now), self._entitlement.swarm_of(peer)
        most, total = self._entitlement.most(peer), len(self._roster.of_type(pool.type))
        if count > min(most * pool.concurrency, total) or self._availability.draining:
            return None
        full = [*fuller_than(total - count, self._uses(pool.type, now, interrupts=False))]
        full += fuller_than(most - _processes_for(count, pool), self._limited_uses(swarm, now))
        pause = self._availability.pause(peer, pool, now)
        at = max(wall_ms + earliest_ms, 0 if pause is None else pause.until_ms)
        while at <= wall_ms + BOOKING_AHEAD_MS + BOOKING_SLACK_MS:
            opens, closes = self._availability.hours_from(peer, pool, at)
            free = max([opens, *(ends for starts, ends in full if starts <= at < ends)])
            until = min([at + longest_ms, closes or at + longest_ms, *(starts for starts, _ in full if starts > at)])
            if free == at and until - at >= shortest_ms:
                return Window(at - wall_ms, until - at, count, self._entitlement.cost_milli(peer, pool))
            at = free if free > at else until
        return None

    def promise(self, agent: Agent, duration_s: int, now: Instant) -> int:
        """Return the number of seconds for which a lease on this agent can be guaranteed.

        This is normally `duration_s`. If a booking needs the agent sooner, the guarantee ends at that time, but
        always lasts at least one second.
        """
        if not self.bookings:
            return duration_s
        wall_ms, type_ = self._context.wall_ms(now), agent.pool.type
        own = self.booking_of(agent)
        since = wall_ms if own is None else own.ends_ms
        full = fuller_than(len(self._roster.of_type(type_)) - 1, self._uses(type_, now, interrupts=True))
        needed = next((max(starts, since) for starts, ends in full if ends > since), None)
        return duration_s if needed is None else max(1, min(duration_s, (needed - wall_ms) // 1000))

    def may_interrupt(self, lent: LentLease) -> bool:
        """Return True if another swarm's booking may interrupt this lease after its guaranteed time is over."""
        if lent.yields is None:
            return False
        swarm = self._entitlement.swarm_of(lent.borrower)
        since, until = self._context.wall_ms(lent.yields), self._context.wall_ms(lent.ends)
        others = (one for one in self.live(lent.agent.pool.type) if one.swarm != swarm)
        return any(one.starts_ms < until and since < one.ends_ms for one in others)

    def limited_use(self, booking: Booking) -> Use:
        """Return what a booking counts toward its swarm's `max_agents`, where a shared process is one agent."""
        pool = self._roster.pools.get(booking.type)
        processes = booking.count if pool is None else _processes_for(booking.count, pool)
        return Use(booking.starts_ms, booking.ends_ms, processes, booking.swarm)

    def _limited_uses(self, swarm: SwarmId | None, now: Instant) -> Iterator[Use]:
        """Yield what a swarm's bookings and leases count toward its `max_agents`."""
        yield from (self.limited_use(one) for one in self.bookings.values() if one.swarm == swarm and not one.ended)
        spans: dict[object, tuple[int, int]] = {}
        for lent in self._roster.leases.values():
            if (use := self._lease_use(lent, now, interrupts=False)).swarm == swarm and use.starts_ms < use.ends_ms:
                process = self._roster.shared.process_of(lent.agent) or lent.agent
                starts, ends = spans.get(process, (use.starts_ms, use.ends_ms))
                spans[process] = min(starts, use.starts_ms), max(ends, use.ends_ms)
        yield from (Use(starts, ends, 1, swarm) for starts, ends in spans.values())

    def _uses(self, type_: str, now: Instant, *, interrupts: bool) -> Iterator[Use]:
        """Yield the intervals during which bookings and leases use agents of type `type_`.

        If `interrupts` is true, runs are assumed to be interruptible, so a lease counts only until its guaranteed end
        time.
        """
        for one in self.live(type_):
            yield Use(one.starts_ms, one.ends_ms, one.count, one.swarm)
        for lent in self._roster.leases.values():
            if lent.agent.pool.type == type_:
                yield self._lease_use(lent, now, interrupts=interrupts)

    def _lease_use(self, lent: LentLease, now: Instant, *, interrupts: bool) -> Use:
        wall_ms = self._context.wall_ms(now)
        swarm, booking = self._entitlement.swarm_of(lent.borrower), self.booking_of(lent.agent)
        ends = lent.promised if interrupts or lent.run is None else lent.ends
        since = booking.ends_ms if booking is not None and booking.swarm == swarm else wall_ms
        return Use(since, wall_ms + (ends - now) // MILLISECOND, 1, swarm)

    # open bookings

    def booking_of(self, agent: Agent) -> Booking | None:
        """Return the booking for which an agent is set aside."""
        return None if agent.booked is None else self.bookings.get(agent.booked[0])

    def set_aside(self, now: Instant) -> None:
        """Reassign agents to each open booking. Call this after every change to the leases or bookings."""
        while self._aside:
            self._aside.pop().booked = None
        wall_ms = self._context.wall_ms(now)
        ranks = (
            (self._rank(agent, booking, now), booking, agent)
            for booking in self.bookings.values()
            if booking.is_open(wall_ms)
            for agent in self._roster.of_type(booking.type)
        )
        got: Counter[bytes] = Counter()
        for _, booking, agent in sorted(ranks, key=lambda row: row[0]):
            if agent.booked is None and got[booking.id] < booking.count:
                agent.booked = booking.id, booking.swarm
                got[booking.id] += 1
                self._aside.append(agent)

    def _rank(self, agent: Agent, booking: Booking, now: Instant) -> tuple[int, ...]:
        """Return a sort key for choosing which agents to set aside for a booking.

        Agents whose lease is still guaranteed come last, ordered by when the guarantee ends.
        """
        if (lent := agent.lent) is None:
            return 1, bool(agent.problem)
        is_own = self._entitlement.swarm_of(lent.borrower) == booking.swarm
        if lent.booking == booking.id or (is_own and lent.promised <= now):
            return 0, 0
        if lent.promised <= now and lent.run is None:
            return 2, 0
        if lent.promised <= now:
            return 3, self._entitlement.lease_priority(lent), lent.priority
        return 4, lent.promised

    def claimable(self, peer: PeerId, type_: str) -> list[Agent]:
        """Return the agents that are set aside for the swarm of `peer`, and that the swarm has not leased yet."""
        swarm = self._entitlement.swarm_of(peer) if self._aside else None

        def is_taken(lent: LentLease | None) -> bool:
            return lent is not None and self._entitlement.swarm_of(lent.borrower) == swarm

        own = (agent for agent in self._aside if agent.booked and agent.booked[1] == swarm)
        found = [agent for agent in own if agent.pool.type == type_ and not (agent.problem or is_taken(agent.lent))]
        return sorted(found, key=lambda agent: agent.lent is not None)


def _processes_for(slots: int, pool: Pool) -> int:
    return -(-slots // pool.concurrency)


def fuller_than(most: int, uses: Iterable[Use]) -> list[tuple[int, int]]:
    """Return the spans of time in which more than `most` agents are in use, the earliest first."""
    changes: Counter[int] = Counter()
    for use in uses:
        if use.starts_ms < use.ends_ms:
            changes[use.starts_ms] += use.agents
            changes[use.ends_ms] -= use.agents
    spans, in_use, since = [], 0, None
    for at in sorted(changes):
        in_use += changes[at]
        if since is None and in_use > most:
            since = at
        elif since is not None and in_use <= most:
            spans.append((since, at))
            since = None
    return spans
