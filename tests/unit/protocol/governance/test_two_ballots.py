"""Any node that sees two ballots of one queen on a proposal convicts it, whether they are in flight or on
the chain.
"""

from __future__ import annotations

import pytest

from consensus.blocks import BallotTx, ProposalTx, encode_tx
from consensus.governance.proposals import BallotBody, Choice, ProposalBody, Subject, seal_ballot, seal_proposal
from consensus.membership import MemberState
from mesh.protocol.effects import RecordKind
from mesh.protocol.governance.equivocation import MAX_BALLOTS, EquivocationDetector
from mesh.protocol.governance.replica_driver import ReplicaDriver
from tests.support.governed import URGENT, propose, put_to_vote, result, sim_of
from tests.support.small_swarms import SimFederation
from wire import cbor
from wire.frame import pack_message
from wire.ids import swarm_id_of
from wire.time import SECOND
from wire.types import Channel, MessageType

LIAR = "delta"


def ballot(sim: SimFederation, proposal: bytes, choice: Choice, reason: str = "", signer: str = LIAR) -> bytes:
    """A ballot in the liar's name."""
    context = sim.node("alpha").context
    entry = context.chain.standing.open.get(proposal)
    body = BallotBody(
        federation=context.federation,
        proposal=proposal,
        proposal_hash=entry.proposal.hash if entry else bytes(32),
        voter=swarm_id_of(sim.swarms[LIAR].root.public),
        term=1,
        choice=choice,
        weight=1,
        reasoning=reason,
    )
    return encode_tx(BallotTx(seal_ballot(body, sim.swarms[signer].queen())))


def say(sim: SimFederation, name: str, tx: bytes) -> None:
    """The liar submits a transaction to one of the others."""
    sim.world.hear(sim[name], sim[LIAR], Channel.MESH, pack_message(MessageType.TX_SUBMIT, tx))


def undecided() -> tuple[SimFederation, bytes]:
    sim = sim_of(4, default=None)
    proposal = bytes.fromhex(put_to_vote(sim, "beta"))
    sim.world.run_until(lambda: all(proposal in node.context.chain.standing.open for node in sim.nodes()))
    return sim, proposal


def quarantined(sim: SimFederation) -> bool:
    liar = swarm_id_of(sim.swarms[LIAR].root.public)
    chains = [node.context.chain for node in sim.nodes()]
    return all((member := chain.member(liar)) and member.state is MemberState.QUARANTINED for chain in chains)


def test_node_that_sees_two_conflicting_ballots_in_flight_convicts_the_voter() -> None:
    sim, proposal = undecided()
    for choice in (Choice.APPROVE, Choice.REJECT, Choice.APPROVE):
        say(sim, "beta", ballot(sim, proposal, choice))
    sim.world.run_until(lambda: quarantined(sim))
    assert sim.node("beta").context.counters["equivocations"] == 1


def test_a_ballot_on_the_chain_and_a_conflicting_one_in_flight_convict_the_voter() -> None:
    """Each half of the federation gets a different choice. A node has both once a block brings it the other one."""
    sim, proposal = undecided()
    say(sim, "alpha", ballot(sim, proposal, Choice.APPROVE))
    say(sim, "beta", ballot(sim, proposal, Choice.APPROVE))
    sim.world.run_until(lambda: all(n.context.chain.standing.open[proposal].ballots for n in sim.nodes()))
    say(sim, "gamma", ballot(sim, proposal, Choice.REJECT))
    sim.world.run_until(lambda: quarantined(sim))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("one", "two"),
    [
        ({"choice": Choice.APPROVE}, {"choice": Choice.APPROVE, "reason": "in other words"}),
        ({"choice": Choice.APPROVE}, {"choice": Choice.REJECT, "signer": "gamma"}),
        ({"choice": Choice.REJECT, "signer": "gamma"}, {"choice": Choice.APPROVE}),
    ],
    ids=["the same choice", "forged behind it", "forged before it"],
)
def test_ballots_that_do_not_conflict_convict_nobody(one: dict[str, object], two: dict[str, object]) -> None:
    sim, proposal = undecided()
    for says in (one, two):
        say(sim, "beta", ballot(sim, proposal, **says))  # type: ignore[arg-type]
    sim.world.run(5 * SECOND)
    assert not quarantined(sim)
    assert sum(node.context.counters["equivocations"] for node in sim.nodes()) == 0


