"""The verdict of a simulated or live run, and its exit code."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from frontends.cli.asking import Result
from frontends.cli.chaos.summary_text import MAX_LINES, summary_facts
from frontends.cli.options import option
from wire.errors import FailureKind

EXIT_CODES = {"passed": 0, "failed": int(FailureKind.FAILED), "inconclusive": 9}

StrictOption = Annotated[
    bool,
    option(
        "--strict/--no-strict",
        "Exit with code 9 if an action was skipped or did not achieve its purpose. Default: --strict.",
        show_default=False,
    ),
]


def verdict_fields(*, failed: bool, untested: Sequence[str], strict: bool) -> dict[str, Any]:
    """Return the `verdict` and `untested` fields of a run's result."""
    verdict = "failed" if failed else "inconclusive" if untested and strict else "passed"
    return {"verdict": verdict, "untested": list(untested)}


def inconclusive_reasons(result: Result) -> list[str]:
    """Return the reasons why a run is inconclusive. The list is empty for any other verdict."""
    return list(result["untested"]) if result["verdict"] == "inconclusive" else []


def happened_facts(result: Result) -> dict[str, object]:
    """Return the summary of a chaos run as names and values to print.

    For an inconclusive run, the skipped actions are left out, because they are printed with the verdict.
    """
    return summary_facts(result["happened"]) | ({"skipped": None} if inconclusive_reasons(result) else {})


def inconclusive_lines(result: Result) -> list[str] | None:
    """Return the lines that explain an inconclusive verdict, or None for any other verdict."""
    if not (reasons := inconclusive_reasons(result)):
        return None
    more = [f"and {len(reasons) - MAX_LINES} more: use --json to list them all"] * (len(reasons) > MAX_LINES)
    return [*reasons[:MAX_LINES], *more, "adjust the scenario, or use --no-strict to accept such a run"]
