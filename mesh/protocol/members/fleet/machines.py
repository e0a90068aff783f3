"""Remembers which swarms are machines of this node's fleet: those that have proved its current secret.

The chain cannot tell, because a machine may have joined with a ticket, and the secret may have been replaced since.
A proof is remembered across restarts, so that work can wait for a machine that is offline.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec import Struct

from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import Departed, LinkClosed, TrustChanged
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.members.fleet.holder import Holder
from mesh.protocol.members.fleet.messages import FleetRequest
from mesh.protocol.members.fleet.notices import SecretChanged
from mesh.protocol.messages import Bytes16, Bytes32
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from wire.types import Channel, MessageType


class Machine(Struct, frozen=True, array_like=True):
    """The body of a FLEET_MACHINE record."""

    swarm: Bytes16
    secret: Bytes32  # the ID of the last secret that it proved


class FleetMachines(Service):
    """Maintains `Context.fleet_machines`. It must follow the service that gives the holder a new secret."""

    name = "fleet-machines"
    only_kind = RecordKind.FLEET_MACHINE
    is_journaled = False

    def __init__(self, context: Context, holder: Holder) -> None:
        self._context = context
        self._holder = holder
        self._proofs: dict[PeerId, bytes] = {}  # of the connected peers, which may have the next secret already
        self._proved: dict[SwarmId, bytes] = {}
        self._publish()

    def notices(self) -> Mapping[type, OnNotice]:
        return {
            SecretChanged: self._secret_changed,
            LinkClosed: self._forget_proof,
            Departed: self._forget_machine,
            TrustChanged: lambda notice, now, out: None,  # a node may have no application that handles it
        }

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        if kind is RecordKind.FLEET_MACHINE:
            machine = cbor.decode_as(body, Machine)
            self._proved[SwarmId(machine.swarm)] = machine.secret
            if self._holder.secret is not None and machine.secret == self._holder.secret.id:
                self._context.fleet_machines.add(SwarmId(machine.swarm))
        return kind is RecordKind.FLEET_MACHINE

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        return [(RecordKind.FLEET_MACHINE, cbor.encode_struct(Machine(*row))) for row in self._proved.items()]

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._check_proof(link.peer, out)
        context, secret = self._context, self._holder.secret
        if secret and context.links.runs_previous_release(link.peer) and not context.is_in_fleet(link.swarm):
            # A worker of that release sends its proof only in response to a request.
            request = FleetRequest(secret.proof(context.me.peer, link.peer), context.me.name, context.config.expect)
            out.send(link.peer, Channel.PRIORITY, MessageType.FLEET_REQUEST, request)

    def add_proof(self, peer: PeerId, proof: bytes, out: Outbox) -> None:
        self._proofs[peer] = proof
        self._check_proof(peer, out)

    def _forget_proof(self, closed: LinkClosed, now: Instant, out: Outbox) -> None:
        self._proofs.pop(closed.link.peer, None)

    def _forget_machine(self, departed: Departed, now: Instant, out: Outbox) -> None:
        """Forget even an expired worker, of which an autoscaled fleet has any number. It can prove itself again."""
        if self._proved.pop(departed.swarm, None) is not None:
            self._publish()
            self.save_snapshot(out)

    def _secret_changed(self, changed: SecretChanged, now: Instant, out: Outbox) -> None:
        self._publish()
        out.notify(TrustChanged())
        for link in self._context.links.members():
            self.linked(link, now, out)

    def _check_proof(self, peer: PeerId, out: Outbox) -> None:
        context, secret = self._context, self._holder.secret
        if secret is None or (swarm := context.swarm_of(peer)) is None or swarm in context.fleet_machines:
            return
        if secret.proves(self._proofs.get(peer, b""), peer, context.me.peer):
            self._proved[swarm] = secret.id
            context.fleet_machines.add(swarm)
            self.save_snapshot(out)
            out.notify(TrustChanged())

    def _publish(self) -> None:
        machines = self._context.fleet_machines  # changed in place, because the fleet's borrower shares it
        machines.clear()
        if self._holder.secret is not None:
            current = self._holder.secret.id
            machines.add(self._context.me.swarm)
            machines.update(swarm for swarm, secret in self._proved.items() if secret == current)
