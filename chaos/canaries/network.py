"""Injected bugs that only surface on realistic networks, with firewalls, slow links, new addresses and relays."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from chaos.canaries.catalog import WITH_A_FORK, WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Link, Propose, Start, Write
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from crdt.ops import Author
from crdt.owner_log import Limits
from crdt.sync.shares import Shares
from crdt.sync.staging import Staging
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.dialer import Contact, Dialer
from mesh.protocol.peers.relay_admission import Places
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


@canary(
    "votes-over-direct-links",
    "votes are not sent over relayed connections",
    swarms=WITH_A_FORK,
    govern=True,
    scattered=True,
)
def direct_votes_only(process: Running) -> None:
    """Injected bug: consensus messages are not sent over relayed connections."""
    plant(process.node.services.find(ReplicaDriver)._send, _send_direct_only)


@canary(
    "connection-to-a-dead-link", "a new connection does not replace a dead one", swarms=WITH_A_LIAR, scattered=True
)
class KeepsDeadLink(Rules):
    """Injected bug: a new connection does not replace a stale one, so messages are sent to the dead connection."""

    replacing = False


BUSY = (  # a write of s1 occupies the link to s3 for ten seconds
    Link(at_ms=20_000, sources=("s1",), targets=("s3",), for_ms=30_000, bytes_per_s=1_500),
    Write(at_ms=21_000, host="s1", key="large", size=16_000),
)


@canary("probes-behind-bulk-data", "probes are queued behind bulk data", plot=BUSY)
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


AWAY = (  # s3 starts late and fetches a long log from two peers, over slow links
    Crash(at_ms=0, host="s3"),
    *(Write(at_ms=1_000 + 300 * number, host="s1", key=f"large{number % 5}", size=16_000) for number in range(11)),
    Link(at_ms=5_000, sources=("s1", "s2"), targets=("s3",), for_ms=20_000, bytes_per_s=20_000),
    Start(at_ms=6_000, host="s3"),
)


@canary("one-staging-area", "entries from several peers share one staging area", plot=AWAY)
def one_staging_area(process: Running) -> None:
    """Injected bug: when several peers send entries for the same log, the node mixes them in one staging area."""
    plant(process.node.services.find(AntiEntropy)._staging.add, _add_to_one_area)
    plant(process.node.services.find(AntiEntropy)._shares.free, _unshared)


def _last_carrier_only(dialer: Dialer, peer: PeerId, contact: Contact) -> tuple[str, ...]:
    """Always dial through the most recently used relaying member, even if that member is gone."""
    return (relayed_address(contact.carrier),) if contact.carrier else Dialer._relay_routes(dialer, peer, contact)


@canary(
    "carrier-never-replaced",
    "a relayed connection never switches to another relaying member",
    swarms=WITH_A_FORK,
    scattered=True,
)
def carrier_never_replaced(process: Running) -> None:
    """Injected bug: a relayed connection never switches to another relaying member."""
    plant(process.node.context.dialer._relay_routes, _last_carrier_only)


def _nobody(places: Places, now_ms: int) -> list[PeerId]:
    """Injected bug: the relay disconnects no nodes when the membership changes."""
    return []


EXPELLED = (  # s4 is expelled early
    Propose(at_ms=5_000, host="s1", action="expel", other="s4", details={"reason": "planted"}),
)


@canary(
    "relay-place-outlives-membership",
    "a relay keeps serving a node whose swarm was expelled",
    swarms=WITH_A_LIAR,
    govern=True,
    plot=EXPELLED,
    relay=True,
)
class PlaceOutlivesMembership(Rules):
    """Injected bug: the relay checks membership only when a node sends a request, so former members keep access."""

    def relay_started(self, places: Places) -> None:
        plant(places._review, _nobody)


@canary(
    "relay-forgets-members",
    "a restarted relay accepts an outdated membership",
    swarms=WITH_A_LIAR,
    govern=True,
    plot=EXPELLED,
    relay=True,
)
class RelayForgetsMembers(Rules):
    """Injected bug: a restarted relay forgets who the members are.

    A former member can then gain access by presenting an outdated membership list.
    """

    def relay_started(self, places: Places) -> None:
        places.federations.clear()
