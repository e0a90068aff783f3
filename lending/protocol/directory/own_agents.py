"""Publishes information about this node's agents to the other members.

the public pools ───────────────► its catalog in the replicated state, when the configuration changes
the number of agents, the load ─► its announced capabilities
who holds or has booked agents ─► a report, on request, to a member that the pool is lent to
"""

from __future__ import annotations

from lending.protocol.directory.catalog import ListedPool, is_public, listing, own_entry
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.roster import Agent
from lending.protocol.lender.state import LenderState
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import AgentsChanged
from mesh.protocol.core.service import Service
from mesh.protocol.messages import (
    MAX_REPORTED_AGENTS,
    MAX_REPORTED_BOOKINGS,
    ReportedAgent,
    ReportedAgents,
    ReportedBooking,
)
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant


class OwnAgents(Service):
    """Republishes this node's agents when the lender's roster or the federation's policies change."""

    def __init__(self, context: Context, lender: LenderState) -> None:
        self._context = context
        self._lender = lender
        self._roster = lender.roster
        self._policies = context.chain.standing.policies
        self._pools: dict[str, Pool] | None = None  # as last published; a new configuration is a new dictionary
        self._busy = 0  # as last published

    def end_step(self, now: Instant, out: Outbox) -> None:
        roster = self._roster
        if roster.pools is self._pools and len(roster.runs) == self._busy:
            return
        if roster.pools is not self._pools:
            out.notify(own_entry(roster.pools.values()))
        self._pools, self._busy = roster.pools, len(roster.runs)
        private = frozenset(pool.type for pool in roster.pools.values() if not is_public(pool))
        out.notify(AgentsChanged(tuple(roster.pools), private, roster.count_present(), self._busy))

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Send new offers if the federation's policies have changed, since they determine the allowed agent types."""
        if (policies := self._context.chain.standing.policies) != self._policies:
            self._policies = policies
            self._lender.offers.publish(now, out)

    def pools(self) -> tuple[ListedPool, ...]:
        """Return all of this node's pools, sorted by type."""
        return listing([pool for _, pool in sorted(self._roster.pools.items())])

    def shown_to(self, peer: PeerId) -> ReportedAgents:
        """Return the agents and bookings that `peer` may see: those of public pools and of pools lent to `peer`.

        If there are more than MAX_REPORTED_AGENTS agents, leased agents are listed first.
        """
        may_use = self._lender.entitlement.may_use
        types = {pool.type for pool in self._roster.pools.values() if is_public(pool) or may_use(peer, pool)}
        agents = [agent for agent in self._roster.present() if agent.pool.type in types]
        if len(agents) > MAX_REPORTED_AGENTS:
            agents = sorted(agents, key=lambda agent: agent.lent is None)[:MAX_REPORTED_AGENTS]
        return ReportedAgents(tuple(map(self._reported, agents)), self._bookings(types))

    def _bookings(self, types: set[str]) -> tuple[ReportedBooking, ...]:
        """Return the earliest bookings for these agent types that have not ended."""
        live = [one for one in self._lender.calendar.bookings.values() if one.type in types and not one.ended]
        return tuple(
            ReportedBooking(one.type, self._context.name_of(one.swarm), one.count, one.starts_ms, one.ends_ms)
            for one in sorted(live, key=lambda one: one.starts_ms)[:MAX_REPORTED_BOOKINGS]
        )

    def _reported(self, agent: Agent) -> ReportedAgent:
        holder, ends_ms = "", 0
        if agent.lent is not None:
            holder = self._context.name_of_peer(agent.lent.borrower)
            # Rounded, so that clock jitter does not look like a change.
            ends_ms = round(self._context.wall_ms(agent.lent.promised), -3)
        elif (booking := self._lender.calendar.booking_of(agent)) is not None:
            holder, ends_ms = self._context.name_of(booking.swarm), booking.ends_ms
        return ReportedAgent(agent.name, agent.pool.type, agent.state, holder, ends_ms)
