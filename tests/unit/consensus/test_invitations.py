"""Invited members gain no control: a ticket gives limited weight, and more needs a decision."""

from __future__ import annotations

import pytest

from consensus import snapshot
from consensus.blocks import block_hash, join_tx, resign_tx, sign_core
from consensus.genesis import Params
from consensus.invitations import MAX_WITHOUT_VOTE
from consensus.membership import Member, MemberState
from consensus.tickets import seal_join
from consensus.transactions import NeedsVote, withholds_vote
from tests.support.chain_builder import CREATOR, queen, swarm
from tests.support.outcomes import mentions, raises
from tests.support.replica_group import NAMES, ballot_tx, governed_builder, proposal_tx
from wire.errors import ProtocolViolation, Stale
from wire.ids import sha256


class Queens:
    """Queens that were admitted by decision, and guests that join by ticket. All voters sign each block."""

    def __init__(self, size: int = 4, version: int = 2) -> None:
        self.names = NAMES[:size]
        self.builder = governed_builder(self.names, Params(), version)
        self.chain = self.builder.chain
        self.number = 0

    def order(self, *txs: bytes) -> None:
        """Append a block with these transactions. Raise if one is invalid."""
        self.builder.now_ms += 1_000
        draft = self.chain.draft(txs, self.builder.now_ms)
        for _, error in draft.refused:
            raise error
        core = self.chain.core(block_hash(draft.block), view=0)
        signed = {swarm(name): sign_core(core, queen(name)) for name in self.names}
        self.chain.append(draft.block, self.chain.validators().certify(core, signed))

    def join(self, name: str, inviter: str, **claims: int) -> None:
        """Join by a ticket of `inviter`."""
        self.order(self.builder.join(name, inviter, **claims))
        self.names = [*self.names, name]

    def come(self, name: str, inviter: str, **claims: int) -> bool:
        """Join, and ask for a vote immediately. Return whether it was granted."""
        self.join(name, inviter, **claims)
        why = self.chain.against_vote(swarm(name))
        if why:
            with pytest.raises(Stale, match="cannot vote until"):
                self.order(self.builder.promote(name))
        else:
            self.order(self.builder.promote(name))
        return self.member(name).state is MemberState.ACTIVE

    def decide(self, action: str, **details: object) -> None:
        """Approve a proposal with all voters."""
        self.number += 1
        voters = [name for name in self.names if self.chain.validators().position(swarm(name)) is not None]
        federation, now_ms = self.chain.federation_id, self.builder.now_ms
        tx, raw = proposal_tx(federation, voters[0], self.number, now_ms, action, **details)
        self.order(tx, *(ballot_tx(federation, name, self.number, raw) for name in voters))

    def join_without_vote(self, name: str) -> None:
        ticket, proof = self.builder.ticket(no_vote=True), self.builder.certificate(name)
        self.order(join_tx(ticket.grant, proof, seal_join(ticket, proof)))
        self.names = [*self.names, name]

    def resignation(self, name: str) -> bytes:
        return resign_tx(self.chain.federation_id, swarm(name), 1, self.chain.epoch, queen(name))

    def outcome(self) -> str | None:
        """Return why the last decision is void, "" if it is not, or None while it is open."""
        found = self.chain.standing.outcomes.get(sha256(b"proposal %d" % self.number)[:16])
        return None if found is None else found.void

    def member(self, name: str) -> Member:
        return self.chain.state.membership.everyone[swarm(name)]

    def share(self, names: list[str]) -> float:
        """The share of the total weight that these members have."""
        voters = self.chain.validators()
        return voters.weight(swarm(name) for name in names) / voters.total


def test_new_member_has_weight_one_regardless_of_its_certificate() -> None:
    fed = Queens()
    guests = ["g1", "g2", "g3"]
    assert [fed.come(name, CREATOR, weight=1_000_000) for name in guests] == [True] * 3
    assert {member.weight for member in fed.chain.members()} == {1}
    fed.decide("set_weight", swarm=swarm("g1").hex(), weight=2)
    assert fed.member("g1").certified_weight == 2


