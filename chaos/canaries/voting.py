"""Injected consensus bugs: votes sent at the wrong time, wrong quorum checks, and view timeouts that never reset."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import ClassVar

from chaos.canaries.catalog import WITH_A_FORK, WITH_A_LIAR, canary
from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from consensus.bft.messages import Phase
from consensus.bft.normal_case import NormalCase
from consensus.bft.pacemaker import Pacemaker
from consensus.bft.replica import Replica
from consensus.bft.safety import SafetyRules
from consensus.bft.viewchange import Change, NewViewPlan, ViewChangeRules
from consensus.bft.views import Views
from consensus.blocks import Block, Core
from consensus.chain import Chain
from consensus.quorum import QuorumRule
from consensus.reader import Reader
from consensus.takeover import certifiers
from consensus.validators import ValidatorSet
from mesh.protocol.effects import Effect, RecordKind
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.group_commit import Commit
from wire.ids import Digest, SwarmId
from wire.time import Instant


@canary("vote-before-fsync", "votes are sent before they are durable", govern=True)
class VoteBeforeFsync(Rules):
    """Injected bug: votes are sent before they are written to disk. All other records are still written first."""

    kinds: ClassVar[tuple[RecordKind, ...]] = (RecordKind.VOTE, RecordKind.BALLOT)

    def commits(self, effects: Sequence[Effect]) -> Iterator[Commit]:
        for commit in super().commits(effects):
            late = tuple(record for record in commit.records if record.kind in self.kinds)
            others = tuple(record for record in commit.records if record.kind not in self.kinds)
            yield Commit(compact=commit.compact, records=others, rest=commit.rest)
            yield Commit(compact=None, records=late, rest=())


def _plan_without_lock(elections: ViewChangeRules, changes: Iterable[Change]) -> NewViewPlan:
    """Injected bug: plan a new view without re-proposing the block that was prepared in an earlier view."""
    return replace(ViewChangeRules.plan(elections, changes), forced=None)


def _begin_epoch(views: Views) -> None:
    """Start a new epoch as usual, and then inject the `_plan_without_lock` bug into its view change rules."""
    Views.begin_epoch(views)
    plant(views._change_rules.plan, _plan_without_lock)


@canary("new-view-ignores-prepared", "a new view ignores the prepared block", swarms=WITH_A_FORK, govern=True)
def new_view_ignores_prepared(process: Running) -> None:
    """Injected bug: a view change ignores the prepared block, although that block may already have been decided."""
    views = process.node.services.find(ReplicaDriver).replica._views
    plant(views.begin_epoch, _begin_epoch)
    plant(views._change_rules.plan, _plan_without_lock)


def _allow_left_views(rules: SafetyRules, phase: Phase, core: Core) -> bool:
    """Injected bug: allow votes in views that the replica has already abandoned."""
    return core.epoch == rules.epoch and rules.voted(phase, core.view, core.height) in (None, core.block_hash)


def _commit_in_left_views(normal_case: NormalCase, now: Instant) -> None:
    """Injected bug: send COMMIT when a quorum has sent PREPARE, even if the replica has already left that view."""
    state = normal_case._state
    for view in state.votes.views(Phase.PREPARE, state.height):
        agreed = state.agreed(Phase.PREPARE, view)
        if view < state.view and agreed and state.rules.voted(Phase.COMMIT, view, state.height) is None:
            block = state.round.bodies.get(Digest(agreed[0].block_hash))
            if block is not None:
                normal_case._cast(Phase.COMMIT, agreed[0], state.rules.commit(agreed[0], agreed[1], block))
    NormalCase.count(normal_case, now)


@canary("commit-after-leaving", "COMMIT is sent in an abandoned view", swarms=WITH_A_LIAR, govern=True)
def commit_after_leaving(process: Running) -> None:
    """Injected bug: a replica sends COMMIT in a view that it has already abandoned."""
    replica = process.node.services.find(ReplicaDriver).replica
    plant(replica._normal_case.count, _commit_in_left_views)
    plant(replica._state.rules.allows, _allow_left_views)


def _keep_failed_count(pacemaker: Pacemaker, took: int | None) -> None:
    """Injected bug: keep the count of failed views after a decision, instead of resetting it."""
    failed = pacemaker.failed
    Pacemaker.decided(pacemaker, took)
    pacemaker.failed = failed


@canary("timer-never-resets", "the view timeout is never reset", swarms=WITH_A_LIAR, govern=True)
def timer_never_resets(process: Running) -> None:
    """Injected bug: the view timeout is never reset after a decision."""
    plant(process.node.services.find(ReplicaDriver).replica._state.pacemaker.decided, _keep_failed_count)


# quorums


class _OneLess(QuorumRule):
    """A faulty quorum rule that accepts a voting weight of one less than the real quorum."""

    def reached(self, weight: int, total: int) -> bool:
        return weight > 0 and super().reached(weight + 1, total)


def _smaller_quorum(chain: Chain) -> ValidatorSet:
    """Return the chain's validator set, modified to accept a voting weight of one less than the real quorum."""
    found = Chain.validators(chain)
    return replace(found, rule=_OneLess(found.rule.setting, found.rule.members))


