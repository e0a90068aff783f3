"""Both sides of a change request agree on its state and cost under random faults, and when a cancellation crosses."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from chaos.coding.workloads.reviews import CROSSING_MS, MAX_TOKENS
from chaos.scenarios.actions import Crash, Judge, Step, Turn, Verdict
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from chaos.simulator.trace import Kind
from tests.support.cases import in_soak
from wire.rng import Rng

FAULTS_S = 25


def with_requests(seed: int) -> Scenario:
    """Return a seed's random scenario, with additional requests that are often sent back or cancelled."""
    scenario, rng = named("random", seed=seed, swarms=3, faults_s=FAULTS_S), Rng(seed)
    actions = list(scenario.actions)
    for number in range(4):
        at = 2_000 + 3_000 * number
        host = rng.choice(["s1", "s3"])
        actions.append(Step(at_ms=at, host=host, name=f"request{number}", other="s2", max_tokens=MAX_TOKENS))
        for verdict in Verdict.SEND_BACK, rng.choice([Verdict.ACCEPT, Verdict.SEND_BACK]):
            at += 1_000 + rng.randbelow(4_000)
            cancel_ms = rng.choice(CROSSING_MS) if rng.random() < 0.4 else None
            actions.append(Judge(at_ms=at, host="s2", verdict=verdict, cancel_ms=cancel_ms))
    owners = tuple(sorted({*scenario.owners, "s2"}))
    return replace(scenario, owners=owners, actions=tuple(sorted(actions, key=lambda action: action.at_ms)))


@pytest.mark.covered_by(
    "tests/unit/lending/protocol/coding/test_change_requests.py"
    "::test_owner_revises_and_accepts_while_the_requester_is_offline_and_it_pays_once",
    "tests/unit/lending/protocol/coding/test_change_requests.py::test_cancellation_that_crosses_a_decision",
    "tests/unit/lending/protocol/coding/test_change_requests.py::test_revision_survives_a_crash",
    "tests/simulation/test_request_scenarios.py::test_requests_turns_and_questions_survive_a_takeover",
)
@pytest.mark.parametrize("seed", [27, *in_soak(1, 2, *range(28, 51))])
def test_requests_break_no_invariant(seed: int) -> None:
    assert run(with_requests(seed)).violation is None


@pytest.mark.parametrize("lost_ms", [10_300, *in_soak(*range(9_000, 13_000, 250))])
def test_requests_turns_and_questions_survive_a_takeover(lost_ms: int) -> None:
    lenders = "s2", "s3"
    actions = (
        Turn(at_ms=7_000, host="s1", targets=lenders, takes_ms=500),
        Step(at_ms=8_000, host="s1", name="request", other="s2", max_tokens=MAX_TOKENS),
        Turn(at_ms=9_000, host="s1", targets=lenders, takes_ms=4_000),
        Turn(at_ms=9_000, host="s1", targets=lenders, takes_ms=4_000, conversation="ask-s3", project="s3"),
        Crash(at_ms=lost_ms, host="s1"),
        Judge(at_ms=14_000, host="s2", verdict=Verdict.SEND_BACK),
        Turn(at_ms=28_000, host="s1b", targets=lenders, takes_ms=500),
        Judge(at_ms=30_000, host="s2", verdict=Verdict.ACCEPT),
    )
    scenario = Scenario(
        seed=1,
        swarms=3,
        govern=True,
        backups=("s1",),
        coders=lenders,
        owners=("s2",),
        projects=("s3",),
        core=("s1b", *lenders),
        faults_s=35,
        actions=actions,
    )
    report = run(scenario, keep=True)
    assert report.violation is None
    events = ((one.host, one.values[0]) for one in report.trace.records if one.kind is Kind.NODE)
    assert ("s1b", "taking_over") in events
