"""Warns about a plan's git branches that will not be fully checked.

A branch is fully checked if the checks of all of its steps run on its final files.

A branch contains the files as of its last step, and a check only verifies the files that it ran on. If the last step
is a merge, it runs the checks of all earlier steps. Any other step runs only its own check, because it may
deliberately change behaviour that an earlier check tests.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from lending.protocol.borrower.records.task import Task

NAMED = 3  # steps in a warning


def unchecked_branches(steps: Sequence[Task]) -> Iterator[str]:
    """Yield a warning for each branch that is not fully checked. `steps` must be in dependency order."""
    repositories: dict[str, list[Task]] = {}
    for task in steps:
        if task.repo:
            repositories.setdefault(task.origin, []).append(task)
    for *earlier, last in repositories.values():
        branch, runs = f"the branch in {last.repository or 'its repository'}", _commands(last)
        skipped = [one.label for one in earlier if not one.merges and not _commands(one) <= runs]
        if skipped and not (last.merges and runs):
            names = ", ".join(skipped[:NAMED])
            if len(skipped) > NAMED:
                names += " and others"
            yield f"{branch} is not fully checked: its last step {last.label} does not run the check of {names}"
        elif not runs:
            yield f"{branch} is not checked: none of its steps has a check"


def _commands(task: Task) -> set[str]:
    return {part.strip() for part in re.split("&&|\n", task.project.check if task.project else "")} - {""}