def two_with_one_id(sim: SimFederation) -> tuple[bytes, bytes]:
    """Two proposal transactions of the liar with the same id. The first expires before any node forwards it."""
    context, key = sim.node("alpha").context, sim.swarms[LIAR].queen()
    wall_ms = context.wall_ms(sim.world.now)
    one, two = (
        ProposalBody(
            federation=context.federation,
            proposal=b"one id for both!",
            proposer=swarm_id_of(sim.swarms[LIAR].root.public),
            term=1,
            subject=Subject.PRIORITY_CHANGE,
            action="set_priority",
            details=cbor.encode(URGENT),
            created_ms=wall_ms,
            deadline_ms=wall_ms + lasts_ms,
        )
        for lasts_ms in (400, 60_000)
    )
    return encode_tx(ProposalTx(seal_proposal(one, key))), encode_tx(ProposalTx(seal_proposal(two, key)))


@pytest.mark.long
def test_voting_on_two_proposals_with_one_id_is_not_equivocation() -> None:
    sim = sim_of(4)
    leader = sim.node("alpha").services.find(ReplicaDriver).replica.leader().swarm
    victim = next(n for n in ("alpha", "beta", "gamma") if sim.node(n).context.me.swarm != leader)
    first, second = two_with_one_id(sim)
    say(sim, victim, first)
    sim.world.run(2 * SECOND)
    result(propose(sim, "gamma"))  # this block's time is after the first proposal's deadline
    for name in ("alpha", "beta", "gamma"):
        say(sim, name, second)
    sim.world.run(10 * SECOND)
    ballots = [body for kind, body in sim[victim].records if kind == RecordKind.BALLOT]
    assert len([raw for raw in ballots if b"one id for both!" in raw]) == 2, "both were there to be answered"
    assert {member.state for member in sim.node("alpha").context.chain.members()} == {MemberState.ACTIVE}
    assert sum(node.context.counters["equivocations"] for node in sim.nodes()) == 0


def test_no_node_votes_on_an_expired_proposal() -> None:
    sim = sim_of(4)
    first, _ = two_with_one_id(sim)
    sim.world.run(2 * SECOND)
    for name in ("alpha", "beta", "gamma"):
        say(sim, name, first)
    sim.world.run(SECOND)
    assert all(kind != RecordKind.BALLOT for name in sim.swarms for kind, _ in sim[name].records)


@pytest.mark.long
def test_the_remembered_ballots_are_bounded() -> None:
    sim, proposal = undecided()
    witness = EquivocationDetector(sim.node("alpha").context)
    assert witness.heard(ballot(sim, proposal, Choice.APPROVE)) is None
    for number in range(MAX_BALLOTS):
        witness.heard(ballot(sim, number.to_bytes(16, "big"), Choice.APPROVE))
    assert witness.heard(ballot(sim, proposal, Choice.REJECT)) is None
    assert witness.heard(ballot(sim, proposal, Choice.APPROVE)) is not None


def test_ballots_for_another_proposal_with_the_same_id_are_not_an_offence() -> None:
    """The proposer made two proposals, and is to blame. Each voter answers the one that it got."""
    sim, proposal = undecided()
    context = sim.node("alpha").context
    for voter in ("beta", "gamma", "delta") * 3:
        message = pack_message(MessageType.TX_SUBMIT, other_ballot(sim, proposal, voter))
        sim.world.hear(sim["alpha"], sim[voter], Channel.MESH, message)
    assert not any(name.startswith("offence") for name in context.counters)


def other_ballot(sim: SimFederation, proposal: bytes, voter: str) -> bytes:
    """A ballot on another proposal with the id `proposal`."""
    swarm = swarm_id_of(sim.swarms[voter].root.public)
    federation = sim.node("alpha").context.federation
    body = BallotBody(federation, proposal, bytes(32), swarm, 1, Choice.APPROVE, 1, "")
    return encode_tx(BallotTx(seal_ballot(body, sim.swarms[voter].queen())))
