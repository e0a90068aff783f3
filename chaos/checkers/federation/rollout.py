"""Checks that a rollout safely replaces every voter.

The rollout must not lose the quorum, a healthy voter, a decision or a replicated write.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from chaos.checkers.base import Checker
from chaos.simulator.fleet_world import EXPIRE_AFTER, REPLACE_AFTER, member_node
from chaos.simulator.host import Host, Running
from chaos.simulator.reference_chain import Ledger, may_decide
from chaos.simulator.rollout_world import RolloutWorld
from chaos.simulator.world import SECOND, World
from consensus.blocks import BallotTx, decode_tx
from consensus.governance.actions import read_details
from consensus.governance.autopilot import EXPIRE_WORKERS, REPLACE_VOTER, ExpireWorkers, ReplaceVoter
from consensus.governance.proposals import Choice, Proposal, peek_ballot
from consensus.membership import Membership
from mesh.protocol.commands import Success
from mesh.protocol.effects import Persist, RecordKind
from mesh.protocol.lifecycle import Lifecycle
from wire.ids import SwarmId

_RECONNECT = 20 * SECOND  # two nodes may need this long to reconnect after an outage
_POSTDATED_MS = 600_000  # autopilot's deadlines are 30 s ahead


class SafeRollout(Checker):
    """Checks the decisions of a fleet's autopilot against the outages that actually occurred in the simulation."""

    name = "safe-rollout"

    def __init__(self) -> None:
        self._ledger: Ledger | None = None

    def grew(self, world: World, process: Running) -> Iterator[str]:
        chain = process.node.context.chain
        ledger = self._ledger = self._ledger or Ledger(chain, world.verify)
        before = ledger.height
        ledger.follow(chain)
        if ledger.fault or ledger.hash(chain.height) not in (None, chain.head_hash):
            yield ledger.fault or f"two different blocks were decided at height {chain.height}"
        for height in range(before + 1, ledger.height + 1):
            yield from _bad_change(ledger.state(height - 1).membership, ledger.state(height).membership, world)

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        """Check that an honest voter approves the removal of a member only after a real, long outage."""
        assert isinstance(world, RolloutWorld), "this checker requires a rollout"
        cast = decode_tx(record.body) if record.kind is RecordKind.BALLOT else None
        if not isinstance(cast, BallotTx) or process.host.byzantine:
            return
        ballot, context = peek_ballot(cast.ballot), process.node.context
        entry = context.chain.standing.open.get(ballot.proposal)
        if entry is None or ballot.choice is not Choice.APPROVE:
            return
        body = entry.proposal.body
        match read_details(body.subject, body.action, body.details):
            case ReplaceVoter(old=str(old)):
                targets, needed = [old], REPLACE_AFTER
            case ExpireWorkers(swarms=swarms):
                targets, needed = list(swarms), EXPIRE_AFTER
            case _:
                return
        exempt = world.destroyed | {host.home.swarm for host in world.hosts.values() if host.byzantine}
        for swarm in map(SwarmId, map(bytes.fromhex, targets)):
            pair = context.me.swarm, swarm
            is_recent = world.now <= world.last_outage.get(pair, 0) + _RECONNECT
            if swarm not in exempt and not (is_recent and world.outages[pair] >= needed // 2):
                yield f"the voter approved {body.action} for {context.name_of(swarm)}, which was healthy"

    def ended(self, world: World, core: Sequence[Host]) -> Iterator[str]:
        assert isinstance(world, RolloutWorld), "this checker requires a rollout"
        yield from unfinished_rollout(world)
        for host in world.in_service():
            node = member_node(host)
            if node is not None and self._ledger is not None and node.context.chain.height < self._ledger.height:
                yield f"{host.name} has lost the decisions after height {node.context.chain.height}"


def _bad_change(before: Membership, after: Membership, world: World) -> Iterator[str]:
    old, new = ({m.swarm for m in one.members() if m.certified_weight} for one in (before, after))
    if len(old - new) > 1 or len(new - old) > 1:
        yield "one block changed several voters"
    if not len(old) <= len(new) <= world.scenario.expect:
        yield f"the number of voters changed from {len(old)} to {len(new)}, with --expect {world.scenario.expect}"
    if len(old) == world.scenario.expect and after.rule().name != before.rule().name:
        yield f"the quorum rule changed to {after.rule().name}"


def _is_postdated(proposal: Proposal, now_ms: int) -> bool:
    """Return True if autopilot made a proposal while its clock was far ahead. It cannot expire within the run."""
    body = proposal.body
    return body.action in (EXPIRE_WORKERS, REPLACE_VOTER) and body.deadline_ms > now_ms + _POSTDATED_MS


def unfinished_rollout(world: RolloutWorld) -> Iterator[str]:
    """Yield a message for each reason why the fleet has not reached its final state."""
    hosts = world.in_service()
    nodes = {host.name: node for host in hosts if (node := member_node(host)) is not None}
    chains, living = [node.context.chain for node in nodes.values()], {host.home.swarm for host in hosts}
    longest = max(chains, key=lambda chain: chain.height, default=None)
    if longest is not None and not may_decide(living, longest.state.membership):
        yield "the rollout left too few voters to form a quorum"
    if world.progress or longest is None:
        yield f"the rollout is stuck: {world.progress}"
        return
    for host in hosts:
        if host.name not in nodes or nodes[host.name].lifecycle is not Lifecycle.OPERATIONAL:
            yield f"{host.name} is not operational"
        elif longest.member(host.home.swarm) is None:
            yield f"{host.name} is running, but is not a member"
    yield from (
        f"{one.name} was destroyed, but is still a member" for one in longest.members() if one.swarm not in living
    )
    if len(longest.validators()) != world.scenario.expect:
        yield f"expected {world.scenario.expect} voters (--expect), got {len(longest.validators())}"
    now_ms = max(node.context.chain_ms(world.hosts[name].clocks.monotonic(world.now)) for name, node in nodes.items())
    is_open = not all(_is_postdated(one.proposal, now_ms) for one in longest.standing.open.values())
    if len({chain.head_hash for chain in chains}) > 1 or is_open:
        yield "the members have different chains, or a proposal is still open"
    stored = [key for key, host, request in world.writes if isinstance(host.replies.get(request), Success)]
    for name, node in nodes.items():
        if lost := [key for key in stored if node.context.replica.shared.value(key) is None]:
            yield f"{name} lacks the replicated write {lost[0]}"
