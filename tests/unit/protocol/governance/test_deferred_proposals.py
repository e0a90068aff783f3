"""Approving the first custom action also adopts the rules that it needs."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from consensus.governance.proposals import Choice, seal_proposal
from crdt.ops import Op, OpKind
from mesh.protocol.commands import GetDecisions, GetProposals, Propose, Vote
from mesh.protocol.governance import deferred
from mesh.protocol.governance.voting import Voting
from mesh.protocol.outbox import Outbox
from mesh.protocol.replication.writer import Writer
from tests.support.governed import propose, refused, result, sim_of, status
from tests.support.outcomes import failed_with
from tests.support.small_swarms import SimFederation
from wire.errors import FailureKind
from wire.time import SECOND

V2 = {"version": "v2"}


def ask(sim: SimFederation, name: str, command: Any) -> Any:
    return result(sim.world.ask(sim[name], command, limit=60 * SECOND))


def deploy(details: Any = V2, **fields: Any) -> Propose:
    return Propose(**{"subject": "CUSTOM", "action": "deploy", "details": details, "deadline_s": 600, **fields})


def rules(sim: SimFederation) -> set[int]:
    return {node.context.chain.standing.protocol_version for node in sim.nodes()}


def decision(sim: SimFederation, name: str, proposal: str) -> Any:
    return ask(sim, name, GetDecisions(proposal=proposal[:8], wait_s=30))


def assert_nothing_is_left(sim: SimFederation, proposal: str) -> None:
    sim.world.run(2 * SECOND)
    assert not deferred.is_published(sim.node("alpha").context, bytes.fromhex(proposal))
    assert not any(node.services.find(Voting).records() for node in sim.nodes())


def test_one_vote_each_adopts_the_rules_and_decides_the_action() -> None:
    sim = sim_of(2, None, version=2)
    proposed = ask(sim, "alpha", deploy())
    proposal = proposed["proposal"]
    voted = ask(sim, "beta", Vote(proposal=proposal[:8], choice="approve", reason="tests pass"))
    (row,), (waiting,) = ask(sim, "beta", GetProposals())["proposals"], status(sim, "alpha")["proposals"]
    assert (row["subject"], row["action"], row["details"], waiting["own_vote"]) == ("CUSTOM", "deploy", V2, "due")
    assert {(one["proposal"], one["adopts_rules"]) for one in (proposed, voted, row, waiting)} == {(proposal, 7)}
    assert rules(sim) == {2}
    ask(sim, "alpha", Vote(proposal=proposal, choice="approve"))
    decided = decision(sim, "beta", proposal)
    assert (decided["proposal"], decided["status"], decided["details"]) == (proposal, "APPROVED", V2)
    assert {one["reason"] for one in decided["votes"]} == {"tests pass", None}
    assert_nothing_is_left(sim, proposal)
    assert rules(sim) == {7}
    assert "adopts_rules" not in ask(sim, "alpha", deploy())


@pytest.mark.matrix
@pytest.mark.parametrize("outcome", ["REJECTED", "EXPIRED"])
def test_rules_change_only_if_the_deferred_proposal_is_approved(outcome: str) -> None:
    sim = sim_of(2, None, version=2)
    proposal = ask(sim, "alpha", deploy(deadline_s=5))["proposal"]
    ask(sim, "beta", Vote(proposal=proposal, choice="reject" if outcome == "REJECTED" else "approve"))
    assert decision(sim, "alpha", proposal)["status"] == outcome
    assert_nothing_is_left(sim, proposal)
    assert rules(sim) == {2}


@pytest.mark.long
def test_votes_survive_restarts_and_do_not_need_the_proposer() -> None:
    sim = sim_of(4, None, version=2)
    proposal = ask(sim, "alpha", deploy())["proposal"]
    sim.world.run(SECOND)
    sim.world.stop(sim["alpha"])
    for name in ("beta", "gamma"):
        ask(sim, name, Vote(proposal=proposal, choice="approve", keep=True))
        sim.restart(name)
        sim.world.run(15 * SECOND)
    ask(sim, "delta", Vote(proposal=proposal, choice="approve", keep=True))
    decided = decision(sim, "delta", proposal)
    assert (decided["action"], decided["status"]) == ("deploy", "APPROVED")


@pytest.mark.long
def test_two_deferred_proposals_are_decided_separately() -> None:
    sim = sim_of(2, None, version=2)
    first, second, third = (ask(sim, "alpha", deploy({"n": number}))["proposal"] for number in range(3))
    for proposal, choice, outcome in (
        (first, "reject", "REJECTED"),
        (second, "approve", "APPROVED"),
        (third, "approve", "APPROVED"),
    ):
        for name in ("alpha", "beta"):
            ask(sim, name, Vote(proposal=proposal, choice=choice))
        decided = decision(sim, "alpha", proposal)
        assert (decided["status"], decided["void"]) == (outcome, None)


@pytest.mark.long
def test_approving_only_the_rules_does_not_approve_the_action() -> None:
    """Nodes that do not know deferred proposals vote like this."""
    sim = sim_of(2, None, version=2)
    proposal = ask(sim, "alpha", deploy())["proposal"]
    ask(sim, "alpha", Vote(proposal=proposal, choice="approve"))
    ask(sim, "beta", Vote(proposal=deferred.paired_id(bytes.fromhex(proposal)).hex(), choice="approve"))
    sim.world.run(3 * SECOND)
    (row,) = ask(sim, "beta", GetProposals())["proposals"]
    assert (rules(sim), row["proposal"], row["waits_for"]) == ({7}, proposal, ["beta"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("policy", "outcome", "version"),
    [
        ({"custom:deploy": Choice.APPROVE}, "APPROVED", 7),
        ({"set_protocol_version": Choice.APPROVE}, "EXPIRED", 2),
        ({"custom:deploy": Choice.APPROVE, "set_protocol_version": Choice.REJECT}, "REJECTED", 2),
    ],
)
def test_policy_decides_outcome_and_rules(policy: dict[str, Choice], outcome: str, version: int) -> None:
    sim = sim_of(2, None, version=2, **policy)
    assert ask(sim, "alpha", deploy(deadline_s=5, wait=True))["status"] == outcome
    assert rules(sim) == {version}


@pytest.mark.long
def test_built_in_actions_accept_swarm_names() -> None:
    sim = sim_of(2, version=2)
    beta = sim.node("beta").context.me.swarm
    assert result(propose(sim, "alpha", "set_policy", swarm="beta", max_agents=1))["details"]["swarm"] == beta.hex()
    assert sim.node("alpha").context.chain.standing.policy_of(beta).max_agents == 1
    assert failed_with(
        refused(propose(sim, "alpha", "set_policy", swarm="betta")),
        FailureKind.USAGE,
        "no federation member",
        "'betta'",
    )
    assert ask(sim, "alpha", deploy({"swarm": "beta"}, wait=True))["details"] == {"swarm": "beta"}


@pytest.mark.long
@pytest.mark.parametrize("where", ["log", "chain"])
def test_a_proposer_cannot_replace_the_action_that_a_voter_has_read(where: str) -> None:
    sim = sim_of(2, None, version=2)
    proposal = ask(sim, "alpha", deploy())["proposal"]
    sim.world.run(SECOND)
    assert ask(sim, "beta", GetProposals())["proposals"][0]["details"] == V2
    alpha = sim.node("alpha")
    (adoption,) = alpha.context.chain.standing.open.values()
    body = deferred.deferred_by(alpha.context, adoption.proposal).body
    if where == "log":
        swapped = seal_proposal(replace(body, details=b'{"version":"v3"}'), alpha.context.me.queen_key)
    else:
        swapped, other = b"withdrawn", replace(adoption.proposal.body, proposal=body.proposal)
        alpha.services.find(Voting)._submit(other, sim.world.now, Outbox())
    alpha.services.find(Writer).write([Op("proposals", proposal, OpKind.PUT, swapped, ())], sim.world.now, Outbox())
    sim.world.run(20 * SECOND)
    assert sim.node("beta").context.replica.get(body.proposer, "proposals", proposal).value == swapped
    vote = Vote(proposal=proposal, choice="approve")
    assert "no vote was cast" in refused(sim.world.ask(sim["beta"], vote, limit=60 * SECOND)).message
