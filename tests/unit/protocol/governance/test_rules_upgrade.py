"""The voters of an older federation propose rules 8 by themselves, once, and vote as their policies say."""

from dataclasses import replace

import pytest

from consensus.governance.proposals import Choice
from lending.protocol.config import NodeConfig
from mesh.protocol.commands import GetDecisions, Propose, Vote
from mesh.protocol.config import VotingPolicy
from mesh.protocol.governance import rules_upgrade
from tests.support.claimed_releases import claim_releases
from tests.support.governed import proposals, result, sim_of, status
from tests.support.small_swarms import CREATORS_RULE, formed
from wire.time import SECOND

DEFAULT = VotingPolicy(routine=True)  # as in a new config.toml
REJECTS = VotingPolicy(rules={"set_protocol_version": Choice.REJECT}, routine=True)
ASKS = VotingPolicy(rules={"set_protocol_version": None}, routine=True)


def upgrade(sim, *names, voting=DEFAULT, **settings):
    for name in names:
        sim.world.stop(sim[name])
        sim.config = NodeConfig(voting=voting, **settings)
        sim.world.start(sim[name])


def rules_after(sim, seconds):
    sim.world.run(seconds * SECOND)
    return {node.context.chain.standing.protocol_version for node in sim.nodes()}


def outcomes(sim, name="alpha"):
    rows = result(sim.world.ask(sim[name], GetDecisions()))["decisions"]
    return [row["status"] for row in rows if row["action"] == "set_protocol_version"]


def test_a_new_federation_starts_with_rules_8():
    sim = formed("alpha")
    assert (rules_after(sim, 20), outcomes(sim)) == ({8}, [])


@pytest.mark.matrix
@pytest.mark.parametrize(("voters", "version"), [(2, 2), (1, 1), (4, 1), (3, 7)])
def test_the_voters_adopt_rules_8_with_one_proposal_and_ask_no_operator(voters, version):
    sim = sim_of(voters, None, version=version)
    upgrade(sim, *sim.hosts)
    assert (rules_after(sim, 60), outcomes(sim)) == ({8}, ["APPROVED"])
    assert not any(host.proposals for host in sim.hosts.values())
    assert "old_rules" not in status(sim, "alpha")["warning_codes"]


@pytest.mark.long
def test_a_federation_that_stopped_under_its_creators_rule_adopts_them():
    sim = formed("alpha", "beta", "gamma", config=CREATORS_RULE, version=1)
    assert rules_after(sim, 30) == {1}
    for host in sim.hosts.values():
        sim.world.stop(host)
    sim.config = NodeConfig(voting=DEFAULT)
    for host in sim.hosts.values():
        sim.world.start(host)
    assert (rules_after(sim, 60), outcomes(sim)) == ({8}, ["APPROVED"])


@pytest.mark.long
def test_nothing_is_proposed_without_a_quorum():
    sim = sim_of(2, None, version=2)
    sim.world.stop(sim["beta"])
    upgrade(sim, "alpha")
    assert (rules_after(sim, 120), proposals(sim, "alpha")) == ({2}, [])
    sim.world.start(sim["beta"])
    assert (rules_after(sim, 60), outcomes(sim)) == ({8}, ["APPROVED"])


@pytest.mark.long
def test_voters_on_the_previous_release_are_not_asked_until_a_quorum_is_upgraded(monkeypatch):
    sim, claimed = sim_of(4, None, version=2), claim_releases(monkeypatch)
    claimed |= dict.fromkeys(("gamma", "delta"), "zenmesh/0.11.0")
    upgrade(sim, "alpha", "beta")
    assert (rules_after(sim, 60), proposals(sim, "alpha"), outcomes(sim)) == ({2}, [], [])
    del claimed["gamma"]
    upgrade(sim, "gamma")
    assert (rules_after(sim, 60), outcomes(sim, "delta")) == ({8}, ["APPROVED"])


@pytest.mark.long
def test_a_rejected_proposal_is_repeated_only_after_the_pause_even_across_restarts(monkeypatch):
    monkeypatch.setattr(rules_upgrade, "PAUSE_MS", 200_000)
    sim = sim_of(2, None, version=2)
    upgrade(sim, "beta", voting=REJECTS)
    upgrade(sim, "alpha")
    assert (rules_after(sim, 60), outcomes(sim)) == ({2}, ["REJECTED"])
    upgrade(sim, "alpha", "beta")
    assert (rules_after(sim, 120), outcomes(sim)) == ({2}, ["REJECTED"])
    assert (rules_after(sim, 90), outcomes(sim)) == ({8}, ["REJECTED", "APPROVED"])


@pytest.mark.long
@pytest.mark.parametrize("is_answered", [True, False])
def test_one_proposal_waits_for_an_operator_who_wants_to_be_asked(is_answered):
    sim = sim_of(2, None, version=2)
    upgrade(sim, "alpha", admission_deadline_s=120)
    upgrade(sim, "beta", voting=ASKS, admission_deadline_s=120)
    assert rules_after(sim, 90) == {2}
    (proposal,) = proposals(sim, "beta")
    assert [len(sim[name].proposals) for name in ("alpha", "beta")] == [0, 1]
    if is_answered:
        result(sim.world.ask(sim["beta"], Vote(proposal=proposal, choice="approve")))
    expected = ({8}, ["APPROVED"]) if is_answered else ({2}, ["EXPIRED"])
    assert (rules_after(sim, 180), outcomes(sim), proposals(sim, "beta")) == (*expected, [])


@pytest.mark.parametrize("voting", [REJECTS, VotingPolicy(default=Choice.ABSTAIN, routine=True)])
def test_a_voter_that_would_not_approve_proposes_nothing(voting):
    sim = sim_of(1, None, version=2)
    upgrade(sim, "alpha", voting=voting)
    assert (rules_after(sim, 30), outcomes(sim)) == ({2}, [])


@pytest.mark.parametrize("version", [7, 9])
def test_other_versions_are_left_to_the_operator(version):
    sim = sim_of(1, None, version=2)
    upgrade(sim, "alpha", proposes_rules=False)
    sim.config = replace(sim.config, rules=9)
    sim.restart("alpha")
    sim.settle()
    command = Propose(subject="FEDERATION_POLICY", action="set_protocol_version", details={"version": version})
    result(sim.world.ask(sim["alpha"], command))
    assert (rules_after(sim, 10), len(sim["alpha"].proposals)) == ({2}, 1)


@pytest.mark.long
def test_a_deferred_custom_action_is_decided_although_rules_8_arrive_first():
    sim = sim_of(2, None, version=2)
    command = Propose(subject="CUSTOM", action="deploy", details={}, deadline_s=600)
    proposal = result(sim.world.ask(sim["alpha"], command))["proposal"]
    upgrade(sim, "alpha", "beta")
    assert rules_after(sim, 60) == {8}
    for name in sim.hosts:
        result(sim.world.ask(sim[name], Vote(proposal=proposal, choice="approve")))
    sim.world.run(10 * SECOND)
    last = result(sim.world.ask(sim["beta"], GetDecisions()))["decisions"][-1]
    assert (last["proposal"], last["status"]) == (proposal, "APPROVED")
