"""Describes the review of a task's change to the borrower."""

from __future__ import annotations

import sys
import time
from contextlib import redirect_stdout

from frontends.cli.asking import Result, warn
from frontends.cli.console import show_text
from frontends.cli.node.health_text import duration_text
from wire.text import counted
from zenmesh import Task, UsageError


def size_text(review: Result) -> str:
    """Return text such as "2 files, +10 -3"."""
    return f"{counted(review['files_changed'], 'file')}, +{review['added']:,} -{review['removed']:,}"


def review_text(task: Result) -> str | None:
    """Return a sentence on the state of a task's review, or None if it has no review."""
    if not (review := task.get("review")):
        return None
    owner = task["swarm"]
    return {
        "accepted": f"{owner} has accepted the change, as the branch {review['branch']}",
        "rejected": f"{owner} has rejected the change",
        "sent_back": f"{owner} has sent the change back",
        "expired": f"{owner} has not reviewed the change in time",
        "replaced": "a later turn has replaced the change",
    }.get(review["state"], f"the change waits for the review of {owner}")


def review_lines(task: Result) -> list[str] | None:
    """Return the review's state, the owner's comment and warnings. The comment is quoted: it imitates no state."""
    if (text := review_text(task)) is None:
        return None
    review = task["review"]
    if review["state"] == "waiting":
        left_s = max(0, review["expires_ms"] / 1000 - time.time())
        text += f" for up to {duration_text(left_s)}: {size_text(review)}"
    words = (review["comment"] or "").expandtabs().strip().splitlines()
    warnings = (f"warning: {' '.join(warning.split())}" for warning in review.get("warnings", ()))
    return [text, *(f"  | {line}".rstrip() for line in words), *filter(None, [review.get("note")]), *warnings]


def tell_review(task: Result) -> None:
    """Print the state of a task's review on standard error."""
    if lines := review_lines(task):
        warn(lines[0])
        with redirect_stdout(sys.stderr):
            show_text("\n".join(lines[1:]))


def check_own_files(task: Task) -> None:
    """Raise UsageError for a task that changes a lender's project."""
    if task.info.get("works_on"):
        short, owner = task.id[:8], task.info["swarm"] or "its lender"
        raise UsageError(
            f"task {short} changes a project of {owner}, and none of your files. "
            f"`zenmesh task diff {short}` shows the change, `zenmesh task wait {short} --review` the decision"
        )
