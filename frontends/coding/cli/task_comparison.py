"""Prints the attempts of a best-of-N task as a table."""

from __future__ import annotations

from frontends.cli.asking import Result
from frontends.cli.console import say, table
from frontends.text.costs import cost_text
from wire.text import counted

NAMED = 2  # the maximum number of test files listed in one table row

_VERDICTS = {
    "own_tests": "passed only with its own tests",
    "not_run": "could not run",
    "unchanged": "no changes",
    "no_result": "no result",
}


def show_comparison(task: Result) -> None:
    """Print a table of the attempts in a best-of-N task or a `task check`, and show which attempt is recommended."""
    comparison = task["comparison"]
    candidates, winner = comparison["candidates"], comparison["winner"]
    if not candidates:
        return
    rows = [
        [one["task"][:8], one["type"], one["swarm"], _verdict(one), _size(one), _tests(one), cost_text(one["cost"])]
        for one in candidates
    ]
    table(["task", "type", "swarm", "check", "size", "changed tests", "cost"], rows)
    for one in candidates:
        if why := _why(one, has_logs=not comparison["no_sandbox"]):
            say(f"{one['task'][:8]}: {why}")
        for warning in one.get("unreadable", ()):
            say(f"{one['task'][:8]}: warning: {warning}")
    if comparison["no_sandbox"]:
        say("the check results are as reported by the lenders, because this machine has no closed sandbox")
    elif any(one["checks"] for one in candidates):
        say(f"checked in your local sandbox: {task['check']['command']}")
    if winner and len(candidates) > 1:
        doubted = {one["task"] for one in candidates if one.get("unreadable")}
        readable = " and is readable" * bool(doubted and winner not in doubted)
        say(
            f"proposed: {winner[:8]}, the smallest change that passes{readable}. Its result is available as task"
            f" {task['id'][:8]}"
        )


def _verdict(one: Result) -> str:
    return _VERDICTS.get(one["verdict"], str(one["verdict"]))


def _size(one: Result) -> str | None:
    files, unreadable = one["files"], one.get("unreadable_files", 0)
    size = f"{counted(files, 'file')} +{one['added']:,} -{one['removed']:,}"
    return size + f", {unreadable:,} unreadable" * bool(unreadable) if files else None


def _tests(one: Result) -> str | None:
    more, deleted = one["test_files"] - NAMED, one["deleted_tests"]
    names = ", ".join(one["tests"][:NAMED]) + f" and {more:,} more" * (more > 0)
    return names + f" ({deleted:,} deleted)" * bool(deleted) or None


def _why(one: Result, has_logs: bool) -> str:
    """Explain the verdict on one attempt of a best-of-N task.

    If the check passed on the lender but failed locally, the text only states what the lender reported. A mismatch
    does not prove that the lender lied: the check may be flaky, or may need tools that only the lender has.
    """
    is_refuted = one["verdict"] == "failed" and one["lender_says_passed"]
    parts = ["its lender reported that it passed" * bool(is_refuted), one["why"]]
    if has_logs and one["why"] and one["checks"] and one["verdict"] != "no_result":
        parts.append(f"see `zenmesh task logs {one['checks'][0][:8]}`")
    return "; ".join(filter(None, parts))
