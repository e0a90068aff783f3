"""A lender honours its bookings.

Each booking is durable before it is confirmed, and no agent is booked or lent twice. A lender is exempt if it is
Byzantine, or if its disk was lost or corrupted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.checkers.tasks.lending import honest
from chaos.simulator.host import Running
from chaos.simulator.world import World
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.negotiation.calendar import Booking
from lending.protocol.messages.task_messages import BookingAnswer
from mesh.protocol.effects import Effect, Persist, RecordKind, Send
from mesh.protocol.events import InEvent, MessageReceived
from wire import cbor
from wire.frame import code_of, unpack_message
from wire.time import SECOND
from wire.types import MessageType

_LATE_MS = 100  # grace period after a window starts, because a booking can be made in the same instant as a lease


class Booked(Checker):
    """Counts the booked agents of each lender, independently of the lender's own calendar."""

    name = "booked"
    judges = (Send,)
    words = frozenset({MessageType.BOOKING_ANSWER.value})

    def __init__(self) -> None:
        self._durable: set[bytes] = set()

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is not RecordKind.LENT_BOOKING:
            return
        new = cbor.decode_as(record.body, Booking)
        is_first = new.id not in self._durable
        self._durable.add(new.id)
        if is_first and honest(process.host) and new.ends_ms and not new.ended:
            lending = process.node.services.find(Lending)
            same = [one for one in _bookings(lending) if one.type == new.type]
            most = max((sum(one.count for one in same if one.is_open(at.starts_ms)) for at in same), default=0)
            if most > (total := len(lending._roster.of_type(new.type))):
                yield f"the lender has booked {most} {new.type} agents for the same time, but has only {total}"

    def releasing(self, world: World, process: Running, effect: Effect) -> Iterator[str]:
        assert isinstance(effect, Send), "this checker only receives Send effects"
        if honest(process.host):
            answer = cbor.decode_as(unpack_message(effect.message)[1], BookingAnswer)
            if answer.booked and answer.id not in self._durable:
                yield "the lender confirmed a booking before persisting it"

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        """Check that a lender still has enough free agents for its active bookings after it grants a lease.

        The check is skipped if the borrower holds one of those bookings, because that borrower is entitled to the
        booked agents.
        """
        if not (isinstance(event, MessageReceived) and code_of(event.message) == MessageType.LEASE_REQUEST):
            return
        context, lending = process.node.context, process.node.services.find(Lending)
        now, roster = process.host.clocks.monotonic(world.now), lending._roster
        just = [one for one in roster.leases.values() if one.ends == now + one.lease.duration_s * SECOND]
        for lent in just if honest(process.host) else ():
            type_, wall_ms = lent.agent.pool.type, context.wall_ms(now)
            open_ = [one for one in _bookings(lending) if one.type == type_ and one.is_open(wall_ms)]
            if any(one.swarm == lending.entitlement.swarm_of(lent.borrower) for one in open_):
                continue
            owed: Counter[bytes | None] = Counter()
            for one in open_:
                if one.is_open(wall_ms - _LATE_MS):
                    owed[one.swarm] += one.count
            agents = roster.of_type(type_)
            owed -= Counter(lending.entitlement.swarm_of(one.lent.borrower) for one in agents if one.lent)
            if sum(one.lent is None for one in agents) < owed.total():
                yield f"the lender lent the booked agent {lent.agent.name} to {context.name_of_peer(lent.borrower)}"


def _bookings(lending: Lending) -> list[Booking]:
    return [one for _, body in lending.bookings.records() if not (one := cbor.decode_as(body, Booking)).ended]
