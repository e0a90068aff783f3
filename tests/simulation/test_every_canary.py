"""The checkers catch every injected bug, in its stored scenario and by a search.

`make soak` searches for all faults, and minimizes each scenario fully. Other runs search only for faults without a
stored scenario, and stop at a small number of actions.
"""

from __future__ import annotations

from contextlib import suppress

import pytest
from msgspec.structs import replace

from chaos.canaries import CANARIES, Canary
from chaos.fuzzing.bug_search import hunt, noticed
from chaos.fuzzing.minimize import Minimizer
from chaos.scenarios.scenario import dump, load
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.runner import rules_of, run
from tests.support.caught import FOLDER, MOST_ACTIONS, Enough, enough, scenario_of
from wire.errors import UsageError

KEPT = sorted(file.stem for file in FOLDER.glob("*.json"))
# This bug depends on the timing of a long transfer, so removing unrelated traffic often hides it.
MORE_ACTIONS = {"one-staging-area": 25}
# Other tests that show that the nodes do not have these bugs.
COVERED = {
    "acknowledged-alone": pytest.mark.covered_by(
        "tests/unit/lending/protocol/shared/test_fleet_failover.py"
        "::test_a_leader_without_a_majority_sends_nothing_to_lenders_or_clients",
    ),
    "backup-not-awaited": pytest.mark.covered_by(
        "tests/unit/lending/protocol/backups/test_acknowledgements.py"
        "::test_a_change_is_acknowledged_only_once_a_silent_backup_is_no_longer_eligible",
    ),
    "ballot-after-the-deadline": pytest.mark.covered_by(
        "tests/unit/consensus/test_block_rules.py::test_a_ballot_in_the_block_of_the_deadline_is_too_late",
    ),
    "caller-answers-for-owner": pytest.mark.covered_by(
        "tests/unit/lending/protocol/hosted/test_hosted_privacy.py"
        "::test_only_a_question_for_the_caller_can_be_answered_by_it",
    ),
    "cancellation-wins": pytest.mark.covered_by(
        "tests/unit/lending/protocol/coding/test_change_requests.py::test_cancellation_that_crosses_a_decision",
    ),
    "claims-bind-for-ever": pytest.mark.covered_by(
        "tests/unit/protocol/core/test_claims.py"
        "::test_an_unproven_claim_by_one_of_four_members_blocks_a_node_only_briefly",
    ),
    "lost-turn-kept": pytest.mark.covered_by(
        "tests/unit/lending/protocol/hosted/test_hosted_lost_sessions.py"
        "::test_the_next_turn_cancels_the_turns_that_the_caller_has_lost",
    ),
    "move-without-a-permit": pytest.mark.covered_by(
        "tests/unit/lending/protocol/lender/test_permits.py::test_third_party_cannot_push_an_agent_onto_a_lender",
    ),
    "new-view-ignores-prepared": pytest.mark.covered_by(
        "tests/simulation/test_twins_enumerated.py::test_vote_that_ignores_locks_causes_two_decisions",
    ),
    "nothing-reserved": pytest.mark.covered_by(
        "tests/unit/lending/protocol/borrower/scheduling/test_budgets.py"
        "::test_what_a_lost_lender_may_spend_stays_reserved_until_it_reports",
    ),
    "private-error-reported": pytest.mark.covered_by(
        "tests/unit/lending/protocol/hosted/test_hosted_privacy.py"
        "::test_the_caller_reads_only_an_error_that_was_written_for_it",
    ),
    "quorum-of-the-reachable": pytest.mark.covered_by(
        "tests/unit/protocol/governance/test_deciding.py::test_five_queens_split_into_two_and_three_decide_nothing",
        "tests/simulation/test_twins_enumerated.py::test_a_sample_of_the_exhaustive_runs_breaks_no_invariant",
    ),
    "replaced-on-hearsay": pytest.mark.covered_by(
        "tests/simulation/test_autopilot.py::test_reboots_partitions_pauses_and_clock_jumps_replace_no_voter",
    ),
    "session-order-lost": pytest.mark.covered_by(
        "tests/unit/lending/protocol/borrower/test_sessions.py"
        "::test_tasks_run_in_order_and_each_starts_from_the_last_successful_state",
    ),
    "stalled-backup-stays-eligible": pytest.mark.covered_by(
        "tests/unit/lending/protocol/backups/test_acknowledgements.py"
        "::test_a_backup_that_has_missed_a_grant_takes_over_only_by_force_and_does_not_repeat_it",
    ),
    "successor-never-comes": pytest.mark.covered_by(
        "tests/unit/protocol/failover/test_backup.py::test_a_killed_queen_is_replaced",
    ),
    "successor-reads-no-majority": pytest.mark.covered_by(
        "tests/simulation/test_shared_log.py"
        "::test_a_successor_serves_within_ten_seconds_and_has_the_entries_that_it_missed",
    ),
    "tasks-under-way-lost": pytest.mark.covered_by(
        "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py::test_every_task_ends_while_machines_crash",
    ),
    "unknown-session-erased": pytest.mark.covered_by(
        "tests/unit/lending/protocol/hosted/test_hosted_lost_sessions.py"
        "::test_a_restored_caller_continues_a_newer_session_until_it_removes_it",
    ),
    "waits-for-the-dead": pytest.mark.covered_by(
        "tests/unit/lending/protocol/borrower/scheduling/test_tasks.py"
        "::test_a_lender_that_dies_in_the_middle_is_replaced",
    ),
    "work-left-behind": pytest.mark.covered_by(
        "tests/unit/lending/protocol/backups/test_work_after_a_takeover.py"
        "::test_a_plan_continues_with_one_run_per_step",
    ),
}
SEARCH_AGAIN = "if the nodes changed: .venv/bin/python -m tests.support.caught {}"


