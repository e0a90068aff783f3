"""Governing queens on full nodes admit, decide, continue without one, refuse in a minority, and survive crashes."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import pytest

from consensus.chain import Chain
from consensus.governance.proposals import Choice
from consensus.membership import MemberState
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import (
    Failure,
    FailureKind,
    GetDecisions,
    GetProposals,
    Leave,
    Propose,
    Success,
    Vote,
)
from mesh.protocol.config import VotingPolicy
from mesh.protocol.discovery.handshake import Handshake
from mesh.protocol.effects import Send
from mesh.protocol.governance import proofs
from mesh.protocol.governance.replica_driver import ReplicaDriver
from mesh.protocol.messages import BlockRecord, ChainBlocks, ChainRequest, StateSyncMode
from mesh.protocol.outbox import Outbox, pack
from tests.support.governed import (
    NAMES,
    URGENT,
    decisions,
    everyone_at,
    proposals,
    propose,
    put_to_vote,
    refused,
    result,
    sim_of,
    swarm_hex,
)
from tests.support.outcomes import failed_with
from tests.support.small_swarms import CREATORS_RULE, SimFederation, formed
from wire.time import SECOND
from wire.types import MessageType


@pytest.mark.matrix
@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
def test_a_proposal_is_decided_and_its_proof_verifies_against_the_genesis(size: int) -> None:
    sim = sim_of(size)
    decided = result(propose(sim, NAMES[size - 1]))
    assert (decided["status"], decided["void"]) == ("APPROVED", None)
    sim.world.run_until(lambda: everyone_at(sim, decided["height"]))
    assert len({node.context.chain.state_hash for node in sim.nodes()}) == 1
    genesis = sim.node("alpha").context.chain.genesis.raw
    for name in NAMES[:size]:
        document = result(sim.world.ask(sim[name], GetDecisions(proposal=decided["proposal"][:8])))
        proof: Any = document["proof"]
        rows = [(bytes.fromhex(row["block"]), bytes.fromhex(row["certificate"])) for row in proof]
        replayed = proofs.replay(genesis, rows)
        assert proofs.document(replayed, bytes.fromhex(decided["proposal"])) == document
        assert replayed.standing.priorities == {("task", "t1"): "critical"}


@pytest.mark.long
def test_a_rejected_proposal_changes_nothing() -> None:
    sim = sim_of(4, set_priority=Choice.REJECT)
    decided = result(propose(sim, "beta"))
    assert (decided["status"], decided["tally"]["approve"]) == ("REJECTED", 0)
    assert sim.node("alpha").context.chain.standing.priorities == {}


def test_operators_vote_where_no_policy_does() -> None:
    sim = sim_of(3, default=None)
    proposal = put_to_vote(sim, "beta")
    for name in ("alpha", "gamma"):
        sim.world.run_until(lambda name=name: proposals(sim, name) == [proposal])
        vote = Vote(proposal=proposal[:8], choice="approve", reason="it is urgent")
        assert result(sim.world.ask(sim[name], vote))["choice"] == "APPROVE"
    sim.world.run_until(lambda: decisions(sim, "beta") == decisions(sim, "alpha") == [(proposal, "APPROVED")])
    again = refused(sim.world.ask(sim["alpha"], Vote(proposal=proposal, choice="reject")))
    assert again.kind is FailureKind.USAGE


@pytest.mark.long
def test_unsent_ballot_is_ordered_after_the_next_start() -> None:
    sim = sim_of(3, default=None)
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=URGENT, deadline_s=60)
    proposal = result(sim.world.ask(sim["beta"], command))["proposal"]
    sim.world.run_until(lambda: proposals(sim, "alpha") == [proposal] == proposals(sim, "gamma"))
    sim.world.partition([sim["alpha"]], [sim["beta"], sim["gamma"]])
    vote = Vote(proposal=proposal, choice="approve")
    assert result(sim.world.ask(sim["alpha"], vote))["choice"] == "APPROVE"
    sim.world.crash(sim["alpha"])
    sim.world.heal()
    sim.world.start(sim["alpha"])
    sim.world.run(10 * SECOND)
    again = refused(sim.world.ask(sim["alpha"], Vote(proposal=proposal, choice="reject")))
    assert "votes cannot be changed" in again.message
    assert result(sim.world.ask(sim["gamma"], vote))["choice"] == "APPROVE"
    sim.world.run_until(lambda: decisions(sim, "beta") == [(proposal, "APPROVED")])


@pytest.mark.long
def test_a_proposal_that_nobody_votes_on_expires() -> None:
    sim = sim_of(3, default=None)
    assert result(propose(sim, "alpha"))["status"] == "EXPIRED"


@pytest.mark.long
def test_two_of_three_decide_and_the_third_refuses_and_catches_up() -> None:
    sim = sim_of(3)
    sim.world.partition([sim["alpha"], sim["gamma"]], [sim["beta"]])
    sim.world.run_until(lambda: refused_alone(sim))
    decided = result(propose(sim, "gamma"))
    assert decided["status"] == "APPROVED"
    assert sim.node("beta").context.chain.height < decided["height"]
    sim.world.heal()
    sim.world.run_until(lambda: everyone_at(sim, decided["height"]))


def refused_alone(sim: SimFederation) -> bool:
    command = Propose(subject="PRIORITY_CHANGE", action="set_priority", details=URGENT)
    outcome = sim.world.ask(sim["beta"], command)
    return isinstance(outcome, Failure) and outcome.kind is FailureKind.NO_QUORUM and "MINORITY" in outcome.message


@pytest.mark.long
def test_five_queens_split_into_two_and_three_decide_nothing() -> None:
    sim = sim_of(5)
    height = sim.node("alpha").context.chain.height
    few, many = [sim["alpha"], sim["beta"]], [sim["gamma"], sim["delta"], sim["epsilon"]]
    sim.world.partition(few, many)
    sim.world.run(10 * SECOND)
    states = {name: refused(propose(sim, name)).message for name in ("alpha", "gamma")}
    assert "MINORITY" in states["alpha"]
    assert "DEGRADED" in states["gamma"]
    sim.world.heal()
    sim.world.run(10 * SECOND)
    decided = result(propose(sim, "alpha"))
    assert (decided["status"], decided["height"]) == ("APPROVED", height + 1)


def test_four_replicas_continue_without_their_leader() -> None:
    sim = sim_of(4)
    leader = sim.node("alpha").services.find(ReplicaDriver).replica.leader().swarm
    gone = next(name for name in NAMES[:4] if swarm_hex(sim, name) == leader.hex())
    sim.world.crash(sim[gone])
    proposer = next(name for name in NAMES[:4] if name != gone)
    assert result(propose(sim, proposer))["status"] == "APPROVED"
    assert sim.node(proposer).services.find(ReplicaDriver).replica.view > 0
    sim.world.start(sim[gone])
    sim.world.run_until(lambda: everyone_at(sim, sim.node(proposer).context.chain.height))


@pytest.mark.long
def test_a_member_is_expelled_and_reinstated() -> None:
    sim = sim_of(4)
    gone = swarm_hex(sim, "delta")
    assert result(propose(sim, "alpha", "expel", swarm=gone, reason="it lies"))["status"] == "APPROVED"
    chain = sim.node("alpha").context.chain
    assert chain.member_by_name("delta") is None
    assert result(propose(sim, "beta", "reinstate", swarm=gone, reason="mended"))["status"] == "APPROVED"
    sim.world.run_until(lambda: state_of(chain, "delta") is MemberState.ACTIVE)
    assert chain.validators().rule.members == 4


@pytest.mark.long
def test_a_node_that_is_to_be_expelled_neither_votes_on_that_nor_counts() -> None:
    sim = sim_of(4, default=None)
    details = {"swarm": swarm_hex(sim, "delta"), "reason": "it lies"}
    command = Propose(subject="FEDERATION_POLICY", action="expel", details=details)
    asked = str(result(sim.world.ask(sim["alpha"], command))["proposal"])
    sim.world.run_until(lambda: all(len(node.context.chain.standing.open) == 1 for node in sim.nodes()))
    failure = refused(sim.world.ask(sim["delta"], Vote(proposal=asked, choice="reject")))
    assert failed_with(failure, FailureKind.REJECTED, "its own expulsion")
    result(sim.world.ask(sim["beta"], Vote(proposal=asked, choice="approve")))
    sim.world.run_until(lambda: bool(opened(sim)["ballots"]))
    assert opened(sim)["tally"] == {"approve": 1, "reject": 0, "abstain": 0, "total": 3}


def opened(sim: SimFederation) -> Mapping[str, Any]:
    """The one open proposal, as alpha shows it."""
    rows: Any = result(sim.world.ask(sim["alpha"], GetProposals()))["proposals"]
    (row,) = rows
    return dict(row)


def state_of(chain: Chain, name: str) -> MemberState | None:
    member = chain.member_by_name(name)
    return None if member is None else member.state


def test_the_quorum_rule_stays_when_a_member_leaves() -> None:
    sim = sim_of(4)
    assert isinstance(sim.world.ask(sim["delta"], Leave()), Success)
    chain = sim.node("alpha").context.chain
    sim.world.run_until(lambda: chain.member_by_name("delta") is None)
    assert (len(chain.members()), chain.validators().rule.members) == (3, 4)


def test_a_node_that_is_told_of_a_later_block_asks_for_those_before_it() -> None:
    sim = sim_of(3)
    context, greeting = sim.node("beta").context, sim.node("beta").services.find(Handshake)
    link = next(iter(context.links.members()))
    whole = context.chain
    *_, (block, certificate) = whole.all_blocks()
    news = ChainBlocks(height=whole.height, blocks=(BlockRecord(block=block, certificate=certificate),))
    context.chain = Chain.from_genesis(whole.genesis.raw)
    for missing in (True, False):
        out = Outbox()
        greeting.on_chain_blocks(link, news, sim.world.now, out)
        assert out.grew is not missing
        asked = [effect.message for effect in out.effects if isinstance(effect, Send)]
        request = pack(MessageType.CHAIN_REQUEST, ChainRequest(from_height=1, leaps=StateSyncMode.FAR))
        assert asked == ([request] if missing else [])
        for known, proof in whole.all_blocks()[:-1]:
            context.chain.append(known, proof)


@pytest.mark.long
def test_decisions_survive_a_crash_of_all_nodes() -> None:
    sim = sim_of(4)
    decided = result(propose(sim, "gamma"))
    for name in NAMES[:4]:
        sim.world.crash(sim[name])
    for name in NAMES[:4]:
        sim.world.start(sim[name])
    sim.world.run_until(lambda: len(sim.nodes()) == 4 and everyone_at(sim, decided["height"]))
    sim.world.run(10 * SECOND)
    assert result(propose(sim, "beta"))["height"] == decided["height"] + 1


@pytest.mark.long
def test_an_old_federation_is_handed_over_once_all_members_are_ready() -> None:
    sim = formed(*NAMES[:3], config=CREATORS_RULE)
    chain = sim.node("alpha").context.chain
    before = chain.federation_id, [member.name for member in chain.members()]
    assert not chain.governed
    sim.config = NodeConfig(voting=VotingPolicy(default=Choice.APPROVE))
    for name in NAMES[:3]:
        sim.world.stop(sim[name])
        sim.world.start(sim[name])
    sim.world.run_until(lambda: all(node.context.chain.governed for node in sim.nodes()))
    chain = sim.node("beta").context.chain
    assert (chain.federation_id, [member.name for member in chain.members()]) == before
    sim.world.run(10 * SECOND)
    assert result(propose(sim, "gamma"))["status"] == "APPROVED"


@pytest.mark.parametrize(
    ("subject", "action", "details", "why"),
    [
        ("PRIORITY_CHANGE", "dance", {}, "unknown action 'dance'"),
        ("FEDERATION_POLICY", "set_priority", URGENT, "requires the subject PRIORITY_CHANGE"),
        ("PRIORITY_CHANGE", "set_priority", {**URGENT, "kind": "cat"}, r"Invalid enum value 'cat' - at `\$.kind`"),
        ("PRIORITY_CHANGE", "set_priority", {**URGENT, "colour": "red"}, "unknown field 'colour'"),
        (
            "FEDERATION_POLICY",
            "set_parameter",
            {"name": "quorum", "value": "none"},
            "invalid value 'none' for quorum",
        ),
        ("FEDERATION_POLICY", "set_parameter", {"name": "gravity", "value": 1}, "parameter 'gravity' is unknown"),
    ],
)
def test_invalid_details_are_refused_with_the_name_of_the_field(
    subject: str, action: str, details: Mapping[str, object], why: str
) -> None:
    sim = sim_of(1)
    failure = refused(sim.world.ask(sim["alpha"], Propose(subject=subject, action=action, details=details)))
    assert failure.kind is FailureKind.USAGE
    assert re.search(why, failure.message), failure.message