def test_transitively_invited_members_hold_less_than_a_third_of_the_weight() -> None:
    """The limit on direct invitations does not cover guests that invite guests."""
    fed = Queens()
    guests = [f"g{number}" for number in range(10)]
    inviter, voting = CREATOR, 0
    for name in guests:
        voting += fed.come(name, inviter)
        inviter = name
    assert (voting, fed.share(guests) < 1 / 3) == (1, True)
    assert len(fed.chain.members()) == 14, "they take part all the same"


def test_a_guest_of_a_member_votes_once_there_are_enough_others() -> None:
    fed = Queens(7)
    assert fed.come("g1", "beta"), "2 of 8"
    assert not fed.come("g2", "beta"), "3 of 9"
    assert not fed.come("g3", "g1"), "the same group"
    assert fed.come("g4", "gamma"), "another one"


def test_creators_fourth_guest_has_no_vote_until_the_others_grant_it() -> None:
    fed = Queens(1)
    assert [fed.come(f"g{number}", CREATOR) for number in range(4)] == [True, True, True, False]
    last = fed.member("g3")
    assert (last.state, last.weight, last.certified_weight) == (MemberState.LEARNER, 0, 0)
    assert mentions(fed.chain.against_vote(swarm("g3")), "alpha", "invited 3 voting")
    assert fed.chain.against_vote(swarm("stranger")) == ""
    fed.decide("set_weight", swarm=swarm("g3").hex(), weight=1)
    fed.order(fed.builder.promote("g3"))
    assert fed.member("g3").weight == 1


def test_non_voting_members_do_not_increase_the_quorum() -> None:
    fed = Queens(1)
    for number in range(2):
        assert fed.come(f"g{number}", CREATOR)
    before = fed.chain.validators().rule.name
    for number in range(2, 6):
        assert not fed.come(f"g{number}", "g0")
    assert fed.chain.validators().rule.name is before
    assert fed.chain.validators().crashes_tolerated == 1


def test_an_inviter_and_its_guests_share_one_limit_on_members_without_a_vote() -> None:
    fed = Queens()
    inviter = "beta"
    for number in range(MAX_WITHOUT_VOTE):
        fed.join(f"g{number}", inviter)
        inviter = f"g{number}"
    for inviter in ("beta", "g3", f"g{MAX_WITHOUT_VOTE - 1}"):
        with pytest.raises(NeedsVote, match="16 non-voting members"):
            fed.join("late", inviter)
    fed.join("late", "gamma")


def test_one_decision_expels_a_member_and_everyone_it_invited() -> None:
    fed = Queens(6)
    assert [fed.come("g1", CREATOR), fed.come("g2", "g1"), fed.come("g3", "g2")] == [True, True, False]
    fed.decide("expel", swarm=swarm("g1").hex(), reason="its ticket leaked", with_invited=True)
    while fed.outcome() is None:  # each block expels at most one voter
        assert fed.chain.state.overdue(fed.builder.now_ms)
        fed.order()
    assert fed.outcome() == ""
    assert {fed.member(name).state for name in ("g1", "g2", "g3")} == {MemberState.EXPELLED}
    assert len(fed.chain.members()) == 6


def test_expelling_a_group_without_remaining_members_is_void() -> None:
    fed = Queens()
    fed.join("g1", "beta")
    fed.decide("expel", swarm=swarm("g1").hex(), reason="")
    fed.decide("expel", swarm=swarm("g1").hex(), reason="", with_invited=True)
    assert mentions(str(fed.outcome()), "nor anybody", "is a member")


def test_group_expulsion_does_not_expel_the_creator_with_all_members() -> None:
    fed = Queens()
    fed.decide("expel", swarm=swarm(CREATOR).hex(), reason="", with_invited=True)
    assert "the creator brought in the first members" in str(fed.outcome())


