"""Decides which agents a swarm may borrow from this node, for how long, and with which priority.

A pool serves this node's swarm and fleet, unless its configuration lists other borrowers. The federation's policy
limits the number of agents per swarm, and the queens can vote to allocate more. Waiting borrowers are ordered by the
priority that the queens have assigned to them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from consensus.governance.actions import AllocateAgents, read_directive
from consensus.governance.state import Policy
from lending.protocol.commands.priorities import lease_priority
from lending.protocol.commands.task_commands import PRIORITIES
from lending.protocol.effects.agent_io import Pool
from lending.protocol.lender.blocks import Blocks
from lending.protocol.lender.roster import LentLease, Roster
from lending.protocol.messages.fixed_texts import pool_names
from lending.protocol.messages.task_messages import LeaseRequest
from mesh.protocol.config import DEFAULT_DURATION_S
from mesh.protocol.core.agent_limit import max_agents_of
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_NAME, FLEET_PEER, FLEET_SWARM
from mesh.protocol.core.names import ambiguity, near_miss, swarm_named, unique_name
from wire.ids import PeerId, SwarmId
from wire.time import Instant
from zenmesh.codes import Code, Coded
from zenmesh.common.checker import CHECKER


class Allocation(NamedTuple):
    """The unused part of an agent allocation. Allocations are approved by a vote of the queens."""

    agents: int
    left_s: int


def hosting_advice(pool: Pool, outsiders: Sequence[str]) -> str:
    """Explain that a pool must say whether it is hosted, before it can be lent to `outsiders`."""
    who = "every member" if "*" in outsiders else ", ".join(outsiders)
    how = "set hosted = true or false in the pools file" if pool.declared else "use --hosted or --no-hosted"
    return (
        f"to lend it to {who}, say whether it is hosted: {how}, or in Python, hosted=True or hosted=False. Unless it"
        " is hosted, the borrower reads its steps, errors and logs, and answers its questions"
    )


class Entitlement:
    """Authorizes borrowers' requests."""

    def __init__(self, context: Context, roster: Roster) -> None:
        self._context = context
        self._roster = roster
        self.blocks = Blocks(context, roster)

    def may_borrow(self, peer: PeerId, pool: Pool) -> bool:
        """Return True if `peer` may lease the pool's agents. Only this node may lease those of a hosted pool."""
        return self.may_use(peer, pool) and (peer == self._context.me.peer or not self._roster.is_hosted(pool))

    def may_use(self, peer: PeerId, pool: Pool) -> bool:
        """Return True if the pool is lent to the swarm of `peer`, or is hosted for it."""
        if peer == self._context.me.peer:
            return True
        swarm = self._context.swarm_behind(peer)
        if swarm is None or self._context.is_out() or pool.type == CHECKER:
            return False
        if peer == FLEET_PEER and (pool.works_on or not self._roster.fleet_namespace):
            return False
        types = self._context.chain.standing.policy_of(swarm).allowed_types
        if types is not None and pool.type not in types:
            return False
        return self.is_lent_to(swarm, pool)

    def is_lent_to(self, swarm: SwarmId, pool: Pool) -> bool:
        """Return True if this node's configuration lets `swarm` use the pool."""
        return self._is_borrower(swarm, pool) and not self._awaits_hosting(swarm, pool)

    def is_undecided(self, swarm: SwarmId, pool: Pool) -> bool:
        """Return True if `swarm` may not use the pool only because the pool omits its borrowers or its hosting."""
        is_refused = not (self.is_lent_to(swarm, pool) or self.is_blocked(swarm) or pool.type == CHECKER)
        return is_refused and (pool.has_default_borrowers or self._is_borrower(swarm, pool))

    def _is_borrower(self, swarm: SwarmId, pool: Pool) -> bool:
        if self.is_blocked(swarm):
            return False
        # `@fleet` in the list also stands for the machines that can submit its tasks, and any list for the backups.
        is_for_fleet = pool.has_default_borrowers or FLEET_NAME in pool.lend_to
        is_included = (
            ("*" in pool.lend_to and not pool.runs_code)
            or (is_for_fleet and self._context.is_in_fleet(swarm))
            or (bool(pool.lend_to) and swarm == self._context.me.swarm)
        )
        return (is_included and not self.blocks.why_distrusted(swarm)) or self.is_named(swarm, pool.lend_to)

    def _awaits_hosting(self, swarm: SwarmId, pool: Pool) -> bool:
        """Return True if the pool must say whether it is hosted before `swarm` may use it."""
        return self._roster.lacks_hosting(pool) and not (
            self._context.is_in_fleet(swarm) or "*" in pool.exempt or self.is_named(swarm, pool.exempt)
        )

    def is_blocked(self, swarm: SwarmId | None) -> bool:
        return self.blocks.is_blocked(swarm)

    def would_expose(self, peer: PeerId, type_: str) -> bool:
        """Return True if running work for `peer` on a local agent of this type would expose the owner's files.

        This is the case if the pool is not confined to the closed sandbox and is not lent to `peer`.
        """
        pool = self._roster.pools.get(type_)
        return pool is not None and not pool.confined and not self.may_borrow(peer, pool)

    def may_keep(self, lent: LentLease) -> bool:
        """Return True if the borrower may still start new tasks on this lease.

        Return False if the agent is booked for another swarm, or if the configuration no longer allows the lease.
        """
        if lent.agent.booked is not None and lent.agent.booked[1] != self.swarm_of(lent.borrower):
            return False
        return not lent.agent.retired and self.may_borrow(lent.borrower, lent.agent.pool)

    def caller_of(self, peer: PeerId, request: LeaseRequest) -> PeerId | None:
        """Return the node of the swarm for which this node is requesting its own agent, if there is one."""
        if peer != self._context.me.peer or not request.caller:
            return None
        member = self._context.chain.state.membership.everyone.get(SwarmId(request.caller))
        return FLEET_PEER if request.caller == FLEET_SWARM else None if member is None else member.peer

    def swarm_of(self, peer: PeerId) -> SwarmId | None:
        """Return a borrower's swarm. This node can borrow from itself even when it is not a member."""
        return self._context.me.swarm if peer == self._context.me.peer else self._context.swarm_behind(peer)

    def is_named(self, swarm: SwarmId, names: Sequence[str]) -> bool:
        """Return True if `names` contains the swarm's ID, or a name that only this swarm has ever had."""
        return any(swarm_named(self._context.chain, name) == swarm for name in names)

    def warnings(self) -> Iterator[str]:
        """Yield warnings about who can access this node's pools.

        A warning is issued for each name in `lend_to` or `move_to` that matches no member, for borrowers that wait
        for a pool to say whether it is hosted, and for each swarm that cannot use a public pool because it joined
        through a blocked swarm.
        """
        chain, known = self._context.chain, ("*", FLEET_NAME, self._context.me.name)
        borrowers = [*self._context.others(), *([FLEET_SWARM] if self._roster.fleet_namespace else [])]
        for pool in self._roster.pools.values():
            for name in dict.fromkeys((*pool.lend_to, *(pool.move_to or ()))):
                if name not in known and chain.member(swarm_named(chain, name)) is None:
                    whom = f"{name}, but {self._why_nobody(name, pool)}"
                    yield Coded(Code.POOL_NAMES_NOBODY, pool_names(pool.type) + whom)
            waiting = (swarm for swarm in borrowers if self._awaits_hosting(swarm, pool))
            if names := [unique_name(chain, swarm) for swarm in waiting if self._is_borrower(swarm, pool)]:
                advice = hosting_advice(pool, names)
                yield Coded(Code.HOSTING_UNDECLARED, f"{pool.type} refuses some of its borrowers; {advice}")
            if "*" not in pool.lend_to:
                continue
            for swarm in borrowers:
                if (why := self.blocks.why_distrusted(swarm)) and not (
                    self.is_blocked(swarm) or self.is_named(swarm, pool.lend_to)
                ):
                    remedy = f"zenmesh lend {pool.type} --add {self._context.name_of(swarm)}"
                    yield Coded(
                        Code.GUEST_DISTRUSTED,
                        f"{why}, so it cannot borrow {pool.type}. If you trust it, run `{remedy}`",
                    )

    def _why_nobody(self, name: str, pool: Pool) -> str:
        chain = self._context.chain
        if (member := chain.member_by_name(name)) is not None and ambiguity(chain, name):
            return (
                f"another swarm previously had that name: if you trust the current {name}, replace the name in"
                f" config.toml with its ID {member.swarm.hex()}"
            )
        if swarm_named(chain, name) in chain.state.membership.everyone or ambiguity(chain, name):
            remedy = f": run `zenmesh lend {pool.type} --remove {name}`" if name in pool.lend_to else ""
            return f"that swarm is no longer a member{remedy}"
        others = [one for one in map(self._context.name_of, self._context.others()) if one not in pool.lend_to]
        return f"no swarm named {name} has joined the federation yet{near_miss(name, others)}"

    def cost_milli(self, peer: PeerId, pool: Pool) -> int:
        """Return the hourly cost of an agent for `peer`."""
        return 0 if peer == self._context.me.peer else pool.cost_milli

    def priority(self, peer: PeerId) -> int:
        """Return the priority that the queens decided for a swarm."""
        swarm = self._context.swarm_behind(peer)
        names = ("", "") if swarm is None else (unique_name(self._context.chain, swarm), swarm.hex())
        priorities = self._context.chain.standing.priorities
        found = [priorities[key] for name in names if (key := ("swarm", name)) in priorities]
        return PRIORITIES.index(found[0] if found else "normal")

    def lease_priority(self, lent: LentLease) -> int:
        """Return the priority that the queens decided for a lease, falling back to its swarm's."""
        named = lease_priority(self._context.chain, lent.lease.id)
        return self.priority(lent.borrower) if named is None else PRIORITIES.index(named)

    def refusal(self, peer: PeerId, type_: str, budget_milli: int | None) -> str:
        """Return why `peer` may not lease an agent of this type within its budget, or an empty string if it may.

        Whether an agent is currently free is not considered.
        """
        pool, name = self._roster.pools.get(type_), self._context.name_of_peer(peer)
        if pool is not None and self.may_use(peer, pool) and not self.may_borrow(peer, pool):
            return f"the {type_} agent of {self._context.me.name} is hosted, so it cannot be leased: submit a task"
        if pool is None or not self.may_borrow(peer, pool):
            return f"{self._context.me.name} does not lend agents of type {type_} to {name}"
        if budget_milli is not None and self.cost_milli(peer, pool) > budget_milli:
            return f"an agent of type {type_} costs {pool.cost_milli / 1000:g} an hour on this lender"
        return ""

    def room(self, peer: PeerId, *, booked: bool = False) -> int:
        """Return how many more agents `peer` may lease. A shared process counts as one agent.

        By default, agents that are set aside for the peer's bookings count against its limit as if they were leased.
        Pass `booked=True` when granting leases on those agents, so that they are not counted twice.
        """
        swarm = self._context.swarm_behind(peer)
        if swarm is None or peer == self._context.me.peer:
            return self.most(peer)
        leases, shared = self._roster.unshared_leases.values(), self._roster.shared
        in_use = [lent.agent for lent in leases if self._context.swarm_behind(lent.payer) == swarm]
        aside = () if booked else (one for one in self._roster.booked if one.booked and one.booked[1] == swarm)
        return self._most_agents(swarm) - len(
            {*in_use, *shared.held_by(swarm), *(shared.process_of(one) or one for one in aside)}
        )

    def most(self, peer: PeerId) -> int:
        """Return the maximum number of agents that `peer` may lease concurrently."""
        if peer == self._context.me.peer:
            return len(self._roster.agents)
        swarm = self._context.swarm_behind(peer)
        return 0 if swarm is None else self._most_agents(swarm)

    def _most_agents(self, swarm: SwarmId) -> int:
        return max_agents_of(self._context, swarm)

    def why_no_room(self, peer: PeerId) -> str:
        """Tell a borrower that it has reached its limit on agents, and how to raise the limit.

        A new policy replaces the old one entirely, so no command is suggested if it would drop other restrictions.
        """
        reached = f"you have reached the per-member limit on agents borrowed from this swarm ({self.most(peer)})"
        swarm = self._context.swarm_behind(peer)
        if swarm is None or replace(self._context.chain.standing.policy_of(swarm), max_agents=None) != Policy():
            return f"{reached}. To raise it, propose the current policy again with a higher max_agents (set_policy)"
        details = f'{{"swarm": "{unique_name(self._context.chain, swarm)}", "max_agents": N}}'
        command = f"zenmesh propose FEDERATION_POLICY --action set_policy --details '{details}'"
        return f"{reached}. To raise it, a voter can run `{command}`"

    def longest_s(self, peer: PeerId, wanted_s: int) -> int:
        """Return the lease duration to grant `peer`: `wanted_s`, capped at the maximum that the policy allows."""
        swarm = self._context.swarm_behind(peer)
        if swarm is None or peer == self._context.me.peer:
            return wanted_s
        decided_ms = self._context.chain.standing.policy_of(swarm).max_duration_ms
        return min(wanted_s, DEFAULT_DURATION_S if decided_ms is None else max(1, decided_ms // 1000))

    def decided(self, peer: PeerId, request: LeaseRequest, now: Instant) -> Allocation | None:
        """Return the unused part of the queens' allocation to `peer`. None if the pool is not lent to `peer`."""
        directive = self._context.chain.standing.directives.get(request.decision or b"")
        if directive is None or self.refusal(peer, request.type, None):
            return None
        in_use = sum(lent.decision == request.decision for lent in self._roster.leases.values())
        details = read_directive(directive)
        if not isinstance(details, AllocateAgents) or details.agent_type != request.type:
            return None
        parties = self._context.me.swarm.hex(), (self._context.swarm_behind(peer) or b"").hex()
        left_ms = directive.time_ms + details.duration_ms - self._context.chain_ms(now)
        if (details.lender, details.borrower) != parties or left_ms < 1000 or in_use >= details.count:
            return None
        agents = details.count - in_use
        if details.count <= self._most_agents(SwarmId(bytes.fromhex(details.borrower))):
            # Allocations within the policy's limit are approved automatically, so several of them must not add up to
            # more than that limit.
            agents = min(agents, self.room(peer))
        return Allocation(agents, left_ms // 1000) if agents > 0 else None
