"""Voters that propose the current rules by themselves adopt them under random faults, and break no property."""

import pytest
from msgspec.structs import replace

from chaos.scenarios.generator import generate
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Policy
from chaos.simulator.runner import run
from consensus.governance.proposals import Subject
from mesh.protocol.governance.rules_upgrade import RulesUpgrade
from mesh.protocol.governance.voting import Voting
from tests.support.needs import SOAK


def governed(seed):
    return replace(generate(seed, 4, faults_s=30, govern=True), policy=Policy.APPROVE)


def fleet(seed):
    """Without autopilot, a simulated fleet starts with rules 6. Its shared tasks adopt rules 7 on demand."""
    return replace(named("shared", seed=seed), autopilot=False, rollout=(), liar=None)


COVERED = pytest.mark.covered_by(
    "tests/simulation/test_automatic_rules.py::test_voters_adopt_rules_8_with_few_proposals_despite_faults",
    "tests/unit/protocol/governance/test_rules_upgrade.py"
    "::test_the_voters_adopt_rules_8_with_one_proposal_and_ask_no_operator",
    "tests/unit/protocol/failover/test_eligibility.py"
    "::test_the_voters_adopt_rules_9_once_they_have_seen_every_node_upgraded",
    "tests/simulation/test_fuzz_sample.py::test_a_sample_of_seeds_breaks_no_invariant",
)


@pytest.mark.parametrize("seed", range(1, 100 if SOAK else 2))
@pytest.mark.parametrize("draw", [pytest.param(governed, marks=COVERED), fleet])
def test_voters_adopt_rules_8_with_few_proposals_despite_faults(monkeypatch, draw, seed):
    proposers, contexts, open_, begin = [], [], Voting.open, RulesUpgrade.begin

    def counted(self, subject, action, details, *rest):
        if (subject, details) == (Subject.FEDERATION_POLICY, {"version": 8}):
            proposers.append(self._context.me.name)
        return open_(self, subject, action, details, *rest)

    monkeypatch.setattr(Voting, "open", counted)
    monkeypatch.setattr(
        RulesUpgrade, "begin", lambda self, *rest: (contexts.append(self._context), begin(self, *rest))
    )
    scenario = replace(draw(seed), upgrades_rules=True)
    assert run(scenario).violation is None
    assert len(proposers) <= scenario.swarms
    adopted = max(context.chain.standing.protocol_version for context in contexts)
    assert SOAK or adopted == (9 if scenario.backups else 8)