def test_the_first_rules_hold_until_another_version_is_decided() -> None:
    fed = Queens(version=1)
    assert fed.come("g1", CREATOR, weight=5)
    assert fed.member("g1").certified_weight == 5
    with raises(ProtocolViolation, "with_invited requires", "version 2"):
        fed.decide("expel", swarm=swarm("g1").hex(), reason="", with_invited=True)
    fed.decide("set_protocol_version", version=2)
    assert fed.come("g2", CREATOR, weight=5)
    assert fed.member("g2").certified_weight == 1


def test_under_version_1_each_member_may_invite_only_a_few_directly() -> None:
    fed = Queens(version=1)
    for number in range(Params().max_unvouched_per_inviter):
        fed.join(f"g{number}", "beta")
    with raises(NeedsVote, "beta", "limit of 3 invited"):
        fed.join("late", "beta")


def test_member_with_a_non_voting_ticket_gets_a_vote_only_by_decision() -> None:
    fed = Queens(3, version=6)
    fed.join_without_vote("laptop")
    assert not fed.come("its-guest", "laptop")
    fed.decide("expel", swarm=swarm("laptop").hex(), reason="")
    fed.decide("reinstate", swarm=swarm("laptop").hex(), reason="")
    with pytest.raises(Stale, match="invited as a non-voting"):
        fed.order(fed.builder.promote("laptop"))
    synced, _ = snapshot.decode(snapshot.encode(fed.chain.state, whole=True), fed.chain.genesis, fed.chain.epoch)
    assert synced == fed.chain.state
    assert fed.chain.validators().is_quorum(map(swarm, NAMES[:2]))
    fed.decide("set_weight", swarm=swarm("laptop").hex(), weight=1)
    fed.order(fed.builder.promote("laptop"))
    assert fed.share(["laptop"]) == 1 / 4


def test_an_admission_by_vote_can_withhold_the_vote() -> None:
    fed = Queens(1, version=6)
    fed.decide("admit", certificate=fed.builder.certificate("laptop").hex(), no_vote=True)
    assert fed.chain.against_vote(swarm("laptop"))
    assert not withholds_vote(fed.chain.state.membership, None)


def test_a_resignation_cannot_be_replayed_against_a_later_vote() -> None:
    fed, name = Queens(2, version=6), NAMES[1]
    fed.order(resignation := fed.resignation(name))
    assert fed.chain.decides_alone(swarm(CREATOR))
    with pytest.raises(ProtocolViolation, match="no voter would"):
        fed.order(fed.resignation(CREATOR))
    fed.decide("set_weight", swarm=swarm(name).hex(), weight=1)
    fed.order(fed.builder.promote(name))
    with pytest.raises(Stale, match="another epoch"):
        fed.order(resignation)


def test_removing_a_vote_does_not_end_a_quarantine() -> None:
    membership = Queens(version=6).chain.state.membership.put(swarm(CREATOR), MemberState.QUARANTINED)
    assert membership.reweigh(swarm(CREATOR), 0).member(swarm(CREATOR)).state is MemberState.QUARANTINED


@pytest.mark.parametrize(
    "step",
    [
        lambda fed: fed.join_without_vote("laptop"),
        lambda fed: fed.order(fed.resignation(CREATOR)),
        lambda fed: fed.decide("set_weight", swarm=swarm(CREATOR).hex(), weight=0),
        lambda fed: fed.decide("admit", certificate=fed.builder.certificate("laptop").hex(), no_vote=True),
    ],
    ids=["ticket", "resignation", "weight", "admission"],
)
def test_older_rules_refuse_blocks_that_older_nodes_would_refuse(step) -> None:
    with pytest.raises(ProtocolViolation, match="requires rules version 6"):
        step(Queens(2, version=5))


def test_a_removed_vote_does_not_pass_to_a_waiting_guest() -> None:
    fed = Queens(version=6)
    assert not fed.come("second-home", NAMES[1])
    fed.decide("set_weight", swarm=swarm(NAMES[1]).hex(), weight=0)
    with pytest.raises(Stale, match="cannot vote until"):
        fed.order(fed.builder.promote("second-home"))