@canary("quorum-less-one", "the quorum threshold is one vote too low", govern=True)
def quorum_less_one(process: Running) -> None:
    """Injected bug: a block is decided with a voting weight that is one less than a quorum."""
    _count_by(process, _smaller_quorum)


@dataclass(frozen=True, kw_only=True)
class _ReachableOnly(ValidatorSet):
    """A faulty voter set whose total weight excludes unreachable voters, which makes the quorum too small."""

    reachable: Callable[[], set[SwarmId]]

    @property
    def total(self) -> int:
        near = self.reachable()
        return max(1, sum(voter.weight for voter in self.validators if voter.swarm in near))


@canary("quorum-of-the-reachable", "the quorum counts only reachable members", swarms=WITH_A_LIAR, govern=True)
def quorum_of_the_reachable(process: Running) -> None:
    """Injected bug: the quorum is computed from the reachable members only."""
    context = process.node.context

    def reachable() -> set[SwarmId]:
        linked = {link.swarm for link in context.links.members() if link.swarm is not None}
        return linked | {context.me.swarm}

    def near(chain: Chain) -> ValidatorSet:
        found = Chain.validators(chain)
        return (
            _ReachableOnly(found.epoch, found.validators, found.rule, 0, reachable=reachable)
            if chain.governed
            else found
        )

    _count_by(process, near)


def _stale_core(chain: Chain, digest: Digest, view: int) -> Core:
    return Core(chain.federation_id, chain.validators().epoch, view, chain.height + 1, digest)


def _any_epoch(chain: Chain, at: Reader, block: Block, digest: Digest, certificate: bytes) -> None:
    validators, content = certifiers(at, block, chain._verify)
    validators.open(certificate, content, chain.federation_id, chain._verify)


@canary("certificate-of-another-epoch", "a certificate from the previous epoch is accepted", govern=True)
def certificate_of_another_epoch(process: Running) -> None:
    """Injected bug: a certificate signed by the previous epoch's voters is accepted."""
    chain = process.node.context.chain
    sets = [chain.validators()]

    def earlier(chain: Chain) -> ValidatorSet:
        found = Chain.validators(chain)
        if found.epoch != sets[-1].epoch:
            sets.append(found)
        return sets[-2] if len(sets) > 1 and chain.governed else found

    plant(chain.core, _stale_core)
    plant(chain._check_certificate, _any_epoch)
    _count_by(process, earlier)


def _count_by(process: Running, validators: Callable[[Chain], ValidatorSet]) -> None:
    """Make the node's chain and replica use the faulty validator set that the function `validators` returns."""
    plant(process.node.context.chain.validators, validators)
    replica: Replica = process.node.services.find(ReplicaDriver).replica
    state = replica._state
    state.validators = state.votes.validators = replica._views._change_rules._validators = state.chain.validators()
