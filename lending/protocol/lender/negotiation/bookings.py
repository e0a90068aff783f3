"""The bookings that this node has granted: it offers time windows, persists bookings, and ends them.

    BOOKING_REQUEST ──binding──► booked ──its start──► open ──its end──► forgotten
                                   └── released, unused, or no longer allowed ──► ended

This node's records are authoritative. After each change and on each new connection, it sends the borrowing swarm's
queen the full list of that swarm's bookings, and the queen releases any that it does not recognise. A lost message
therefore never blocks an agent for long.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.commands.task_commands import CancelBooking
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.availability import DRAINING_REASON
from lending.protocol.lender.negotiation.calendar import Booking, Use, fuller_than
from lending.protocol.lender.notices import BookingUsed, Reconfigured
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import (
    BOOKING_SLACK_MS,
    MAX_BOOKINGS,
    UNUSED_MS,
    BookingAnswer,
    BookingRelease,
    BookingRequest,
    Bookings,
    BookingState,
    Window,
)
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import ClockSet, Departed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import MILLISECOND, Instant
from wire.types import MessageType
from zenmesh import results
from zenmesh.codes import Code, Coded

UNUSED = f"the booking expired because no task used it in its first {UNUSED_MS // 60_000} minutes"
NOT_LENT = "the lender no longer offers the booked agents on the agreed terms"
CANCELLED = "the lender cancelled the booking"


class LentBookings(Service):
    """Handles BOOKING_REQUEST and BOOKING_RELEASE. `Lending` grants the booked agents."""

    name = "lent-bookings"

    def __init__(self, context: Context, direct: Direct, parts: LenderState) -> None:
        self._context = context
        self._direct = direct
        self._lender = parts
        self._entitlement = parts.entitlement
        self._calendar = parts.calendar
        self._bookings = parts.calendar.bookings
        self._open: set[bytes] = set()  # as last reported to the borrowers
        self._policies: object = None  # at the last check

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {
            MessageType.BOOKING_REQUEST: Heard(BookingRequest, self._on_request),
            MessageType.BOOKING_RELEASE: Heard(BookingRelease, self._on_release),
        }
        return self._direct.table(guarded(self._context, heard, {}))

    def commands(self) -> Mapping[type, OnCommand]:
        return {CancelBooking: reply_immediately(self._cancel)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            BookingUsed: self._on_used,
            ClockSet: self._on_clock_set,
            Departed: self._on_departed,
            Reconfigured: self._on_reconfigured,
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.LENT_BOOKING:
            self._put(cbor.decode_as(body, Booking))
        return kind is RecordKind.LENT_BOOKING

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.LENT_BOOKING, cbor.encode_struct(one)) for one in self._bookings.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        self._check(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if self._of(swarm := self._entitlement.swarm_of(link.peer)):
            self._tell(link.peer, swarm, now, out)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        if self._context.chain.standing.policies is not self._policies:
            self._check(now, out)

    def _check(self, now: Instant, out: Outbox) -> None:
        """End the bookings that the federation's policy or the pool configuration no longer allows.

        Older bookings have priority.
        """
        self._policies = self._context.chain.standing.policies
        kept: list[Booking] = []
        for booking in [one for one in self._bookings.values() if not one.ended]:
            if self._fits(booking, kept):
                kept.append(booking)
            else:
                self._end(booking, NOT_LENT, now, out)
        self._look(now, out)

    def _fits(self, booking: Booking, older: list[Booking]) -> bool:
        peer = self._queen_of(booking.swarm)
        if peer is None:
            return True  # `Departed` will follow, or this node's chain is still catching up
        if self._entitlement.refusal(peer, booking.type, None):
            return False
        kept = (*older, booking)
        of_pool = (Use(one.starts_ms, one.ends_ms, one.count, one.swarm) for one in kept if one.type == booking.type)
        of_swarm = (self._calendar.limited_use(one) for one in kept if one.swarm == booking.swarm)
        total = len(self._lender.roster.of_type(booking.type))
        return not (fuller_than(total, of_pool) or fuller_than(self._entitlement.most(peer), of_swarm))

    def _on_reconfigured(self, notice: Reconfigured, now: Instant, out: Outbox) -> None:
        self._check(now, out)
        for booking in [one for one in self._bookings.values() if not one.ended]:
            peer, pool = self._queen_of(booking.swarm), self._lender.roster.pools.get(booking.type)
            if peer is not None and pool is not None:
                since = max(booking.starts_ms, self._context.wall_ms(now))
                opens, closes = self._lender.availability.hours_from(peer, pool, since)
                if opens > since or (closes or booking.ends_ms) < booking.ends_ms:
                    self._end(booking, NOT_LENT, now, out)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        self._forget(self._of(departed.swarm), now, out)

    def _on_clock_set(self, notice: ClockSet, now: Instant, out: Outbox) -> None:
        self._look(now, out)
        for swarm in dict.fromkeys(one.swarm for one in self._bookings.values()):
            self._tell(self._queen_of(swarm), swarm, now, out)

    def _on_used(self, notice: BookingUsed, now: Instant, out: Outbox) -> None:
        if (booking := self._bookings.get(notice.booking)) is not None and not booking.used:
            self._save(replace(booking, used=True), out)

    # status and commands

    def warnings(self, now: Instant) -> Iterable[str]:
        if self._lender.availability.draining and (given := self._given()):
            yield Coded(
                Code.DRAINING,
                f"{len(given)} booking(s) cannot be served while this node is draining: see `zenmesh leases`",
            )

    def rows(self) -> list[results.Booking]:
        """List the bookings of other swarms for display."""
        return [self._row(one) for one in sorted(self._given(), key=lambda one: one.starts_ms)]

    def _given(self) -> list[Booking]:
        return [one for one in self._bookings.values() if not one.ended and one.swarm != self._context.me.swarm]

    def _cancel(self, operation: CancelBooking, now: Instant, out: Outbox) -> Outcome:
        found = [one for one in self._given() if one.id.hex().startswith(operation.booking)]
        if len(found) != 1:
            message = f"{'multiple bookings match' if found else 'no booking matches'} the ID {operation.booking}"
            return Failure(kind=FailureKind.USAGE, message=f"{message}: see `zenmesh leases`")
        return Success(result=self._row(self._end(found[0], CANCELLED, now, out)))

    def _row(self, booking: Booking) -> results.Booking:
        return {
            "booking": booking.id.hex(),
            "type": booking.type,
            "swarm": self._context.name_of(booking.swarm),
            "count": booking.count,
            "starts_ms": booking.starts_ms,
            "ends_ms": booking.ends_ms,
            "cost": booking.cost_milli / 1000,
            "state": "ended" if booking.ended else "open" if booking.id in self._open else "booked",
            "reason": booking.ended or None,
            "context": booking.context or None,
        }

    # messages

    def _on_request(self, peer: PeerId, request: BookingRequest, now: Instant, out: Outbox) -> None:
        swarm, wall_ms = self._entitlement.swarm_of(peer), self._context.wall_ms(now)
        known = self._bookings.get(request.id)
        if known is not None and known.swarm == swarm and not known.ended:
            answer = BookingAnswer(request.id, known.window(wall_ms), booked=True)
        else:
            answer = self._answer(peer, request, now)
        if swarm and answer.window and known is None and request.binding and request.accepts(answer.window):
            window, starts_ms = answer.window, wall_ms + answer.window.starts_in_ms
            booking = Booking(
                id=request.id,
                swarm=swarm,
                type=request.type,
                count=window.count,
                starts_ms=starts_ms,
                ends_ms=starts_ms + window.duration_ms,
                cost_milli=window.cost_milli,
                context=request.context.decode(errors="replace"),
            )
            self._save(booking, out)
            answer = replace(answer, booked=True)
        self._direct.send(peer, MessageType.BOOKING_ANSWER, answer, now, out)
        if answer.booked:
            self._look(now, out)

    def _answer(self, peer: PeerId, request: BookingRequest, now: Instant) -> BookingAnswer:
        """Answer a booking request by offering as many agents as possible, up to the requested number.

        Prefer a time window that begins by the requested start time. If no agent is free by then, offer the earliest
        later window instead.
        """
        if why := self._refusal(peer, request):
            return BookingAnswer(request.id, None, reason=why)
        pool = self._lender.roster.pools[request.type]
        counts = range(min(request.count, len(self._lender.roster.of_type(pool.type))), 0, -1)

        def largest(suits: Callable[[Window], bool]) -> Window | None:
            """Return the suitable window with the most agents. Asking for fewer agents never delays a window."""

            def offer(count: int) -> Window | None:
                window = self._window(peer, pool, request, count, now)
                return window if window is not None and suits(window) else None

            index = bisect_left(counts, True, key=lambda count: offer(count) is not None)
            return offer(counts[index]) if index < len(counts) else None

        if (window := largest(request.accepts)) is not None:
            return BookingAnswer(request.id, window)
        late = largest(lambda window: True)
        hours = f": the pool is available only {pool.available}" if pool.available else ""
        return BookingAnswer(request.id, late, reason="" if late else f"no time window of that length is free{hours}")

    def _window(self, peer: PeerId, pool: Pool, request: BookingRequest, count: int, now: Instant) -> Window | None:
        longest_ms = 1000 * self._entitlement.longest_s(peer, request.duration_s)
        shortest_ms = longest_ms - min(BOOKING_SLACK_MS, longest_ms // 10)
        return self._calendar.offer(peer, pool, count, request.earliest_ms, shortest_ms, longest_ms, now)

    def _refusal(self, peer: PeerId, request: BookingRequest) -> str:
        swarm = self._entitlement.swarm_of(peer)
        if why := self._entitlement.refusal(peer, request.type, request.budget_milli):
            return why
        if self._queen_of(swarm) != peer:
            return "only the queen of a swarm can book agents"
        if self._entitlement.most(peer) <= 0:
            return "the federation's policy does not allow your swarm to borrow agents"
        if len(self._of(swarm)) >= MAX_BOOKINGS:
            return f"your swarm has reached the limit of {MAX_BOOKINGS} bookings at this lender"
        return DRAINING_REASON if self._lender.availability.draining else ""

    def _on_release(self, peer: PeerId, release: BookingRelease, now: Instant, out: Outbox) -> None:
        swarm = self._entitlement.swarm_of(peer)
        if self._queen_of(swarm) == peer:
            self._forget([one for one in self._of(swarm) if one.id in release.bookings], now, out)
        self._tell(peer, swarm, now, out)

    def _tell(self, peer: PeerId | None, swarm: SwarmId | None, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        states = tuple(BookingState(one.id, one.window(wall_ms), one.ended) for one in self._of(swarm))
        if peer is not None:
            self._direct.send(peer, MessageType.BOOKINGS, Bookings(states), now, out)

    def _queen_of(self, swarm: SwarmId | None) -> PeerId | None:
        member = None if swarm is None else self._context.chain.member(swarm)
        if member is None:
            return self._context.me.peer if swarm == self._context.me.swarm else None
        return member.peer

    # the table

    def _end(self, booking: Booking, why: str, now: Instant, out: Outbox) -> Booking:
        """End a booking early, and send its borrower the reason. Running tasks continue."""
        self._save(ended := replace(booking, ended=why), out)
        self._tell(self._queen_of(booking.swarm), booking.swarm, now, out)
        self._publish(now, out)
        return ended

    def _look(self, now: Instant, out: Outbox) -> None:
        """Open, expire or delete the bookings that are due, and set a timer for the next such change."""
        if not self._bookings:
            return
        wall_ms = self._context.wall_ms(now)
        self._forget([one for one in self._bookings.values() if one.ends_ms <= wall_ms], now, out)
        for booking in [one for one in self._bookings.values() if one.is_open(wall_ms)]:
            self._look_at(booking, now, out)
        self._open = {one.id for one in self._bookings.values() if one.is_open(wall_ms)}
        self._publish(now, out)
        self._context.timers.set(self.name, self._next_change(now), self._look)

    def _look_at(self, booking: Booking, now: Instant, out: Outbox) -> None:
        """Update a booking whose time window is open.

        If the borrower has leased one of the booked agents, mark the booking as used. If the booking has been unused
        for too long, end it. Otherwise, notify the borrower when the window first opens.
        """
        if not booking.used and self._is_in_use(booking):
            self._save(replace(booking, used=True), out)
        elif not booking.used and self._expires_ms(booking) <= self._context.wall_ms(now):
            self._end(booking, UNUSED, now, out)
        elif booking.id not in self._open:
            self._tell(self._queen_of(booking.swarm), booking.swarm, now, out)

    def _next_change(self, now: Instant) -> Instant | None:
        """Return when the next booking opens, expires or ends."""
        wall_ms = self._context.wall_ms(now)
        times = [at for one in self._bookings.values() for at in (one.starts_ms, one.ends_ms)]
        times += [self._expires_ms(one) for one in self._bookings.values() if not one.used]
        if not (later := [at for at in times if at > wall_ms]):
            return None
        return now + (min(later) - wall_ms) * MILLISECOND

    def _is_in_use(self, booking: Booking) -> bool:
        """Return True if the booking's swarm already has a lease on one of the booked agents.

        This happens if a lease that began before the booking is still active.
        """
        leases = (
            one for one in self._lender.roster.leases.values() if self._calendar.booking_of(one.agent) == booking
        )
        return any(self._entitlement.swarm_of(one.borrower) == booking.swarm for one in leases)

    def _expires_ms(self, booking: Booking) -> int:
        """Return when an unused booking expires. Time during which this node was down or draining does not count."""
        availability = self._lender.availability
        if availability.draining:
            return booking.ends_ms
        lends_since = max(self._context.started, availability.drained_until)
        return max(booking.starts_ms, self._context.wall_ms(lends_since)) + UNUSED_MS

    def _publish(self, now: Instant, out: Outbox) -> None:
        self._calendar.set_aside(now)
        self._lender.offers.publish(now, out)

    def _of(self, swarm: SwarmId | None) -> list[Booking]:
        return [one for one in self._bookings.values() if one.swarm == swarm]

    def _forget(self, bookings: list[Booking], now: Instant, out: Outbox) -> None:
        for booking in bookings:
            self._save(replace(booking, ends_ms=0), out)
        if bookings:
            self._publish(now, out)

    def _save(self, booking: Booking, out: Outbox) -> None:
        self._put(booking)
        out.persist(RecordKind.LENT_BOOKING, cbor.encode_struct(booking))

    def _put(self, booking: Booking) -> None:
        if booking.ends_ms:
            self._bookings[booking.id] = booking
        else:
            self._bookings.pop(booking.id, None)
