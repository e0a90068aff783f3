"""Stores this swarm's bookings. Each booking is persisted before it is reported to the user.

The lender's list of bookings is authoritative for when a booking starts and whether it is still valid. If the lender
lists a booking that this node has no record of, this node releases the booking. That happens if the booking was
released while the lender was offline, or was confirmed too late.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.leases.negotiation.forecast import Forecast, HeldBooking
from lending.protocol.borrower.notices import AgentsMayBeFree, ForecastChanged
from lending.protocol.commands.task_commands import ReleaseBooking
from lending.protocol.common.task_events import escaped
from lending.protocol.messages.senders import guarded
from lending.protocol.messages.task_messages import BOOKING_SLACK_MS, BookingRelease, Bookings, BookingState
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.notices import ClockSet, Departed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service, reply_immediately
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant
from wire.types import MessageType
from zenmesh import results

UNKNOWN = "the lender no longer has this booking"
WITHHELD = "the lender is draining and will not provide agents until it resumes"


class HeldBookings(Service):
    """Stores bookings until their time windows end. `Borrowing` requests the booked agents."""

    name = "bookings"

    def __init__(self, context: Context, direct: Direct, forecast: Forecast) -> None:
        self._context = context
        self._direct = direct
        self._forecast = forecast
        self._bookings = forecast.bookings

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.BOOKINGS: Heard(Bookings, self._on_bookings)}
        return self._direct.table(guarded(self._context, heard, {}))

    def commands(self) -> Mapping[type, OnCommand]:
        return {ReleaseBooking: reply_immediately(self._release)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {ClockSet: lambda notice, now, out: self.begin(now, out), Departed: self._on_departed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.BOOKING:
            self._put(cbor.decode_as(body, HeldBooking))
        return kind is RecordKind.BOOKING

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.BOOKING, cbor.encode_struct(one)) for one in self._bookings.values()]

    def begin(self, now: Instant, out: Outbox) -> None:
        for lender in dict.fromkeys(one.lender for one in self._bookings.values()):
            self._send(lender, (), now, out)
        self._plan(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if any(one.lender == link.peer for one in self._bookings.values()):
            self._send(link.peer, (), now, out)

    def _on_departed(self, departed: Departed, now: Instant, out: Outbox) -> None:
        for booking in [one for one in self._bookings.values() if one.lender in departed.peers]:
            self._save(replace(booking, ends_ms=0), out)

    # for commands

    def rows(self, now: Instant) -> list[results.Booking]:
        return [self.row(one, now) for one in sorted(self._bookings.values(), key=lambda one: one.starts_ms)]

    def row(self, booking: HeldBooking, now: Instant) -> results.Booking:
        is_open = booking.is_open(self._context.wall_ms(now))
        return {
            "booking": booking.id.hex(),
            "type": booking.type,
            "swarm": self._context.name_of_peer(booking.lender),
            "count": booking.count,
            "starts_ms": booking.starts_ms,
            "ends_ms": booking.ends_ms,
            "cost": booking.cost_milli / 1000,
            "state": "ended" if booking.ended else "open" if is_open else "booked",
            "reason": escaped(booking.ended) or (WITHHELD if self._forecast.is_withheld(booking) else None),
        }

    def add(self, booking: HeldBooking, now: Instant, out: Outbox) -> None:
        self._save(booking, out)
        self._plan(now)
        out.notify(AgentsMayBeFree())

    def _release(self, operation: ReleaseBooking, now: Instant, out: Outbox) -> Outcome:
        """Release a booking. An offline lender is notified when it reconnects."""
        found = [one for one in self._bookings.values() if one.id.hex().startswith(operation.booking)]
        if len(found) != 1:
            message = f"{'multiple bookings match' if found else 'no booking matches'} the ID {operation.booking}"
            return Failure(kind=FailureKind.USAGE, message=f"{message}: see `zenmesh leases`")
        booking = found[0]
        self._save(replace(booking, ends_ms=0), out)
        self._send(booking.lender, (booking.id,), now, out)
        return Success(result=self.row(replace(booking, ended=booking.ended or "it was released"), now))

    def disown(self, lender: PeerId, id_: bytes, now: Instant, out: Outbox) -> None:
        """Tell `lender` to release a booking, unless this node has accepted that booking."""
        if id_ not in self._bookings:
            self._send(lender, (id_,), now, out)

    # the lender's list

    def _on_bookings(self, peer: PeerId, message: Bookings, now: Instant, out: Outbox) -> None:
        states = {state.id: state for state in message.bookings}
        held = [one for one in self._bookings.values() if one.lender == peer and not one.ended]
        for booking in held:
            if (updated := self._as_reported(booking, states.get(booking.id), now)) != booking:
                self._save(updated, out)
        kept = {one.id for one in self._bookings.values() if one.lender == peer and not one.ended}
        if (others := tuple(id_ for id_ in states if id_ not in kept)) and self._is_queen():
            self._send(peer, others, now, out)
        if held:
            # The booking's window may have opened since the refusal.
            self._forecast.denied -= {(peer, one.type) for one in held}
            self._plan(now)
            out.notify(AgentsMayBeFree())

    def _as_reported(self, booking: HeldBooking, state: BookingState | None, now: Instant) -> HeldBooking:
        """Return a copy of the booking, updated from the lender's report of it (`state`).

        The lender can shift the booking's start time or end the booking early. It cannot change the agreed duration,
        agent count or cost.
        """
        if state is None or state.ended:
            return replace(booking, ended=UNKNOWN if state is None else state.ended)
        wall_ms = self._context.wall_ms(now)
        shift_ms = wall_ms + state.window.starts_in_ms - booking.starts_ms
        opens_early = state.window.starts_in_ms <= 0 < booking.starts_ms - wall_ms
        if abs(shift_ms) <= BOOKING_SLACK_MS and not opens_early:
            return booking
        return replace(
            booking, starts_ms=max(0, booking.starts_ms + shift_ms), ends_ms=max(0, booking.ends_ms + shift_ms)
        )

    def _is_queen(self) -> bool:
        """Return True if this node is responsible for its swarm's bookings.

        This is false on a backup node, whose copy of the bookings may be incomplete.
        """
        return self._context.queen or self._context.is_out()

    def _send(self, lender: PeerId, released: tuple[bytes, ...], now: Instant, out: Outbox) -> None:
        self._direct.send(lender, MessageType.BOOKING_RELEASE, BookingRelease(released), now, out)

    # time

    def _plan(self, now: Instant) -> None:
        wall_ms = self._context.wall_ms(now)
        starts = [one.starts_ms for one in self._bookings.values() if one.starts_ms > wall_ms]
        next_ms = min([*starts, *(one.ends_ms for one in self._bookings.values())], default=None)
        # After a clock change, the lender's list may show that an expired booking is still open.
        if next_ms is not None:
            wait_ms = next_ms - wall_ms if next_ms > wall_ms else BOOKING_SLACK_MS
            self._context.timers.set(self.name, now + wait_ms * MILLISECOND, self._look)

    def _look(self, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        for booking in list(self._bookings.values()):
            if booking.ends_ms <= wall_ms:
                self._save(replace(booking, ends_ms=0), out)
            elif booking.is_open(wall_ms) and not self._direct.reaches(booking.lender):
                # In a large federation, most members are not connected.
                self._context.dialer.visit([booking.lender], out)
        self._plan(now)
        out.notify(AgentsMayBeFree())

    def _save(self, booking: HeldBooking, out: Outbox) -> None:
        self._put(booking)
        out.persist(RecordKind.BOOKING, cbor.encode_struct(booking))
        out.notify(ForecastChanged())

    def _put(self, booking: HeldBooking) -> None:
        if booking.ends_ms:
            self._bookings[booking.id] = booking
        else:
            self._bookings.pop(booking.id, None)
