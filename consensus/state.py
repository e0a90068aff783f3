"""The federation's state: membership, decisions and epoch. It is immutable, and each block yields the next state.

    state = State.founded(genesis)
    state = state.after(block, context)        # RemoteError, with a message for the user, if the block is invalid

A block is applied in three steps. First, proposals past their deadline expire. Then its transactions apply. Last, the
voters of the block's epoch tally every open proposal, and approved proposals take effect. A block that changes the
membership or transfers governance to the queens starts an epoch.

While the queens govern, one block may change only one voter, or at most a sixth of the voting weight. This ensures
that the quorums of consecutive epochs overlap. An approved action that would exceed the limit waits for the next
block. Moving a vote from one member to another counts as a single change, and so does replacing a voter's key.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cached_property

from consensus import succession, transactions
from consensus.blocks import Block, decode_tx
from consensus.genesis import Genesis
from consensus.governance.actions import (
    ActionContext,
    continues_next_block,
    excluded_voter,
    read_details,
    take_effect,
)
from consensus.governance.autopilot import ReplaceVoter
from consensus.governance.state import ELIGIBLE_BACKUPS, GovernanceState, OpenProposal, Outcome
from consensus.governance.tally import Status, Tally, count, judge
from consensus.membership import VOTING, Membership, MemberState
from consensus.validators import ValidatorSet
from consensus.view import View
from wire import keys
from wire.errors import Offence, ProtocolViolation, RemoteError, Stale
from wire.ids import Digest, SwarmId, tagged_hash

MOST_CHANGED = 6  # a block may change one voter, or voters with at most 1/6 of the weight


@dataclass(frozen=True)
class State:
    """The state after a block."""

    membership: Membership
    standing: GovernanceState
    epoch: int = 0

    @classmethod
    def founded(cls, genesis: Genesis) -> State:
        """Return the state at height 0, in which the creator is the only member and governs."""
        membership = Membership(setting=genesis.params.quorum_setting)
        standing = GovernanceState(params=genesis.params, protocol_version=genesis.version)
        for cert in genesis.members:
            weight = 1 if standing.bounds_invitations else None
            membership = membership.join(cert, MemberState.ACTIVE, None, None, weight)
        return cls(membership.weighed(), standing)

    @cached_property
    def hash(self) -> Digest:
        """The state hash, which is equal on all nodes at the same height.

        While the creator governs, the hash covers only the membership.
        """
        if not self.standing.governed:
            return self.membership.state_hash
        return tagged_hash("zenmesh/state", self.membership.state_hash, self.standing.hash)

    @cached_property
    def validators(self) -> ValidatorSet:
        return self.membership.validators(self.epoch)

    def after(self, block: Block, context: Context) -> State:
        """Apply `block`, and return the resulting state.

        Raises:
            RemoteError: a transaction is invalid, the block is empty or changes too many voters, or this release
                does not support the current rules version.
        """
        if beyond := self.standing.unsupported_rules_reason:
            raise ProtocolViolation(beyond)
        step = BlockApplication(self, block.height, block.time_ms, context)
        step.expire()
        for raw in block.txs:
            step.transact(raw)
        step.tally()
        if not block.txs and not step.decided:
            raise ProtocolViolation("block is empty", Offence.CHAIN)
        return step.done()

    def overdue(self, time_ms: int) -> bool:
        """Whether a block at `time_ms` would close a proposal even without transactions."""
        return any(
            entry.proposal.body.deadline_ms <= time_ms or _tally_of(entry, self.validators)[1] is not Status.OPEN
            for entry in self.standing.open.values()
        )

    def next_expiry_ms(self) -> int | None:
        """Return the earliest deadline of an open proposal, in chain time."""
        return min((entry.proposal.body.deadline_ms for entry in self.standing.open.values()), default=None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Context:
    """The inputs for validating a block, other than the previous state."""

    genesis: Genesis
    block_hash_at: Callable[[int], bytes | None]
    verify: keys.Verify

    @property
    def federation(self) -> bytes:
        return self.genesis.federation_id


class TooManyVoterChanges(ProtocolViolation):
    """A transaction would change too many voters for this block. A later block can include it."""


class BlockApplication:
    """The mutable state while one block is applied."""

    def __init__(self, before: State, height: int, time_ms: int, context: Context) -> None:
        self.before = before
        self.membership, self.standing = before.membership, before.standing
        self.height, self.time_ms, self.context = height, time_ms, context
        self.decided = 0

    def transact(self, raw: bytes) -> None:
        """Apply one transaction. If it is invalid, raise RemoteError and change nothing."""
        view = View(
            genesis=self.context.genesis,
            membership=self.membership,
            standing=self.standing,
            voters=self.before.validators,
            height=self.height - 1,
            time_ms=self.time_ms,
            block_hash_at=self.context.block_hash_at,
            verify=self.context.verify,
        )
        membership, standing = transactions.apply(view, decode_tx(raw))
        self._check_quorum_remains(membership)
        if not self._fits_one_block(membership):
            raise TooManyVoterChanges("block changes too many voters", Offence.CHAIN)
        self.membership, self.standing = membership, standing

    def expire(self) -> None:
        """Expire the proposals whose deadline has passed.

        This runs before the block's transactions, so ballots in this block do not count for those proposals.
        """
        for entry in self.standing.in_order():
            if entry.proposal.body.deadline_ms <= self.time_ms:
                self._close(entry, Status.EXPIRED, _tally_of(entry, self.before.validators)[0])

    def tally(self) -> None:
        """Close each proposal that has enough ballots to be approved or rejected, and apply the approved actions."""
        for entry in self.standing.in_order():
            tally, status = _tally_of(entry, self.before.validators)
            if status is Status.APPROVED:
                self._effect(entry, tally)
            elif status is Status.REJECTED:
                self._close(entry, status, tally)

    def done(self) -> State:
        membership = self.membership.weighed() if self.membership is not self.before.membership else self.membership
        if membership is not self.before.membership and self.standing.protocol_version >= ELIGIBLE_BACKUPS:
            membership = succession.without_stale_eligibility(self.before.membership, membership)
        began = membership is not self.before.membership or self.standing.governed != self.before.standing.governed
        return State(membership, self.standing, self.before.epoch + began)

    def _effect(self, entry: OpenProposal, tally: Tally) -> None:
        body = entry.proposal.body
        details = read_details(body.subject, body.action, body.details)
        context = ActionContext(
            membership=self.membership,
            standing=self.standing,
            proposal=entry.proposal.id,
            time_ms=self.time_ms,
            federation=self.context.federation,
            creator=self.context.genesis.creator,
            verify=self.context.verify,
        )
        void = ""
        try:
            membership, standing = take_effect(context, body.action, details)
            self._check_quorum_remains(membership)
            moves_one = isinstance(details, ReplaceVoter) and _voters(self.membership) == _voters(
                self.before.membership
            )
            if not moves_one and not self._fits_one_block(membership):
                return  # it stays open, and the next block tallies it again
            self.membership, self.standing = membership, standing
            if continues_next_block(replace(context, membership=membership), details):
                self.decided += 1
                return
        except RemoteError as error:
            void = error.detail
        self._close(entry, Status.APPROVED, tally, void)

    def _close(self, entry: OpenProposal, status: Status, tally: Tally, void: str = "") -> None:
        outcome = Outcome(
            proposal=entry.proposal,
            status=status,
            tally=tally,
            height=self.height,
            time_ms=self.time_ms,
            void=void,
        )
        self.standing = self.standing.closed(outcome)
        self.decided += 1

    def _check_quorum_remains(self, membership: Membership) -> None:
        """Check that the remaining voters can form a quorum.

        Without a quorum, the federation could never decide anything again, not even to undo the change.
        """
        if membership is self.membership or not self.before.standing.governed:
            return
        voters = membership.weighed().validators(self.before.epoch)
        if not voters.validators:
            raise ProtocolViolation("no voter would be left, so nothing could be decided any more")
        if not voters.is_quorum(voter.swarm for voter in voters.validators):
            raise Stale(  # no offence: a node that is one block ahead or behind may find it valid
                "the remaining voters would have no quorum: first reinstate or expel suspended and expired members"
            )

    def _fits_one_block(self, membership: Membership) -> bool:
        """Whether the changes to the voter set are small enough for one block. Weight changes count as well."""
        if membership is self.membership or not self.before.standing.governed:
            return True
        old, new = _voters(self.before.membership), _voters(membership)
        changed = [swarm for swarm in {**old, **new} if old.get(swarm) != new.get(swarm)]
        if len(changed) <= 1:
            return True
        weights = {v.swarm: v.weight for v in self.before.validators.validators}
        moved = sum(weights.get(swarm, 1) for swarm in changed)
        return MOST_CHANGED * moved <= self.before.validators.total


def _voters(membership: Membership) -> dict[SwarmId, tuple[bytes, int]]:
    voting = (m for m in membership.members() if m.state in VOTING)
    return {m.swarm: (m.queen_key, m.certified_weight) for m in voting}


def _tally_of(entry: OpenProposal, voters: ValidatorSet) -> tuple[Tally, Status]:
    body = entry.proposal.body
    tally = count(entry.ballots, voters, excluded_voter(body))
    return tally, judge(tally, body.subject, voters)
