"""Prints reviews for the project's owner.

Text written by borrowers and agents is indented, so that it cannot be mistaken for zenmesh's own output.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

from frontends.cli.asking import Result
from frontends.cli.console import facts, say, show_text, table
from frontends.cli.work.task_text import check_lines, tokens
from frontends.text.costs import cost_text
from frontends.text.times import duration_text
from frontends.text.turns import size_text
from wire.text import shortened
from zenmesh.coding.project.project_file import FILE

BRIEF = 48  # characters of a request in the list


def show_reviews(result: Result) -> None:
    """Print reviews as a table."""
    if not (reviews := result["reviews"]):
        say("no changes are awaiting your review")
        return
    rows = [
        [
            row["id"][:8],
            row["swarm"],
            row["type"],
            state_text(row),
            size_text(row),
            _check(row),
            cost_text(row.get("cost")),
            _brief(row),
        ]
        for row in reviews
    ]
    table(["review", "requested by", "type", "state", "change", "check", "cost", "request"], rows)
    if waiting := [row for row in reviews if row["state"] == "waiting"]:
        say("")
        for row in waiting:
            for warning in warnings_of(row):
                say(f"{row['id'][:8]}: {warning}")
        say(f"run `zenmesh review show {waiting[0]['id'][:8]}` to see the diff")


def show_review(row: Result) -> None:
    """Print a review without its diff."""
    left_s = max(0, row["expires_ms"] / 1000 - time.time()) if row["state"] == "waiting" else None
    no_check = (
        f"none: {FILE} on the base branch defines no check"  # unless it was deleted, together with the requests
    )
    facts(
        {
            "review": row["id"],
            "request": row["conversation"],
            "state": state_text(row) + ("" if left_s is None else f", expires in {duration_text(left_s)}"),
            "requested by": row["swarm"],
            "type": row["type"],
            "project": row["repo"],
            "change": size_text(row),
            "new tests": ", ".join(row.get("added_tests", ())) or None,
            "builds on": [
                f"{one['branch']} ({one['commit'][:8]}), which you accepted" for one in row.get("builds_on", ())
            ]
            or None,
            "warning": warnings_of(row) or None,
            "check": check_lines(row["check"]) or (no_check if row["requests"] else None),
            "tokens": tokens(row),
            "cost": cost_text(row.get("cost")),
            "branch": row["branch"] and f"{row['branch']} ({row['commit'][:8]})" if row["commit"] else None,
            "note": row.get("note") or None,
        }
    )
    for request in row["requests"]:
        _quote("you wrote" if request["by"] == "owner" else f"{row['swarm']} asked", request["text"])
    _quote("the agent answered", row["answer"])
    _quote("you wrote", row["comment"])
    for number, message in enumerate(row.get("commits", ()), 1):
        _quote(f"commit {number} of {len(row['commits'])}", message)
    say("")


def show_commit(number: int, message: str) -> None:
    """Print the message of one of the agent's commits."""
    _quote(f"commit {number}", message)
    say("")


def footer_lines(row: Result, is_cut: bool) -> Iterator[str]:
    """Yield the lines that follow the diff."""
    if is_cut and row["diff"]:
        yield "the diff is truncated"
    if row["state"] == "waiting":
        short = row["id"][:8]
        yield from (f"warning: {warning}" for warning in warnings_of(row))
        if row.get("commits"):
            yield f"run `zenmesh review show {short} --commits` to see the diff of each commit"
        yield f"next, run `zenmesh review accept {short}`. Alternatively, use `reject` or `send-back --comment TEXT`"


def state_text(row: Result) -> str:
    if row["state"] == "replaced" and row["replaced_by"]:
        return f"replaced by {row['replaced_by'][:8]}"
    return str(row["state"]).replace("_", " ")


def warnings_of(row: Result) -> list[str]:
    """Return warnings that the project's owner should read before trusting a review's diff and check result."""
    warnings = []
    if row["project_file"]:
        warnings.append(
            f"this change modifies {FILE}. Your existing setup and check commands were run, not the modified ones"
        )
    if changed := [path for path in row["tests"] if path not in row.get("added_tests", ())]:
        warnings.append(f"this change modifies tests or how they run: {', '.join(changed)}")
    return [*warnings, *row.get("warnings", ()), *(row["check"] or {}).get("warnings", ())]


def _check(row: Result) -> str:
    return str(row["check"]["status"]) if row["check"] else "none"


def _brief(row: Result) -> str | None:
    return shortened(" ".join(row["requests"][0]["text"].split()), BRIEF) if row["requests"] else None


def _quote(title: str, text: str | None) -> None:
    if text and text.strip():
        say("")
        say(f"{title}:")
        show_text("\n".join(f"  | {line}".rstrip() for line in text.strip().splitlines()))
