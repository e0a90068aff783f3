"""The review of a task's change, written for the borrower."""

from __future__ import annotations

import sys
import time
from contextlib import redirect_stdout
from typing import Any

from bootstrap.cli.asking import Result, warn
from bootstrap.cli.console import show_text


def size_text(review: Result) -> str:
    """Return the size of a change."""
    count = review["files_changed"]
    return f"{count:,} file{'s' * (count != 1)}, +{review['added']:,} -{review['removed']:,}"


def review_text(task: Any) -> str | None:
    """Return what has become of the change of a task, if it has a review."""
    if not (review := task.get("review")):
        return None
    owner, until = task["swarm"], time.strftime("%Y-%m-%d %H:%M", time.localtime(review["expires_ms"] / 1000))
    return {
        "accepted": f"accepted by {owner}, as the branch {review['branch']}",
        "rejected": f"rejected by {owner}",
        "sent_back": f"sent back by {owner}",
        "expired": f"expired: {owner} did not decide in time",
        "replaced": "replaced by the change of a later turn",
    }.get(review["state"], f"waits for the review of {owner}, until {until}")


def review_lines(task: Any) -> list[str] | None:
    """Return the state of the review, and the owner's words."""
    if (text := review_text(task)) is None:
        return None
    return [f"{text} ({size_text(task['review'])})", *_quoted(task["review"])]


def tell_review(task: Any) -> None:
    """Say on standard error what has become of the change."""
    if (text := review_text(task)) is None:
        return
    verb = "" if text.startswith(("waits", "expired")) else "is "
    warn(f"the change of task {task['id'][:8]} ({size_text(task['review'])}) {verb}{text}")
    with redirect_stdout(sys.stderr):
        show_text("\n".join(_quoted(task["review"])))


def _quoted(review: Result) -> list[str]:
    return [f"  | {line}".rstrip() for line in (review["comment"] or "").expandtabs().strip().splitlines()]
