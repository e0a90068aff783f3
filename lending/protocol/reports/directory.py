"""Builds the directory of all swarms' agents that `federation/agents` returns.

Each row comes from one swarm's own catalog, offers, announcement and report, so a dishonest member can falsify only
its own row.
"""

from __future__ import annotations

from collections.abc import Sequence

from consensus.membership import Member
from lending.protocol.common.task_events import escaped
from lending.protocol.directory.catalog import ListedPool, listed
from lending.protocol.directory.known_pools import KnownPools
from lending.protocol.directory.own_agents import OwnAgents
from mesh.protocol.core.context import Context
from mesh.protocol.discovery.announcing import Announcing
from mesh.protocol.discovery.capabilities import known_load
from mesh.protocol.messages import ReportedAgent, ReportedAgents, ReportedBooking
from zenmesh import results


class Directory:
    """Describes the pools, agents and capabilities of members as JSON values."""

    def __init__(self, context: Context, announcing: Announcing, own: OwnAgents, known: KnownPools) -> None:
        self._context = context
        self._announcing = announcing
        self._own = own
        self._known = known

    def types(self, member: Member) -> list[str]:
        """Return the types of a member's pools that this swarm may see."""
        return [pool.type for pool in self._pools(member)]

    def row(
        self, member: Member, answer: results.ReportAnswer, report: ReportedAgents | None
    ) -> results.MemberAgents:
        """Build one member's row in the directory.

        `report` is the member's report on its agents, or None if it is unavailable. `answer` is the outcome of the
        request for that report.
        """
        link = self._context.links.of_swarm(member.swarm)
        linked = link is not None or member.peer == self._context.me.peer
        capabilities = self._announcing.capabilities_of(member.swarm) if linked else None
        load = None if capabilities is None else known_load(capabilities)
        ahead_ms = 0 if link is None else link.clock_offset_ms or 0
        return {
            "swarm": member.name,
            "swarm_id": member.swarm.hex(),
            "connected": linked,
            "answer": answer,
            "load": None if load is None else load / 1000,
            "memory_available": None if capabilities is None else capabilities.memory_available or None,
            "pools": [self._pool(member, pool) for pool in self._pools(member)],
            "agents": None if report is None else [_agent(agent, ahead_ms) for agent in report.agents],
            "bookings": None if report is None else [_booking(one, ahead_ms) for one in report.bookings],
        }

    def _pools(self, member: Member) -> Sequence[ListedPool]:
        me = self._context.me
        if member.swarm != me.swarm:
            return self._known.of(member)
        pools = {pool.type: pool for pool in self._own.pools()}  # a replaced queen receives no offers, even its own
        if member.peer != me.peer:
            pools |= {pool.type: pool for pool in self._known.of(member)}
        elif member.backups:
            pools |= {type_: listed(offer) for type_, offer in self._known.offers_of(member).items()}
        return [pools[type_] for type_ in sorted(pools)]

    def _pool(self, member: Member, pool: ListedPool) -> results.KnownPool:
        context, offer = self._context, self._known.offers_of(member).get(pool.type)
        allowed = context.chain.standing.policy_of(context.me.swarm).allowed_types
        return {
            "type": pool.type,
            "total": pool.total,
            "free": None if offer is None else offer.free,
            "failing": 0 if offer is None else offer.failing,
            "allowed": member.peer == context.me.peer or allowed is None or pool.type in allowed,
            "cost": pool.cost_milli / 1000,
            "coding_agent": pool.coding_agent or None,
            "works_on": pool.works_on,
            "about": escaped(pool.about) or None,
        }


def _agent(agent: ReportedAgent, ahead_ms: int) -> results.KnownAgent:
    """Describe an agent. The lease end time is converted from the lender's clock to this node's clock.

    `ahead_ms` is how far the lender's clock is ahead of this node's.
    """
    return {
        "agent": agent.name,
        "type": agent.type,
        "state": agent.state,
        "for": agent.holder or None,
        "ends_ms": max(0, agent.ends_ms - ahead_ms) if agent.holder else None,
    }


def _booking(booking: ReportedBooking, ahead_ms: int) -> results.KnownBooking:
    return {
        "type": booking.type,
        "for": booking.holder,
        "count": booking.count,
        "starts_ms": max(0, booking.starts_ms - ahead_ms),
        "ends_ms": max(0, booking.ends_ms - ahead_ms),
    }
