"""`zenmesh chaos twins`: exhaustively test four queens, duplicating one of them to simulate a Byzantine member."""

from __future__ import annotations

from enum import StrEnum
from typing import TYPE_CHECKING, Annotated, Any

from frontends.cli.asking import Result, print_result
from frontends.cli.chaos.scenarios import BROKEN, CanaryOption
from frontends.cli.chaos.screen import meter
from frontends.cli.console import facts, table
from frontends.cli.options import JsonOption, option

if TYPE_CHECKING:
    from chaos.twins import Found


class Granularity(StrEnum):
    """How often the network partition may change.

    This duplicates `chaos.twins.Grain`, so that building the CLI does not import the chaos package.
    """

    VIEW = "view"
    PHASE = "phase"
    EXCHANGE = "exchange"


def twins(
    views: Annotated[int, option("--views N", "The number of consensus views to explore.", min=1, max=4)] = 1,
    grain: Annotated[
        Granularity,
        option(
            "--grain",
            "How often the network partition may change: once per view, phase or message exchange.",
            case_sensitive=False,
        ),
    ] = Granularity.PHASE,
    late: Annotated[
        bool, option("--late", "Delay messages that cross a partition instead of dropping them.")
    ] = False,
    canary: CanaryOption = None,
    as_json: JsonOption = False,
) -> int:
    """Explore all schedules of four queens, one of them duplicated.

    Each queen is duplicated in turn, to simulate a Byzantine member.
    """
    from chaos.simulator.runner import rules_of
    from chaos.twins import QUEENS, Grain, Plan, explore

    rules, found = rules_of(canary), []
    with meter(None, as_json) as show:
        for doubled in range(QUEENS):
            plan = Plan(views=views, grain=Grain(grain.value), doubled=doubled, late=late)

            def on_progress(step: int, states: int, plan: Plan = plan) -> None:
                show(step, f"queen {plan.doubled} duplicated: step {step} of {len(plan.steps)}, {states} states")

            found.append(explore(plan, rules, on_progress))
    result = {
        "views": views,
        "grain": grain.value,
        "late": late,
        "canary": canary,
        "schedules": sum(one.schedules for one in found),
        "states": sum(one.states for one in found),
        "doubled": [_as_dict(one) for one in found],
    }
    print_result(result, as_json, _show)
    return BROKEN if any(one.violation for one in found) else 0


def _as_dict(found: Found) -> dict[str, Any]:
    violation = found.violation
    return {
        "queen": found.plan.doubled,
        "schedules": found.schedules,
        "states": found.states,
        "minds": found.minds,
        "violation": None if violation is None else {"checker": violation.checker, "what": violation.what},
        "path": list(found.path),
    }


def _show(result: Result) -> None:
    rows = [
        [row["queen"], row["schedules"], row["states"], row["violation"]["checker"] if row["violation"] else "passed"]
        for row in result["doubled"]
    ]
    table(["duplicated", "schedules", "states", "outcome"], rows)
    broken = [row for row in result["doubled"] if row["violation"]]
    facts(
        {
            "schedules": result["schedules"],
            "states": result["states"],
            "injected bug": result["canary"],
            "passed": None if broken else "every invariant",
            "failed": [f"{row['violation']['checker']}: {row['violation']['what']}" for row in broken] or None,
            "first failure": [f"step {number}: {pattern}" for number, pattern in enumerate(broken[0]["path"], 1)]
            if broken
            else None,
        }
    )
