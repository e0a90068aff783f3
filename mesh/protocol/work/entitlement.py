"""What a swarm may borrow here, for how long, and who comes first.

The pools in the configuration say to whom they are lent at all, the policy of the federation how much one swarm may
have, and a decision of the queens gives agents beyond that. Among those who wait, the decided priority counts.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from consensus.governance.actions import AllocateAgents, read_directive
from mesh.protocol.agent_io import Pool
from mesh.protocol.core.context import Context
from mesh.protocol.work.commands import PRIORITIES
from mesh.protocol.work.messages import LeaseRequest
from wire.ids import PeerId
from wire.time import Instant

DEFAULT_AGENTS = 5  # that one member may have at once, unless `set_policy` decided otherwise
DEFAULT_DURATION_S = 2 * 3600


class Allocation(NamedTuple):
    """What is left of a decision on agents."""

    agents: int
    left_s: int


class Entitlement:
    """Judges the requests of borrowers; it keeps nothing."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def may_borrow(self, peer: PeerId, pool: Pool) -> bool:
        """Whether the pool is lent to the swarm of `peer` at all."""
        if peer == self._context.me.peer:
            return True
        swarm = self._context.swarm_of(peer)
        if swarm is None:
            return False
        types = self._context.chain.standing.policy_of(swarm).allowed_types
        if types is not None and pool.type not in types:
            return False
        name = self._context.name_of(swarm)
        return name in pool.lend_to or ("*" in pool.lend_to and not pool.runs_code)

    def priority(self, peer: PeerId) -> int:
        """How urgent the queens decided that all is which a swarm does."""
        swarm = self._context.swarm_of(peer)
        names = ("", "") if swarm is None else (self._context.name_of(swarm), swarm.hex())
        priorities = self._context.chain.standing.priorities
        found = [priorities[key] for name in names if (key := ("swarm", name)) in priorities]
        return PRIORITIES.index(found[0] if found else "normal")

    def refusal(self, peer: PeerId, request: LeaseRequest, room: int) -> str:
        """Why `peer` cannot have such agents now or later; empty when only their number may be in the way."""
        pools = [pool for pool in self._context.config.agents if pool.type == request.type]
        lent = [pool for pool in pools if self.may_borrow(peer, pool)]
        if not lent:
            return f"{self._context.me.name} lends no agents of type {request.type} to you"
        own = peer == self._context.me.peer
        if request.budget_milli is not None and not own and all(p.cost_milli > request.budget_milli for p in lent):
            cheapest = min(pool.cost_milli for pool in lent) / 1000
            return f"an agent of type {request.type} costs {cheapest:g} an hour here"
        return "" if room > 0 else "you have as many agents of this swarm as one member may have at once"

    def room(self, peer: PeerId, borrowers: Iterable[PeerId]) -> int:
        """How many agents more `peer` may have; `borrowers` has an entry for each agent that is lent."""
        swarm = self._context.swarm_of(peer)
        assert swarm is not None, "only members are heard"
        most = self._context.chain.standing.policy_of(swarm).max_agents
        lent = sum(self._context.swarm_of(borrower) == swarm for borrower in borrowers)
        return (DEFAULT_AGENTS if most is None else most) - lent

    def longest_s(self, peer: PeerId, request: LeaseRequest) -> int:
        """For how long `peer` may have an agent."""
        swarm = self._context.swarm_of(peer)
        if swarm is None or peer == self._context.me.peer:
            return request.duration_s
        decided_ms = self._context.chain.standing.policy_of(swarm).max_duration_ms
        return min(request.duration_s, DEFAULT_DURATION_S if decided_ms is None else max(1, decided_ms // 1000))

    def decided(self, peer: PeerId, request: LeaseRequest, lent: int, now: Instant) -> Allocation | None:
        """What the queens have given to `peer`, less the `lent` agents that it has of that: beyond any limit but that
        the pool is lent to it at all."""
        directive = self._context.chain.standing.directives.get(request.decision or b"")
        if directive is None or not any(
            p.type == request.type and self.may_borrow(peer, p) for p in self._context.config.agents
        ):
            return None
        details = read_directive(directive)
        if not isinstance(details, AllocateAgents) or details.agent_type != request.type:
            return None
        parties = self._context.me.swarm.hex(), (self._context.swarm_of(peer) or b"").hex()
        left_ms = directive.time_ms + details.duration_ms - self._context.chain_ms(now)
        if (details.lender, details.borrower) != parties or left_ms < 1000 or lent >= details.count:
            return None
        return Allocation(details.count - lent, left_ms // 1000)
