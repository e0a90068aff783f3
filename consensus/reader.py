"""Queries that depend only on a chain's state: its members, its voters and their keys."""

from __future__ import annotations

from consensus.genesis import Genesis, Params
from consensus.governance.state import GovernanceState
from consensus.membership import Member, MemberState
from consensus.quorum import QuorumRule, QuorumSetting
from consensus.state import State
from consensus.transactions import against_vote
from consensus.validators import Validator, ValidatorSet
from wire.ids import Digest, PeerId, PublicKey, SwarmId


class Reader:
    """Read-only queries on a chain state and its genesis. Also implements `KeyRing` for `crdt.replica`."""

    def __init__(self, genesis: Genesis, state: State) -> None:
        self.genesis = genesis
        self.state = state

    @property
    def epoch(self) -> int:
        """The current epoch: the number of times that the membership has changed."""
        return self.state.epoch

    @property
    def state_hash(self) -> Digest:
        return self.state.hash

    @property
    def params(self) -> Params:
        """The federation's current parameters."""
        return self.state.standing.params

    @property
    def standing(self) -> GovernanceState:
        """The governance state: decisions and open proposals."""
        return self.state.standing

    @property
    def governed(self) -> bool:
        """Whether the queens govern the federation. False while the creator governs alone."""
        return self.state.standing.governed

    def validators(self) -> ValidatorSet:
        """Return the validators that certify the next block."""
        if self.governed:
            return self.state.validators
        return alone(self.creator, self.creator.queen_key, self.epoch)

    def decides_alone(self, swarm: SwarmId) -> bool:
        """Whether `swarm` can decide blocks without any other member."""
        if self.governed:
            return self.validators().is_quorum([swarm])
        return [member.swarm for member in self.members()] == [swarm]

    @property
    def creator(self) -> Member:
        """The creator's member record, in its current term."""
        return self.state.membership.everyone[self.genesis.creator]

    def members(self) -> tuple[Member, ...]:
        """Return the current members, sorted by swarm ID."""
        return self.state.membership.members()

    def member(self, swarm: SwarmId) -> Member | None:
        return self.state.membership.member(swarm)

    def member_by_peer(self, peer: PeerId) -> Member | None:
        return self.state.membership.by_peer(peer)

    def belonged(self, peer: PeerId) -> bool:
        """Whether `peer` is the latest queen of a current or past member."""
        return any(member.peer == peer for member in self.state.membership.everyone.values())

    def member_state(self, swarm: SwarmId) -> MemberState | None:
        """Return the state of a current or past member."""
        member = self.state.membership.everyone.get(swarm)
        return None if member is None else member.state

    def against_vote(self, swarm: SwarmId) -> str:
        """Return the reason why a member needs an approved proposal to become a voter, or "" if none is needed."""
        member = self.member(swarm)
        if member is None:
            return ""
        return against_vote(self.genesis, self.state.membership, self.standing, member)

    def member_by_name(self, name: str) -> Member | None:
        return self.state.membership.by_name(name)

    def queen_key(self, swarm: SwarmId, term: int) -> PublicKey | None:
        """Return the key that signs for `swarm` in `term`, even if the swarm is no longer a member."""
        member = self.state.membership.everyone.get(swarm)
        known = member.terms.get(term) if member else None
        return known.queen_key if known else None

    def close_of(self, swarm: SwarmId, term: int) -> tuple[int, bytes] | None:
        """Return the (seq, hash) of the last valid batch in a term that has ended."""
        member = self.state.membership.everyone.get(swarm)
        known = member.terms.get(term) if member else None
        return known.close if known else None


def alone(creator: Member, key: PublicKey, epoch: int) -> ValidatorSet:
    """Return a validator set in which the creator, signing with `key`, is the only validator."""
    validator = Validator(swarm=creator.swarm, term=creator.term, key=key, weight=1)
    return ValidatorSet(epoch, (validator,), QuorumRule(QuorumSetting.AUTO, 1))
