"""Determines what each open task is waiting for, and since when. It never reads the archive.

A task that waits for several things has the wait that most likely needs attention: an agent, then a retry, then a
slow step, then an answer.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

from lending.protocol.borrower.questions.index import AskedQuestion, OpenQuestions
from lending.protocol.borrower.records.live import OpenStep
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import Queue
from lending.protocol.borrower.steps.step_errors import FailureReader
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.effects.step_reports import unpack_steps
from wire.errors import StoreError
from zenmesh.results import WaitKind

MAX_FAILING = 64  # steps of one task whose first failure is remembered


class Wait(NamedTuple):
    """What a task is waiting for."""

    kind: WaitKind
    since_ms: int
    step: str = ""  # the step that is slow or failing


class Waits:
    """The waits of one borrower's tasks."""

    def __init__(self, store: TaskStore, queue: Queue, questions: OpenQuestions) -> None:
        self._store = store
        self._queue = queue
        self._questions = questions

    def record_steps(self, task: Task, packed: bytes, wall_ms: int) -> bool:
        """Remember the steps that a running task's lender has reported. Return True if the list has changed."""
        live, before = self._store.live(task), self.open_steps(task)
        live.steps = tuple(OpenStep(one.name, wall_ms - one.age_ms, one.is_retry) for one in unpack_steps(packed))
        live.steps_of = task.run, task.lender
        for name in (one.name for one in live.steps if one.is_retry):
            if live.failing_since_ms is None:  # the failures may have begun before this node started or became leader
                live.failing_since_ms = self._read_first_failures(task)
            live.failing_since_ms[name] = live.failing_since_ms.pop(name, wall_ms)
            while len(live.failing_since_ms) > MAX_FAILING:
                del live.failing_since_ms[next(iter(live.failing_since_ms))]
        return live.steps != before

    def _read_first_failures(self, task: Task) -> dict[str, int]:
        with suppress(StoreError):
            return {one.name: one.first_ms for one in FailureReader(self._store).read(task, per_step=None)}
        return {}

    def open_steps(self, task: Task) -> tuple[OpenStep, ...]:
        """Return the slow steps and the retries of a task's current attempt."""
        if task.state is not TaskState.RUNNING:
            return ()
        live = self._store.live(task)
        return live.steps if live.steps_of == (task.run, task.lender) else ()

    def all(self) -> Iterator[tuple[Task, Wait]]:
        return ((task, self.of(task)) for task in self._store.all_active())

    def of(self, task: Task) -> Wait:
        """Return the wait of a task that has not ended."""
        if (queued_ms := self._queue.since_ms.get(task.id)) is not None:
            return Wait("agent", queued_ms)
        steps, questions = self.open_steps(task), self._questions.of(task.id)
        retried = [(one.name, one.started_ms) for one in steps if one.is_retry]
        retried += [(one.retried_step, one.asked_ms) for one in questions if one.retried_step]
        if retried:
            since_ms = self._store.live(task).failing_since_ms or {}
            return min(Wait("retry", since_ms.get(name, at_ms), name) for name, at_ms in retried)
        if steps:
            return min(Wait("step", one.started_ms, one.name) for one in steps)
        if self._store.question(task) is not None:
            return Wait("answer", task.asked_ms)
        if questions:
            return min(map(_wait_for_question, questions), key=lambda wait: _OF_QUESTIONS.index(wait.kind))
        return self._other_wait(task)

    def find(self, task: Task, kind: str | None) -> Wait | None:
        """Return an open task's wait of this kind. A question counts even if another wait takes precedence."""
        if kind not in ("answer", "caller"):
            wait = self.of(task)
            return wait if kind in (None, wait.kind) else None
        if kind == "answer" and self._store.question(task) is not None:
            return Wait("answer", task.asked_ms)
        return next(
            (wait for wait in map(_wait_for_question, self._questions.of(task.id)) if wait.kind == kind), None
        )

    def _other_wait(self, task: Task) -> Wait:
        ready_ms = task.submitted_ms + task.waited_ms  # after its delay
        if task.is_delayed:
            return Wait("sleep", task.submitted_ms)
        if task.terms.owner:
            return Wait("owner", ready_ms)
        if task.blocked or task.comparison or task.is_suspended:
            return Wait("task", task.asked_ms or ready_ms)
        if task.awaits_session and task.terms.place:
            return Wait("session", ready_ms)
        if task.state is TaskState.RUNNING:
            return Wait("result", task.attempts[-1].started_ms if task.attempts else ready_ms)
        if failed := list(takewhile(lambda one: not one.was_suspended, reversed(task.attempts))):
            return Wait("retry", failed[-1].ended_ms)
        return Wait("agent", task.attempts[-1].ended_ms if task.attempts else ready_ms)


_OF_QUESTIONS: tuple[WaitKind, ...] = ("answer", "caller", "message", "sleep")


def _wait_for_question(question: AskedQuestion) -> Wait:
    if question.is_timer:
        return Wait("message" if question.awaits_message else "sleep", question.asked_ms)
    return Wait("caller" if question.is_forwarded else "answer", question.asked_ms)
