"""The output of `status` and `peers`: the node's state as JSON values, in the published schema."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, cast

from consensus.membership import Member
from mesh.protocol.commands import GetMembers, GetPeers, GetStatus, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.failover.health import HealthBook, HealthOf
from mesh.protocol.messages import Capabilities
from mesh.protocol.node.member_report import membership, quorum
from mesh.protocol.peers.relaying import carrier_of
from wire.ids import PeerId
from wire.time import SECOND, Instant
from zenmesh import results
from zenmesh.common.coded_rows import warning_fields

P2P = "/p2p/"

TypesOf = Callable[[Member], Sequence[str]]  # the types of a member's pools that this swarm may see


class Status(Service):
    """Answers `status`, `peers` and `members`. Each of `services` adds its own fields and warnings."""

    def __init__(
        self,
        context: Context,
        announcing: Announcing,
        health: HealthBook,
        services: Sequence[Service],
        types: TypesOf,
    ) -> None:
        self._context = context
        self._announcing = announcing
        self.health = health
        self._services = services
        self._types = types

    def commands(self) -> Mapping[type, OnCommand]:
        context = self._context
        return {
            GetStatus: reply_immediately(lambda command, now, out: Success(result=self._whole(now))),
            GetPeers: reply_immediately(
                lambda command, now, out: Success(result=results.Peers(peers=peers(context, now)))
            ),
            GetMembers: reply_immediately(
                lambda command, now, out: Success(result=membership(context, self.health.of, now))
            ),
        }

    def work(self) -> dict[str, int]:
        """Collect the task, agent and token counts that the node's services report."""
        return {name: count for service in self._services for name, count in service.workload().items()}

    def warnings_of_services(self, now: Instant) -> list[str]:
        return [warning for service in self._services for warning in service.warnings(now)]

    def _whole(self, now: Instant) -> dict[str, object]:
        context, chain, me = self._context, self._context.chain, self._context.me
        shown: dict[str, Any] = {
            "swarm": me.name,
            "swarm_id": me.swarm.hex(),
            "project": me.project,
            "peer_id": me.peer,
            "addresses": [f"{address}{P2P}{me.peer}" for address in context.addresses],
            "federation_id": context.federation.hex(),
            "federation_name": chain.genesis.name,
            "members": members(context, self._announcing, self.health.of, now, self._types),
            "peers": peers(context, now),
            "epoch": chain.epoch,
            "height": chain.height,
            "quorum": quorum(context, now),
            "uptime_s": (now - context.started) // SECOND,
            "counters": dict(sorted(context.counters.items())),
            **warning_fields(self.warnings_of_services(now)),
            "work": self.work(),
        }
        for service in self._services:
            for name, value in service.status(now).items():
                shown[name] = shown[name] | value if name in shown else value
        return shown


def members(
    context: Context, announcing: Announcing, health: HealthOf, now: Instant, types: TypesOf
) -> list[results.MemberStatus]:
    """Return one row per federation member, including this swarm."""
    rows: list[results.MemberStatus] = []
    for member in context.chain.members():
        mine = member.swarm == context.me.swarm
        link = context.links.of_swarm(member.swarm)
        capabilities = announcing.capabilities_of(member.swarm)
        head = context.replica.head(context.author_of(member.swarm))
        rows.append(
            {
                "swarm": member.name,
                "swarm_id": member.swarm.hex(),
                "project": member.project,
                "state": cast(results.PresentState, member.state.name),
                "health": health(member, now),
                "weight": member.weight,
                "term": member.term,
                "peer_id": member.peer,
                "connected": mine or link is not None,
                "seq": head.seq if head else 0,
                "height": context.chain.height if mine else link.height if link else None,
                "capabilities": None if capabilities is None else _capabilities(capabilities, types(member)),
            }
        )
    return rows


def _capabilities(capabilities: Capabilities, lent: Sequence[str]) -> results.Capabilities:
    """Format a member's announced capabilities for `status`.

    `lent` lists the agent types that the member lends to this swarm. They are included even if they were not
    announced.
    """
    announced = capabilities.worker_types
    return {
        "worker_types": list(announced) if set(lent) <= set(announced) else sorted({*announced, *lent}),
        "max_workers": capabilities.max_workers,
        "current_load": capabilities.current_load_permille / 1000,
        "memory_available": capabilities.memory_available,
    }


def peers(context: Context, now: Instant) -> list[results.Peer]:
    """Return a row for each live link, followed by a row for each unconnected peer with its last dial error."""
    rows: list[results.Peer] = []
    for link in context.links.all():
        carrier = carrier_of(link.address)
        rows.append(
            {
                "peer_id": link.peer,
                "swarm": context.name_of(link.swarm) if link.swarm else None,
                "state": "established" if link.established else "connected",
                "address": link.address,
                "inbound": link.inbound,
                "carried_by": None if carrier is None else context.name_of_peer(carrier),
                "rtt_ms": None if link.rtt is None else round(link.rtt / 1000, 3),
                "clock_offset_ms": link.clock_offset_ms,
                "since_s": (now - link.since) // SECOND,
                "score": round(context.scores.score(link.peer, now), 1),
                "error": None,
            }
        )
    return rows + [_unlinked(context, peer, now) for peer in context.dialer.unlinked()]


def _unlinked(context: Context, peer: PeerId, now: Instant) -> results.Peer:
    contact = context.dialer.contacts()[peer]
    swarm = context.swarm_of(peer)
    return {
        "peer_id": peer,
        "swarm": context.name_of(swarm) if swarm else None,
        "state": "dialing" if contact.dialing else "waiting" if contact.addresses else "no-address",
        "address": contact.addresses[0] if contact.addresses else None,
        "inbound": False,
        "carried_by": None,
        "rtt_ms": None,
        "clock_offset_ms": None,
        "since_s": None,
        "score": round(context.scores.score(peer, now), 1),
        "error": contact.last_error or None,
    }