@pytest.mark.parametrize("name", KEPT)
def test_an_injected_bug_is_detected_in_its_stored_scenario(name: str) -> None:
    scenario = scenario_of(name)
    assert scenario.canary == name
    assert noticed(CANARIES[name], scenario) is not None, SEARCH_AGAIN.format(name)


@pytest.mark.parametrize("name", [pytest.param(name, marks=COVERED.get(name, ())) for name in KEPT])
def test_a_stored_scenario_passes_without_its_injected_bug(name: str) -> None:
    assert run(replace(scenario_of(name), canary=None)).violation is None, SEARCH_AGAIN.format(name)


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.soak] * (name in KEPT)) for name in CANARIES])
def test_an_injected_bug_is_caught_explained_and_replayed(name: str) -> None:
    catch = hunt(CANARIES[name])
    assert catch is not None, "it survived"
    search = Minimizer(catch.scenario, enough if name not in KEPT else lambda search: None)
    with suppress(Enough):
        assert search.search()
    assert len(search.best.actions) <= MORE_ACTIONS.get(name, MOST_ACTIONS)
    again = run(load(dump(search.best)))
    assert (again.digest, again.violation) == (search.best.digest, search.violation)
    assert again.violation is not None
    assert again.violation.checker == catch.violation.checker


class Misfit(Rules):
    """Patches an attribute that the node does not have."""

    def booted(self, process: Process) -> None:
        process.node.no_such_part.clear()


def test_an_outdated_injected_bug_is_not_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.fuzzing.bug_search.MOST_SEEDS", 1)
    assert hunt(Canary(name="misfit", what="-", rules=Misfit)) is None


def test_rules_of_returns_the_rules_of_the_named_canary() -> None:
    assert rules_of(None) is Rules
    assert all(rules_of(name) is canary.rules and name == canary.name for name, canary in CANARIES.items())
    with pytest.raises(UsageError, match="parrot"):
        rules_of("parrot")
