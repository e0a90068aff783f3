"""A best-of task, which runs several attempts and picks the best result. Each attempt is a separate task."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.comparison import Candidate, Comparison
from lending.protocol.borrower.records.views.budget import Reservation
from lending.protocol.costs.spending import NO_USAGE, Usage
from lending.protocol.effects.agent_io import After, changes_of


class Record(Protocol):
    """The task fields that `BestOf` uses."""

    id: str
    type: str
    name: str
    parent: str
    in_plan: str
    given: After | None
    deadline_ms: int | None
    comparison: Comparison | None
    is_attempt: bool
    prefers: str
    subtasks: int
    usage: Usage
    subtask_tokens: int
    subtask_micro_usd: int
    reserved: tuple[Reservation, ...]


class BestOf:
    """The view of a task's best-of fields, for both the task that compares attempts and the attempts themselves."""

    def __init__(self, task: Record) -> None:
        self._task = task

    @property
    def is_check(self) -> bool:
        """True if the task compares existing tasks, as `task check` does, rather than starting its own attempts."""
        comparison = self._task.comparison
        return comparison is not None and not comparison.best_of

    @property
    def start(self) -> bytes | None:
        """The root hash of the file changes that every attempt of this task starts from, or None."""
        comparison = self._task.comparison
        return None if comparison is None else comparison.start

    def become_attempt(self, parent: Record, number: int, lender: str) -> None:
        """Convert this copy of the best-of task `parent` into an attempt. `lender` is its preferred lender."""
        task = self._task
        task.name = f"{parent.name[:50]} attempt {number}".strip()
        task.parent = parent.id
        task.is_attempt = True
        task.prefers = lender
        task.in_plan = ""
        task.comparison = None

    def begin(self, attempts: Sequence[Record]) -> None:
        """Record the attempts of this best-of task, and clear the task's own deadline.

        The deadline applies to each attempt separately, so that one slow attempt does not fail the whole task.
        """
        task = self._task
        assert task.comparison is not None, "only a --best-of task can have candidate attempts"
        task.comparison.candidates = tuple(Candidate(task=one.id, type=one.type) for one in attempts)
        task.comparison.start = changes_of(task.given)
        task.subtasks += len(attempts)
        task.deadline_ms = None

    def reserve_for(self, attempt: Record) -> bool:
        """Copy the outstanding reservations of an ended attempt to this task. Return True if anything changed."""
        before = self._task.reserved
        of_others = [one for one in before if task_of(one.run) != attempt.id]
        self._task.reserved = (*of_others, *attempt.reserved)
        return self._task.reserved != before

    def take_usage(self) -> None:
        """Count the attempts' usage as the best-of task's own usage, rather than as subtask usage."""
        task = self._task
        if task.comparison is None or not task.subtask_tokens:
            return
        task.usage = sum((one.usage for one in task.comparison.candidates), NO_USAGE)
        task.subtask_tokens = 0
        task.subtask_micro_usd = 0
