"""Injected bugs that only surface on realistic networks, with firewalls, slow links and changing addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from crdt.ops import Author
from crdt.owner_log import Limits
from crdt.sync.shares import Shares
from crdt.sync.staging import Staging
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.dialer import Contact, Dialer
from mesh.protocol.peers.relaying import carrier_of, relayed_address
from mesh.protocol.replication.anti_entropy import AntiEntropy
from wire.errors import ProtocolViolation
from wire.ids import PeerId, SwarmId
from wire.types import Channel, MessageType


def _send_direct_only(
    driver: ReplicaDriver, swarms: Iterable[SwarmId], channel: Channel, kind: MessageType, body: bytes, out: Outbox
) -> None:
    """Injected bug: send a consensus message only to directly connected peers, and skip relayed connections."""
    links = ((swarm, driver._context.links.of_swarm(swarm)) for swarm in swarms)
    near = [swarm for swarm, link in links if link is not None and carrier_of(link.address) is None]
    ReplicaDriver._send(driver, near, channel, kind, body, out)


class DirectVotesOnly(Rules):
    """Injected bug: consensus messages are not sent over relayed connections."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(ReplicaDriver)._send, _send_direct_only)


class KeepsDeadLink(Rules):
    """Injected bug: a new connection does not replace a stale one, so messages are sent to the dead connection."""

    replacing = False


class ProbesBehindData(Rules):
    """Injected bug: on a slow link, liveness probes wait behind earlier data instead of being prioritized."""

    overtaking = False


def _add_to_one_area(
    staging: Staging, author: Author, entries: Mapping[bytes, bytes], limits: Limits, stream: object = None
) -> None:
    """Injected bug: collect the log entries received from different sync sessions in a single staging area."""
    if stream is not None and min(entries, default=b"\xff") <= (staging.last_path(author) or b""):
        raise ProtocolViolation("streamed entries are not in ascending order")
    Staging.add(staging, author, entries, limits, stream)


def _unshared(shares: Shares, author: Author, session: object = None) -> bool:
    """Injected bug: let a sync session fetch a log even if another session is already fetching that log."""
    return True


class OneStagingArea(Rules):
    """Injected bug: when several peers send entries for the same log, the node mixes them in one staging area."""

    def booted(self, process: Running) -> None:
        plant(process.node.services.find(AntiEntropy)._staging.add, _add_to_one_area)
        plant(process.node.services.find(AntiEntropy)._shares.free, _unshared)


def _last_carrier_only(dialer: Dialer, peer: PeerId, contact: Contact) -> tuple[str, ...]:
    """Always dial through the most recently used relaying member, even if that member is gone."""
    return (relayed_address(contact.carrier),) if contact.carrier else Dialer._relay_routes(dialer, peer, contact)


class CarrierNeverReplaced(Rules):
    """Injected bug: a relayed connection never switches to another relaying member."""

    def booted(self, process: Running) -> None:
        plant(process.node.context.dialer._relay_routes, _last_carrier_only)
