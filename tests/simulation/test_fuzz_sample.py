"""Random scenarios break no invariant. `make test-all` runs a few seeds, and `make soak` new ones each week."""

from __future__ import annotations

from datetime import date

import pytest

from chaos.fuzzing.campaign import Plan, campaign, judge

COVERED = pytest.mark.covered_by(
    "tests/simulation/test_fuzz_sample.py::test_a_sample_of_seeds_breaks_no_invariant",
    "tests/simulation/test_named_scenarios.py::test_a_named_scenario_breaks_no_invariant_and_settles",
)
LATE_REVIEW = pytest.mark.covered_by(
    "tests/unit/lending/protocol/coding/test_change_request_trust.py"
    "::test_owner_cannot_add_a_review_to_a_task_that_finished_without_a_change",
)
# The number of swarms, the seed, and whether the queens govern (None: the seed decides).
SAMPLE = [(4, 4, True), (3, 2, False)]
SAMPLE += [pytest.param(5, 101, None, marks=COVERED), pytest.param(10, 1, True, marks=COVERED)]
SAMPLE += [pytest.param(7, 10571175, True, marks=[COVERED, LATE_REVIEW])]
WEEKLY_SEEDS = 100  # per case; all cases together take about two hours of CPU time


@pytest.mark.parametrize(("swarms", "seed", "govern"), SAMPLE)
def test_a_sample_of_seeds_breaks_no_invariant(swarms: int, seed: int, govern: bool | None) -> None:
    verdict = judge(plan := Plan(swarms=swarms, govern=govern), seed)
    assert verdict.violation is None, command_for(plan, seed)
    assert verdict.virtual >= 60_000_000


@pytest.mark.soak
@pytest.mark.parametrize("govern", [None, True])
@pytest.mark.parametrize("swarms", [3, 4, 5, 7, 10])
def test_this_weeks_seeds_break_no_invariant(swarms: int, govern: bool | None) -> None:
    first = date.today().toordinal() // 7 * WEEKLY_SEEDS
    plan = Plan(swarms=swarms, govern=govern)
    verdicts = list(campaign(plan, range(first, first + WEEKLY_SEEDS), jobs=2))
    assert [command_for(plan, verdict.seed) for verdict in verdicts if verdict.violation is not None] == []
    assert len(verdicts) == WEEKLY_SEEDS


def command_for(plan: Plan, seed: int) -> str:
    option = {None: "", True: " --govern", False: " --no-govern"}[plan.govern]
    return f"zenmesh chaos fuzz{option} --swarms {plan.swarms} --from {seed} --seeds 1"
