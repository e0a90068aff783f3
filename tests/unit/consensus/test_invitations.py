"""Who comes from outside gains no power: what a ticket gives, and what the others have to decide."""

from __future__ import annotations

import pytest

from consensus.blocks import block_hash, sign_core
from consensus.genesis import VERSION, Params
from consensus.invitations import MAX_WITHOUT_VOTE
from consensus.membership import Member, MemberState
from consensus.transactions import NeedsVote
from tests.support.council import NAMES, ballot_tx, governed_realm, proposal_tx
from tests.support.realm import CREATOR, queen, swarm
from wire.errors import ProtocolViolation, Stale
from wire.ids import sha256


class Meadow:
    """Some queens that were admitted by decision, and whoever comes by ticket. All that vote sign each block."""

    def __init__(self, size: int = 4, version: int = VERSION) -> None:
        self.names = NAMES[:size]
        self.realm = governed_realm(self.names, Params(), version)
        self.chain = self.realm.chain
        self.number = 0

    def order(self, *txs: bytes) -> None:
        """A block with these; raises what stands against one."""
        self.realm.now_ms += 1_000
        draft = self.chain.draft(txs, self.realm.now_ms)
        for _, error in draft.refused:
            raise error
        core = self.chain.core(block_hash(draft.block), view=0)
        signed = {swarm(name): sign_core(core, queen(name)) for name in self.names}
        self.chain.append(draft.block, self.chain.validators().certify(core, signed))

    def join(self, name: str, inviter: str, **claims: int) -> None:
        """By a ticket of `inviter`."""
        self.order(self.realm.join(name, inviter, **claims))
        self.names = [*self.names, name]

    def come(self, name: str, inviter: str, **claims: int) -> bool:
        """Join, and ask for a vote as soon as the node is there; whether it has one."""
        self.join(name, inviter, **claims)
        why = self.chain.against_vote(swarm(name))
        if why:
            with pytest.raises(Stale, match="has no vote until the members give it one"):
                self.order(self.realm.promote(name))
        else:
            self.order(self.realm.promote(name))
        return self.member(name).state is MemberState.ACTIVE

    def decide(self, action: str, **details: object) -> None:
        """All that vote approve."""
        self.number += 1
        voters = [name for name in self.names if self.chain.validators().position(swarm(name)) is not None]
        federation, now_ms = self.chain.federation_id, self.realm.now_ms
        tx, raw = proposal_tx(federation, voters[0], self.number, now_ms, action, **details)
        self.order(tx, *(ballot_tx(federation, name, self.number, raw) for name in voters))

    def outcome(self) -> str | None:
        """What stood against the last decision, empty for nothing; None while it is open."""
        found = self.chain.standing.outcomes.get(sha256(b"proposal %d" % self.number)[:16])
        return None if found is None else found.void

    def member(self, name: str) -> Member:
        return self.chain.state.membership.everyone[swarm(name)]

    def share(self, names: list[str]) -> float:
        """What these weigh together, of all."""
        voters = self.chain.validators()
        return voters.weight(swarm(name) for name in names) / voters.total


def test_whoever_joins_weighs_one_whatever_its_certificate_claims() -> None:
    meadow = Meadow()
    guests = ["g1", "g2", "g3"]
    assert [meadow.come(name, CREATOR, weight=1_000_000) for name in guests] == [True] * 3
    assert {member.weight for member in meadow.chain.members()} == {1}
    meadow.decide("set_weight", swarm=swarm("g1").hex(), weight=2)
    assert meadow.member("g1").certified_weight == 2


def test_a_chain_of_invitations_stays_below_a_third() -> None:
    """The bound on direct invitations says nothing of guests that invite guests."""
    meadow = Meadow()
    guests = [f"g{number}" for number in range(10)]
    inviter, voting = CREATOR, 0
    for name in guests:
        voting += meadow.come(name, inviter)
        inviter = name
    assert (voting, meadow.share(guests) < 1 / 3) == (1, True)
    assert len(meadow.chain.members()) == 14, "they take part all the same"


def test_a_guest_of_a_member_votes_once_there_are_enough_others() -> None:
    meadow = Meadow(7)
    assert meadow.come("g1", "beta"), "2 of 8"
    assert not meadow.come("g2", "beta"), "3 of 9"
    assert not meadow.come("g3", "g1"), "the same group"
    assert meadow.come("g4", "gamma"), "another one"


