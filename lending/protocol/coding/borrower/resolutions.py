"""Verifies that a task's merge conflicts were resolved before this node accepts the task's result.

The lender's report of success is not trusted, and the project's check command may miss a conflict marker. A result
that still has a conflict counts as a failed attempt.

Nothing is persisted during verification. The result is not acknowledged yet, so the lender resends it if this node
restarts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from lending.protocol.borrower.api.replies import output_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.chunk_io import FindUnresolved, UnresolvedFound
from lending.protocol.messages.task_messages import TaskResult
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from wire.time import Instant

NAMED = 5  # the maximum number of paths in a message

Take = Callable[[TaskResult, Instant, Outbox], None]


class Resolutions:
    """Checks results for unresolved conflicts, one result per task at a time."""

    def __init__(self) -> None:
        self._judged: dict[str, tuple[Task, TaskResult, Take]] = {}

    def judge(self, task: Task, result: TaskResult, take: Take, now: Instant, out: Outbox) -> None:
        """Check a fetched result for conflicts, then pass it to `take`. Unresolved conflicts make it an error."""
        given = task.combination
        is_answer = not (task.ended or result.error or result.lost)
        if not (is_answer and given and given.conflicts and given.changes and task.files):
            take(result, now, out)
            return
        self._judged[task.id] = task, result, take
        answer = output_of(replace(task, value=result.value, output=result.output, exact=result.output is None))
        order = FindUnresolved(
            task=task.id,
            sent=task.files,
            start=given.changes,
            result=result.files or (result.checkpoint and result.checkpoint.changes) or task.result_files,
            conflicts=given.conflicts,
            answer=answer.decode(errors="replace"),
        )
        out.add(Instruct(order=order))

    def on_found(self, found: UnresolvedFound, now: Instant, out: Outbox) -> None:
        if (judged := self._judged.pop(found.task, None)) is None:
            return
        task, result, take = judged
        if error := _error(found):
            result = replace(result, error=error)
        elif not task.ended:
            task.step.resolve(_warnings(found))
        take(result, now, out)


def _warnings(found: UnresolvedFound) -> list[str]:
    if not found.kept:
        return []
    return [f"the agent kept only one side of the conflict in {some_paths(found.kept)}"]


def _error(found: UnresolvedFound) -> str:
    if found.error:
        return f"failed to check the result for conflicts: {found.error}"
    causes = []
    if found.marked:
        causes.append(f"conflict markers remain in {some_paths(found.marked)}")
    if found.untouched:
        causes.append(f"the agent neither changed {some_paths(found.untouched)} nor answered with `Keep: PATH`")
    return f"unresolved merge conflict: {'; '.join(causes)}" if causes else ""


def some_paths(paths: Sequence[str]) -> str:
    named = ", ".join(paths[:NAMED])
    if len(paths) <= NAMED:
        return named
    return f"{named} and {len(paths) - NAMED:,} more"
