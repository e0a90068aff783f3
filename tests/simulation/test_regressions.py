"""Scenarios that once broke an invariant still pass. Each file says why it is kept.

A scenario with an injected bug must fail instead: the checkers must detect the bug.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.scenarios.scenario import Scenario, dump, load
from chaos.simulator.runner import run

FILES = sorted((Path(__file__).parent / "regressions").glob("*.json"))
assert FILES
# These bugs also have a regression test of their own.
COVERED = {
    "a-backup-has-no-votes-to-forget": pytest.mark.covered_by(
        "tests/unit/protocol/failover/test_backup.py::test_backup_killed_during_sync_does_not_suspect_lost_votes",
    ),
    "a-clean-end-vouches-for-no-vote": pytest.mark.covered_by(
        "tests/simulation/test_governed_scenarios.py::test_a_clean_shutdown_does_not_prove_that_no_vote_was_lost",
    ),
    "a-replaced-queens-own-agent-asks-for-an-effect": pytest.mark.covered_by(
        "tests/unit/chaos/checkers/test_checker_exemptions.py"
        "::test_a_replaced_queen_may_be_granted_an_effect_of_its_own_task",
    ),
    "a-twin-asks-for-a-change-again": pytest.mark.covered_by(
        "tests/unit/chaos/checkers/test_checker_exemptions.py"
        "::test_an_owner_may_review_a_task_again_if_its_borrower_has_a_twin",
    ),
    "a-word-is-no-proof": pytest.mark.covered_by(
        "tests/unit/protocol/core/test_claims.py::test_a_false_claim_keeps_a_node_read_only_until_it_is_checked",
        "tests/unit/protocol/core/test_claims.py::test_a_node_that_may_sign_ignores_claims_without_proof",
    ),
    "accused-of-what-was-refuted": pytest.mark.covered_by(
        "tests/unit/protocol/failover/test_detector.py::test_accusations_add_up_even_if_a_member_missed_a_refutation",
    ),
    "reinstated-before-its-peers-know": pytest.mark.covered_by(
        "tests/unit/chaos/checkers/test_checker_exemptions.py"
        "::test_a_reinstated_member_may_disconnect_a_silent_peer_that_has_not_learned_of_it",
    ),
    "the-only-lender-is-banned": pytest.mark.covered_by(
        "tests/unit/chaos/checkers/test_checker_exemptions.py"
        "::test_no_task_is_expected_to_run_on_a_lender_whose_log_has_forked",
    ),
}


def scenario_of(file: Path) -> Scenario:
    return load(file.read_bytes())


@pytest.mark.parametrize(
    "file", [pytest.param(file, id=file.stem, marks=COVERED.get(file.stem, ())) for file in FILES]
)
def test_a_stored_scenario_fails_only_if_it_has_an_injected_bug(file: Path) -> None:
    scenario = scenario_of(file)
    report = run(scenario)
    assert (report.violation is not None) == (scenario.canary is not None), report.violation


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_each_stored_scenario_has_a_note_and_is_in_canonical_form(file: Path) -> None:
    scenario = scenario_of(file)
    assert len(scenario.note) > 40
    assert scenario.name == file.stem
    assert scenario.digest is None, "the next change of the code would make it wrong"
    assert file.read_bytes() == dump(scenario)