def test_the_fourth_guest_of_the_creator_takes_part_without_a_vote_until_the_others_decide() -> None:
    meadow = Meadow(1)
    assert [meadow.come(f"g{number}", CREATOR) for number in range(4)] == [True, True, True, False]
    last = meadow.member("g3")
    assert (last.state, last.weight, last.certified_weight) == (MemberState.LEARNER, 0, 0)
    assert "alpha has brought in 3 members that vote" in meadow.chain.against_vote(swarm("g3"))
    assert meadow.chain.against_vote(swarm("stranger")) == ""
    meadow.decide("set_weight", swarm=swarm("g3").hex(), weight=1)
    meadow.order(meadow.realm.promote("g3"))
    assert meadow.member("g3").weight == 1


def test_members_without_a_vote_make_no_quorum_larger() -> None:
    meadow = Meadow(1)
    for number in range(2):
        assert meadow.come(f"g{number}", CREATOR)
    before = meadow.chain.validators().rule.name
    for number in range(2, 6):
        assert not meadow.come(f"g{number}", "g0")
    assert meadow.chain.validators().rule.name is before
    assert meadow.chain.validators().crashes_tolerated == 1


def test_an_inviter_brings_in_so_many_without_a_vote_with_all_of_its_group() -> None:
    meadow = Meadow()
    inviter = "beta"
    for number in range(MAX_WITHOUT_VOTE):
        meadow.join(f"g{number}", inviter)
        inviter = f"g{number}"
    for inviter in ("beta", "g3", f"g{MAX_WITHOUT_VOTE - 1}"):
        with pytest.raises(NeedsVote, match="has 16 members without a vote, as many as one may"):
            meadow.join("late", inviter)
    meadow.join("late", "gamma")


def test_one_decision_expels_a_member_with_all_whom_it_brought_in() -> None:
    meadow = Meadow(6)
    assert [meadow.come("g1", CREATOR), meadow.come("g2", "g1"), meadow.come("g3", "g2")] == [True, True, False]
    meadow.decide("expel", swarm=swarm("g1").hex(), reason="its ticket leaked", with_invited=True)
    while meadow.outcome() is None:  # one voter a block
        assert meadow.chain.state.overdue(meadow.realm.now_ms)
        meadow.order()
    assert meadow.outcome() == ""
    assert {meadow.member(name).state for name in ("g1", "g2", "g3")} == {MemberState.EXPELLED}
    assert len(meadow.chain.members()) == 6


def test_a_group_of_which_nobody_belongs_any_more_is_not_expelled_again() -> None:
    meadow = Meadow()
    meadow.join("g1", "beta")
    meadow.decide("expel", swarm=swarm("g1").hex(), reason="")
    meadow.decide("expel", swarm=swarm("g1").hex(), reason="", with_invited=True)
    assert "nor anybody whom it brought in is a member" in str(meadow.outcome())


def test_the_creator_is_not_expelled_with_everybody() -> None:
    meadow = Meadow()
    meadow.decide("expel", swarm=swarm(CREATOR).hex(), reason="", with_invited=True)
    assert "the creator brought in the first members" in str(meadow.outcome())


# federations of before


def test_the_first_rules_hold_until_another_version_is_decided() -> None:
    meadow = Meadow(version=1)
    assert meadow.come("g1", CREATOR, weight=5)
    assert meadow.member("g1").certified_weight == 5
    with pytest.raises(ProtocolViolation, match="with_invited takes rules of version 2"):
        meadow.decide("expel", swarm=swarm("g1").hex(), reason="", with_invited=True)
    meadow.decide("set_protocol_version", version=2)
    assert meadow.come("g2", CREATOR, weight=5)
    assert meadow.member("g2").certified_weight == 1


def test_under_the_first_rules_each_brings_in_a_few_directly() -> None:
    meadow = Meadow(version=1)
    for number in range(Params().max_unvouched_per_inviter):
        meadow.join(f"g{number}", "beta")
    with pytest.raises(NeedsVote, match="beta has brought in 3 members, as many as one may"):
        meadow.join("late", "beta")
