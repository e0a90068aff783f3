"""The `booking/request` operation: collects offers from all lenders and books the best.

    ask each lender ──all have answered──► ask the best again, binding ──booked, or taken meanwhile──► the next best

An offer reserves nothing, so lenders whose offers were not chosen need no notification. Offers that start early
enough are ranked by most agents, then longest window, lowest cost and earliest start.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease_requests import REQUEST_ENDS
from lending.protocol.borrower.leases.negotiation.forecast import HeldBooking
from lending.protocol.borrower.leases.negotiation.wording import offer_text
from lending.protocol.borrower.leases.offers import NAMED_AT_MOST, ReceivedOffers, Requirements, milli
from lending.protocol.commands.task_commands import BookAgents
from lending.protocol.common.task_events import escaped
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import (
    BOOKING_AHEAD_MS,
    BOOKING_SLACK_MS,
    BookingAnswer,
    BookingRequest,
    Window,
)
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Heard
from mesh.protocol.core.service import Inbound, OnCommand, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import Instant, seconds
from wire.types import MessageType
from zenmesh import results

LATE_MS = 60_000  # a start time less than this far in the past means "now", because users type whole minutes
LAST_TRY = seconds(30)  # no further lender is asked this long after the command


class Quote(NamedTuple):
    """A lender's booking offer, with the start time converted to this node's clock."""

    lender: PeerId
    starts_ms: int
    window: Window


@dataclass(slots=True, eq=False)
class _Order:
    """A `booking/request` operation that is in progress."""

    request_id: int
    operation: BookAgents
    earliest_ms: int
    latest_ms: int
    began: Instant
    quotes: dict[PeerId, Quote] = field(default_factory=dict)
    refusals: dict[PeerId, str] = field(default_factory=dict)
    tried: set[PeerId] = field(default_factory=set)
    booked: list[HeldBooking] = field(default_factory=list)

    @property
    def missing(self) -> int:
        return self.operation.count - sum(one.count for one in self.booked)

    def is_in_time(self, quote: Quote) -> bool:
        return quote.starts_ms <= self.latest_ms + BOOKING_SLACK_MS


class _Asked(NamedTuple):
    order: _Order
    lender: PeerId
    request: BookingRequest
    sent_ms: int


class BookingOrders(Service):
    """Negotiates with the lenders, and passes the resulting bookings to `HeldBookings`."""

    def __init__(self, context: Context, direct: Direct, offers: ReceivedOffers, borrowing: Borrowing) -> None:
        self._context = context
        self._direct = direct
        self._offers = offers
        self._borrowing = borrowing
        self._held = borrowing.bookings
        self._asked: dict[bytes, _Asked] = {}  # by request ID

    def commands(self) -> Mapping[type, OnCommand]:
        return {BookAgents: self._book}

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.BOOKING_ANSWER: Heard(BookingAnswer, self._on_answer)}
        parties = {Sender.ASKED: lambda peer, body: body.id in self._asked and self._asked[body.id].lender == peer}
        return self._direct.table(
            guarded(self._context, heard, parties, {MessageType.BOOKING_ANSWER: self._too_late})
        )

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        for id_ in [id_ for id_, asked in self._asked.items() if asked.lender == link.peer]:
            self._give_up(id_, "the connection was lost", now, out)

    def _book(self, request_id: int, operation: BookAgents, now: Instant, out: Outbox) -> None:
        wall_ms = self._context.wall_ms(now)
        at_ms = wall_ms if operation.at_ms is None else operation.at_ms
        latest_ms = at_ms + operation.within_s * 1000
        refusal = _out_of_range(at_ms - wall_ms, latest_ms - wall_ms)
        if refusal := refusal or self._borrowing.refusal(operation.type, operation.swarm, now):
            out.reply(request_id, refusal)
            return
        self._borrowing.release_spare(now, out)
        order = _Order(request_id, operation, max(at_ms, wall_ms), max(latest_ms, wall_ms), now)
        for lender, _ in self._offers.matching(_wanted(operation)):
            self._ask(order, lender, None, now, out)
        self._advance_order(order, now, out)

    def _ask(self, order: _Order, lender: PeerId, quote: Quote | None, now: Instant, out: Outbox) -> None:
        """Ask a lender for a booking offer.

        If `quote` is given, ask instead for a binding booking that starts no later and costs no more than the quote.
        """
        wanted, wall_ms = order.operation, self._context.wall_ms(now)
        earliest_ms, latest_ms = order.earliest_ms, order.latest_ms if quote is None else quote.starts_ms
        request = BookingRequest(
            id=self._context.rng.bytes(16),
            type=wanted.type,
            count=order.missing,
            duration_s=wanted.duration_s,
            earliest_ms=max(0, min(earliest_ms - wall_ms, BOOKING_AHEAD_MS)),
            latest_ms=max(0, min(latest_ms - wall_ms, BOOKING_AHEAD_MS)),
            budget_milli=milli(wanted.budget) if quote is None else quote.window.cost_milli,
            binding=quote is not None,
            context=b"" if quote is None else wanted.context.encode(),  # only the chosen lender needs it
        )
        self._asked[request.id] = _Asked(order, lender, request, wall_ms)
        self._direct.send(lender, MessageType.BOOKING_REQUEST, request, now, out)
        silent = partial(self._give_up, request.id, "the request timed out")
        self._context.timers.set(("booking", request.id), now + REQUEST_ENDS, silent)

    def _give_up(self, id_: bytes, why: str, now: Instant, out: Outbox) -> None:
        self._on_answer(self._asked[id_].lender, BookingAnswer(id_, None, reason=why), now, out)

    def _too_late(self, peer: PeerId, answer: BookingAnswer, now: Instant, out: Outbox) -> None:
        if answer.booked:
            self._held.disown(peer, answer.id, now, out)

    def _on_answer(self, peer: PeerId, answer: BookingAnswer, now: Instant, out: Outbox) -> None:
        self._context.timers.cancel(("booking", answer.id))
        order, _, request, sent_ms = self._asked.pop(answer.id)
        window = answer.window
        if window is None or not request.allows(window) or (answer.booked and not request.accepts(window)):
            order.quotes.pop(peer, None)
            order.refusals[peer] = escaped(answer.reason) or "its offer does not match the request"
            self._too_late(peer, answer, now, out)
        else:
            quote = order.quotes[peer] = Quote(peer, sent_ms + max(0, window.starts_in_ms), window)
            if answer.booked and request.binding:
                order.booked.append(_booking(request, quote))
                self._held.add(order.booked[-1], now, out)
        self._advance_order(order, now, out)

    def _advance_order(self, order: _Order, now: Instant, out: Outbox) -> None:
        if any(asked.order is order for asked in self._asked.values()):
            return
        quotes = sorted(order.quotes.values(), key=partial(self._rank, order))
        best = next((one for one in quotes if order.is_in_time(one) and one.lender not in order.tried), None)
        if best is not None and order.missing > 0 and order.operation.book and now < order.began + LAST_TRY:
            order.tried.add(best.lender)
            self._ask(order, best.lender, best, now, out)
        else:
            out.reply(order.request_id, self._outcome(order, quotes, now))

    def _rank(self, order: _Order, quote: Quote) -> tuple[int, ...]:
        """Return a sort key. Times are rounded to minutes so that network latency does not affect the order."""
        window, late = quote.window, not order.is_in_time(quote)
        minutes, wait = round(window.duration_ms / 60_000), round((quote.starts_ms - order.earliest_ms) / 60_000)
        is_foreign = quote.lender != self._context.me.peer
        return late, wait * late, -window.count, -minutes, window.cost_milli, wait, is_foreign, quote.starts_ms

    def _outcome(self, order: _Order, quotes: list[Quote], now: Instant) -> Outcome:
        name, wall_ms = self._context.name_of_peer, self._context.wall_ms(now)
        if order.booked or (quotes and not order.operation.book):
            result: results.Negotiation = {
                "bookings": [self._held.row(one, now) for one in order.booked],
                "offers": [self._row(order, quote) for quote in quotes],
                "refusals": [{"swarm": name(peer), "reason": why} for peer, why in order.refusals.items()],
            }
            return Success(result=result)
        said = [f"{name(one.lender)} offers {offer_text(one.window, one.starts_ms - wall_ms)}" for one in quotes]
        said += [f"{name(peer)}: {why}" for peer, why in order.refusals.items()]
        why = "; ".join(said[:NAMED_AT_MOST]) or self._borrowing.why_waiting(_wanted(order.operation))
        if quotes:
            why += ". To accept a later start, increase --within"
        late_ms = min((one.starts_ms - order.latest_ms for one in quotes), default=None)
        return Failure(
            kind=FailureKind.REJECTED,
            message=f"no agent of type {order.operation.type} can be booked for that time: {why}",
            # With a fixed start time, retrying later does not help.
            retry_after_s=None if late_ms is None or order.operation.at_ms is not None else max(1.0, late_ms / 1000),
        )

    def _row(self, order: _Order, quote: Quote) -> results.WindowOffer:
        return {
            "type": order.operation.type,
            "swarm": self._context.name_of_peer(quote.lender),
            "count": quote.window.count,
            "starts_ms": quote.starts_ms,
            "ends_ms": quote.starts_ms + quote.window.duration_ms,
            "cost": quote.window.cost_milli / 1000,
            "in_time": order.is_in_time(quote),
        }


def _wanted(operation: BookAgents) -> Requirements:
    return Requirements("", operation.type, milli(operation.budget), operation.swarm)


def _booking(request: BookingRequest, quote: Quote) -> HeldBooking:
    return HeldBooking(
        id=request.id,
        lender=quote.lender,
        type=request.type,
        count=quote.window.count,
        starts_ms=quote.starts_ms,
        ends_ms=quote.starts_ms + quote.window.duration_ms,
        cost_milli=quote.window.cost_milli,
    )


def _out_of_range(earliest_ms: int, latest_ms: int) -> Failure | None:
    if latest_ms < -LATE_MS:
        return Failure(
            kind=FailureKind.USAGE,
            message="the start time is in the past according to this node's clock: specify a later time",
        )
    if earliest_ms > BOOKING_AHEAD_MS:
        message = f"a booking must start within {BOOKING_AHEAD_MS // 86_400_000} days: specify an earlier time"
        return Failure(kind=FailureKind.USAGE, message=message)
    return None
