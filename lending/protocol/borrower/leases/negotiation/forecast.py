"""Uses bookings and recent refusals to estimate when a lender will have an agent for this node."""

from __future__ import annotations

from msgspec import Struct

from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements
from lending.protocol.messages.task_messages import BOOKING_SLACK_MS, LeaseRefusal
from mesh.protocol.core.context import Context
from mesh.protocol.messages import Bytes16, Natural
from wire.ids import PeerId
from wire.time import Instant


class HeldBooking(Struct, frozen=True, array_like=True, kw_only=True):
    """The body of a BOOKING record. Times use this node's clock. An `ends_ms` of 0 deletes the booking."""

    id: Bytes16
    lender: PeerId
    type: str
    count: Natural
    starts_ms: Natural
    ends_ms: Natural
    cost_milli: Natural
    ended: str = ""  # why it has ended early

    def is_open(self, wall_ms: int) -> bool:
        return not self.ended and self.starts_ms <= wall_ms < self.ends_ms


class Forecast:
    """Estimates when agents will become available, by this node's wall clock.

    `HeldBookings` keeps the `bookings` attribute up to date.
    """

    def __init__(self, context: Context, offers: ReceivedOffers) -> None:
        self._context = context
        self._offers = offers
        self._free_ms: dict[PeerId, dict[str, int]] = {}  # by lender and type
        # A task listing may need estimates for thousands of tasks.
        self._memo: tuple[Instant, dict[Requirements, int | None]] = 0, {}
        self.bookings: dict[bytes, HeldBooking] = {}
        # The lenders and types for which a booked agent was just refused.
        self.denied: set[tuple[PeerId, str]] = set()

    def free_ms(self, peer: PeerId, refusal: LeaseRefusal, now: Instant) -> int | None:
        """Return when the lender expects to have a free agent, or None if its refusal includes no estimate."""
        if refusal.window is not None:
            return self._context.wall_ms(now) + max(0, refusal.window.starts_in_ms)
        return self._by_own_clock(peer, refusal.resumes_ms) if refusal.resumes_ms else None

    def refused(self, peer: PeerId, type_: str, refusal: LeaseRefusal, now: Instant) -> bool:
        """Update the estimate from the time stated in a lender's refusal. Return True if the estimate changed."""
        times = self._free_ms.setdefault(peer, {})
        before, free_ms = times.get(type_, 0), self.free_ms(peer, refusal, now) or 0
        if free_ms < self._context.wall_ms(now) + BOOKING_SLACK_MS:  # an agent is starting or cleaning up
            free_ms = 0
        if is_news := abs(free_ms - before) > BOOKING_SLACK_MS:
            times[type_], self._memo = free_ms, (0, {})
        return is_news

    def granted(self, peer: PeerId, type_: str) -> None:
        self._free_ms.get(peer, {}).pop(type_, None)

    def unlinked(self, peer: PeerId) -> None:
        self._free_ms.pop(peer, None)

    def expected_ms(self, want: Requirements, now: Instant) -> int | None:
        """Return the time by which a matching agent is expected to be free, or None if unknown."""
        if self._memo[0] != now:
            self._memo = now, {}
        if want not in (memo := self._memo[1]):
            memo[want] = min((at for at in self._times(want) if at > self._context.wall_ms(now)), default=None)
        return memo[want]

    def is_withheld(self, booking: HeldBooking) -> bool:
        """Return True if the booking's lender is draining, and so currently offers no agents of this type."""
        offer = self._offers.of(booking.lender, booking.type)
        return offer is not None and not offer.total

    def _times(self, want: Requirements) -> list[int]:
        lenders = {peer: offer for peer, offer in self._offers.matching(want) if offer.total}
        times = [self._free_ms.get(peer, {}).get(want.type, 0) for peer, offer in lenders.items() if not offer.paused]
        times += [self._by_own_clock(peer, one.resumes_ms) for peer, one in lenders.items() if one.resumes_ms]
        booked = (one for one in self.bookings.values() if one.type == want.type and not one.ended)
        return [*times, *(one.starts_ms for one in booked if one.lender in lenders)] if want.lease is None else []

    def _by_own_clock(self, peer: PeerId, wall_ms: int) -> int:
        link = self._context.links.get(peer)
        offset_ms = (link and link.clock_offset_ms) or 0
        return wall_ms - offset_ms if abs(offset_ms) > BOOKING_SLACK_MS else wall_ms
