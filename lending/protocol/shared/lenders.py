"""The lender's side of shared tasks: presents the fleet's changing leader as one borrower, `FLEET_PEER`.

To the lender's other services, a failover looks like a borrower that disconnects and reconnects. Its runs continue in
the meantime, and everything that it has not acknowledged is sent again.

A lender exchanges messages only with the leader that its chain names, and only in that leader's term.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct

from lending.protocol.lender.lending import Lending
from lending.protocol.messages.permits import ENDORSEMENT_BYTES
from lending.protocol.shared.bundles import Bundling
from lending.protocol.shared.messages import FROM_FLEET, FleetEnvelope, FleetHosting, unwrap, wrap
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import Bytes16
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.shared_log.interface import LeaderChanged
from mesh.protocol.shared_log.service import SharedLog
from wire import cbor
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class Namespace(Struct, frozen=True, array_like=True):
    """The body of a FLEET_NAMESPACE record. It is kept when the node moves to another federation."""

    namespace: Bytes16
    federation: bytes  # where it was last announced


class ViaLeader(Bundling):
    """A node's `Direct`, which also delivers messages for the fleet to its leader, `Context.fleet_host`."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self.term = 0  # of `Context.fleet_host`, or of the last one
        self.from_fleet: dict[int, Heard] = {}

    def table(self, heard: Mapping[MessageType, Heard]) -> dict[MessageType, Inbound]:
        self.from_fleet |= {int(kind): row for kind, row in heard.items() if kind in FROM_FLEET}
        return super().table(heard)

    def send(self, peer: PeerId, kind: MessageType, body: Struct, now: Instant, out: Outbox) -> bool:
        if peer != FLEET_PEER:
            return super().send(peer, kind, body, now, out)
        if (host := self._context.fleet_host) is None or (envelope := wrap(self.term, peer, kind, body, out)) is None:
            return False
        return super().send(host, MessageType.TO_FLEET, envelope, now, out)

    def reaches(self, peer: PeerId) -> bool:
        node = self._context.fleet_host if peer == FLEET_PEER else peer
        return node is not None and super().reaches(node)


class FleetLending(Service):
    """Connects the lender's services to the fleet's current leader."""

    name = "fleet-lending"

    def __init__(
        self, context: Context, direct: ViaLeader, log: SharedLog, lending: Lending, lender: Sequence[Service]
    ) -> None:
        self._context = context
        self._direct = direct
        self._log = log
        self._lending = lending
        self._lender = lender  # the services that react when a borrower connects or disconnects
        self._known: Namespace | None = None

    @property
    def namespace(self) -> bytes:
        """The namespace that a leader last announced, in this federation or an earlier one. Empty if none has."""
        return b"" if self._known is None else self._known.namespace

    def messages(self) -> Mapping[MessageType, Inbound]:
        return self._direct.table(
            {
                MessageType.FLEET_HOST: Heard(FleetHosting, self._on_hosting),
                MessageType.FROM_FLEET: Heard(FleetEnvelope, self._on_envelope),
            }
        )

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {LeaderChanged: self._on_leader_changed}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.FLEET_NAMESPACE:
            self._known = cbor.decode_as(body, Namespace)
        return kind is RecordKind.FLEET_NAMESPACE

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [] if self._known is None else [(RecordKind.FLEET_NAMESPACE, cbor.encode_struct(self._known))]

    def begin(self, now: Instant, out: Outbox) -> None:
        if self._known is not None and self._known.federation == self._context.federation:
            self._lending.serve_fleet(self._known.namespace, now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self.unlinked(link, now, out)  # it may replace a connection whose loss went unnoticed

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.peer == self._context.fleet_host:
            self._disconnect(now, out)

    def _on_leader_changed(self, notice: LeaderChanged, now: Instant, out: Outbox) -> None:
        if not self._is_leader(self._context.fleet_host, self._direct.term):
            self._disconnect(now, out)

    def _is_leader(self, peer: PeerId | None, term: int) -> bool:
        leader = self._log.leader()
        return leader is not None and (leader.peer, leader.term) == (peer, term)

    def _on_hosting(self, peer: PeerId, hosting: FleetHosting, now: Instant, out: Outbox) -> None:
        if not self._is_leader(peer, hosting.term):
            return  # if this node's chain is behind, the leader repeats the message
        is_new_term = hosting.term != self._direct.term
        if is_new_term or not hosting.serving:
            self._disconnect(now, out)
        if not hosting.serving:
            return
        if (known := Namespace(hosting.namespace, self._context.federation)) != self._known:
            self._known = known
            out.persist(RecordKind.FLEET_NAMESPACE, cbor.encode_struct(known))
        if is_new_term:  # the new leader does not know them, so it would never release them
            self._lending.end_idle_leases(FLEET_PEER, now, out)
        starts = range(0, len(hosting.endorsed), ENDORSEMENT_BYTES)
        self._context.fleet_endorsements = frozenset(hosting.endorsed[at : at + ENDORSEMENT_BYTES] for at in starts)
        was_connected = self._context.fleet_host is not None
        self._context.fleet_host, self._direct.term = peer, hosting.term
        self._lending.serve_fleet(hosting.namespace, now, out)
        for service in () if was_connected else self._lender:
            service.linked(Link(FLEET_PEER, "", False, now), now, out)

    def _disconnect(self, now: Instant, out: Outbox) -> None:
        if self._context.fleet_host is not None:
            self._context.fleet_host = None
            for service in self._lender:
                service.unlinked(Link(FLEET_PEER, "", False, now), now, out)

    def _on_envelope(self, peer: PeerId, envelope: FleetEnvelope, now: Instant, out: Outbox) -> None:
        is_current = peer == self._context.fleet_host and self._is_leader(peer, envelope.term)
        if is_current and (message := unwrap(envelope, self._direct.from_fleet)) is not None:
            handle, body = message
            handle(FLEET_PEER, body, now, out)
        else:
            self._context.counters["work_messages_refused"] += 1
