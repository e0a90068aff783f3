"""The hunt for a planted bug: how many seeds it takes until a checker sees it."""

from __future__ import annotations

from dataclasses import dataclass

from chaos.canaries import Canary
from chaos.checkers import ALL, OWN_INVARIANTS, Violation
from chaos.runner import run
from chaos.scenario import Scenario

MOST_SEEDS = 100
_WITNESSES = {OWN_INVARIANTS, *(checker.name for checker in ALL)}


@dataclass(frozen=True, slots=True, kw_only=True)
class Catch:
    """How a canary was caught: after so many seeds, by which scenario, with which violation."""

    seeds: int
    scenario: Scenario
    violation: Violation


def hunt(canary: Canary) -> Catch | None:
    """Run seed after seed until a checker speaks; None when none of them sees it."""
    for seed in range(1, MOST_SEEDS + 1):
        scenario = canary.scenario(seed)
        if scenario is None:
            continue
        violation = noticed(canary, scenario)
        if violation is not None:
            return Catch(seeds=seed, scenario=scenario, violation=violation)
    return None


def noticed(canary: Canary, scenario: Scenario) -> Violation | None:
    """What a checker says of `scenario` with this fault.

    Code that raises what nobody foresaw is no catch: it may be the canary that fits the node's code no more.
    """
    violation = run(scenario, rules=canary.rules).violation
    return violation if violation is not None and violation.checker in _WITNESSES else None
