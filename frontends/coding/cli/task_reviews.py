"""Shows the borrower the review status of a change that a task made to a lender's project."""

from __future__ import annotations

import sys
from contextlib import redirect_stdout

from frontends.cli.asking import Result, warn
from frontends.cli.console import show_text
from frontends.text.turns import review_lines
from zenmesh import Task, UsageError


def print_review_status(task: Result) -> None:
    """Print the state of a task's review on standard error."""
    if lines := review_lines(task):
        warn(lines[0])
        with redirect_stdout(sys.stderr):
            show_text("\n".join(lines[1:]))


def check_own_files(task: Task) -> None:
    """Raise UsageError if the task changes a lender's project, and so has no changes to apply to the user's files."""
    if task.info.get("works_on"):
        short, owner = task.id[:8], task.info["swarm"] or "its lender"
        raise UsageError(
            f"task {short} changes a project owned by {owner}, not your files. Run `zenmesh task diff {short}` to"
            f" see the change, or `zenmesh task wait {short} --review` to wait for the decision"
        )
