"""Parallel fuzzing gives the same results as serial fuzzing, and starts no run after a violation or the
time limit.
"""

from __future__ import annotations

import itertools
import subprocess
import sys
from collections.abc import Iterator

import pytest

from chaos.checkers import Violation
from chaos.fuzzing.campaign import Plan, Verdict, campaign, judge

PLAN = Plan(swarms=2, faults_s=3)


@pytest.mark.long
def test_parallel_and_serial_runs_give_the_same_verdicts() -> None:
    alone = list(campaign(PLAN, range(5), jobs=1))
    together = sorted(campaign(PLAN, range(5), jobs=2), key=lambda verdict: verdict.seed)
    assert [verdict.seed for verdict in alone] == [0, 1, 2, 3, 4]
    assert together == alone


@pytest.mark.long
@pytest.mark.parametrize("jobs", [1, 2])
def test_an_endless_campaign_stops_at_its_time_limit(jobs: int) -> None:
    verdicts = list(campaign(PLAN, itertools.count(), jobs=jobs, enough=lambda: True))
    assert 1 <= len(verdicts) <= 4 * jobs
    assert sorted(verdict.seed for verdict in verdicts) == list(range(len(verdicts)))


@pytest.mark.long
def test_the_workers_end_when_their_parent_is_killed() -> None:
    script = (
        f"from chaos.fuzzing.campaign import Plan, campaign\nfor _ in campaign({PLAN}, range(10**6), jobs=2): print()"
    )
    with subprocess.Popen([sys.executable, "-uc", script], stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline()
        parent.kill()
        parent.communicate(timeout=60)  # each worker holds the pipe open


def failing(plan: Plan, seed: int) -> Verdict:
    violation = Violation("made-up", 1, "", "seed 3 fails") if seed == 3 else None
    return Verdict(seed=seed, violation=violation, virtual=0, events=0, digest="")


def test_no_seed_is_started_after_the_first_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.fuzzing.campaign.judge", failing)

    def seeds() -> Iterator[int]:
        yield from range(4)
        raise AssertionError("a seed was begun after the violation")

    assert [verdict.seed for verdict in campaign(PLAN, seeds(), jobs=1)] == [0, 1, 2, 3]


@pytest.mark.long
def test_running_seeds_finish_after_the_first_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.fuzzing.campaign.judge", failing)  # spawned processes find it in this module
    told = sorted(verdict.seed for verdict in campaign(PLAN, range(100_000), jobs=2))
    assert told == list(range(len(told)))
    assert 4 <= len(told) < 100_000


@pytest.mark.long
def test_a_verdict_depends_only_on_its_seed() -> None:
    assert judge(PLAN, 7).seed == 7
    assert judge(PLAN, 7) == judge(PLAN, 7) != judge(PLAN, 8)
