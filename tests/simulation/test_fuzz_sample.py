"""Random scenarios break no invariant. `make test-all` runs a few seeds, and `make soak` runs many."""

from __future__ import annotations

import pytest

from chaos.fuzzing.campaign import Plan, campaign, judge

# The number of swarms, the seed, and whether the queens govern (None: the seed decides).
SAMPLE = [(5, 101, None), (4, 4, True), (10, 1, True), (3, 2, False)]
FULL = dict.fromkeys((3, 4, 5, 7, 10), range(1, 1_001))
GOVERNED = {3: range(1, 1_001), 4: range(1, 1_001), 5: range(1, 1_001), 7: range(1, 501), 10: range(1, 301)}


@pytest.mark.parametrize(("swarms", "seed", "govern"), SAMPLE)
def test_a_sample_of_seeds_breaks_no_invariant(swarms: int, seed: int, govern: bool | None) -> None:
    verdict = judge(Plan(swarms=swarms, govern=govern), seed)
    option = {None: "", True: " --govern", False: " --no-govern"}[govern]
    assert verdict.violation is None, f"zenmesh chaos fuzz{option} --swarms {swarms} --from {seed} --seeds 1"
    assert verdict.virtual >= 60_000_000


@pytest.mark.soak
@pytest.mark.parametrize("swarms", FULL)
def test_every_seed_breaks_no_invariant(swarms: int) -> None:
    all_hold(Plan(swarms=swarms), FULL[swarms])


@pytest.mark.soak
@pytest.mark.parametrize("swarms", GOVERNED)
def test_every_governed_seed_breaks_no_invariant(swarms: int) -> None:
    all_hold(Plan(swarms=swarms, govern=True), GOVERNED[swarms])


def all_hold(plan: Plan, seeds: range) -> None:
    verdicts = list(campaign(plan, seeds, jobs=2))
    assert [verdict for verdict in verdicts if verdict.violation is not None] == []
    assert len(verdicts) == len(seeds)
