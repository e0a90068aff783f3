"""Runs seeds with an injected bug until a checker detects it."""

from __future__ import annotations

from dataclasses import dataclass

from chaos.canaries import Canary
from chaos.checkers import ALL, OWN_INVARIANTS, Violation
from chaos.checkers.federation.one_federation import OneFederation
from chaos.checkers.federation.rollout import SafeRollout
from chaos.checkers.workers.hosted import HOSTED_CHECKERS
from chaos.checkers.workers.shared_tasks import SHARED_CHECKERS
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run

MOST_SEEDS = 100
_WITNESSES = {
    OWN_INVARIANTS,
    OneFederation.name,
    SafeRollout.name,
    *(checker.name for checker in (*ALL, *SHARED_CHECKERS, *HOSTED_CHECKERS)),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Catch:
    """The scenario and violation that exposed an injected bug, and the number of seeds tried."""

    seeds: int
    scenario: Scenario
    violation: Violation


def hunt(canary: Canary) -> Catch | None:
    """Run one seed after another until a checker detects the injected bug. Return None if no seed exposes it."""
    for seed in range(1, MOST_SEEDS + 1):
        scenario = canary.scenario(seed)
        if scenario is None:
            continue
        violation = noticed(canary, scenario)
        if violation is not None:
            return Catch(seeds=seed, scenario=scenario, violation=violation)
    return None


def noticed(canary: Canary, scenario: Scenario) -> Violation | None:
    """Run `scenario` with the injected bug, and return the violation that a checker reports.

    An unexpected exception does not count as detecting the bug. Its cause could simply be that the code that injects
    the bug is out of date with the node's code.
    """
    violation = run(scenario, rules=canary.rules).violation
    return violation if violation is not None and violation.checker in _WITNESSES else None
