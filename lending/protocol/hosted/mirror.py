"""Applies an owner's report to the caller's task, so that clients and parent tasks treat it like any other.

The owner's questions for the caller become durable questions of that task. While the owner is waiting, the task also
has a hidden one, which suspends a parent that waits for it.
"""

from __future__ import annotations

from contextlib import suppress

from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.cancellations import note_unknown_outcome
from lending.protocol.borrower.scheduling.reports import Reports, is_json
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.error_types import with_type
from lending.protocol.common.task_events import escaped
from lending.protocol.effects.agent_io import StepQuestion, StepResult
from lending.protocol.effects.archive_io import Search
from lending.protocol.hosted.attempts import HostedAttempts
from lending.protocol.hosted.messages import HostedReport, Status, StreamPosition
from lending.protocol.hosted.views import end_of
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.agent_contract import TIMER
from zenmesh.codes import Code, Coded

RETRY_AFTER = seconds(1)

_EARLIER_TASKS = 16  # with the same key
_QUESTION = "hosted:"  # starts the name of the step that stores an answer
_OWNER_WAITS = f"{TIMER}owner"
_CODES = (  # that an owner may set
    *(Code.INVALID_INPUT, Code.FAILED_PERMANENTLY, Code.INVALID_RESULT, Code.UNKNOWN_OUTCOME, Code.KEY_REUSED),
    *(Code.DEADLINE_PASSED, Code.OUT_OF_DOLLARS, Code.OUT_OF_TOKENS, Code.CANCELLED, Code.CLEANED_UP, Code.REJECTED),
    Code.DEADLOCK,
)


class Mirror:
    """Changes the caller's tasks. It sends nothing."""

    def __init__(
        self, store: TaskStore, tasks: Tasks, attempts: HostedAttempts, steps: Steps, reports: Reports
    ) -> None:
        self._store = store
        self._tasks = tasks
        self._attempts = attempts
        self._steps = steps
        self._reports = reports

    def position(self, task: Task) -> StreamPosition | None:
        """Return the end of the stream that this node has."""
        return end_of(self._store.live(task).stream)

    def open_questions(self, task: Task) -> list[str]:
        """Return the owner's IDs of the questions that are open here."""
        return [one.name.removeprefix(_QUESTION) for one in self._tasks.questions.of(task.id) if not one.is_timer]

    def answer_to(self, task: Task, question: str) -> StepResult | None:
        """Return the answer that this node has stored for one of the owner's questions. Raises StoreError."""
        stored = self._steps.get(task, _QUESTION + question)
        return None if stored is None else stored.result

    def answering_user(self, task: Task, question: str) -> str:
        """Return the name that was given with that answer, or "". Raises StoreError."""
        answerer = self._steps.answerer_of(task, _QUESTION + question)
        return "" if answerer is None else answerer.user

    def follow(self, task: Task, report: HostedReport, now: Instant, out: Outbox) -> None:
        """Apply a report on a request that has not ended. Raises StoreError."""
        self._progress(task, report, now, out)
        if task.ended:
            return
        is_waiting = report.status is Status.WAITING
        state = TaskState.RUNNING if report.status is Status.RUNNING else TaskState.QUEUED
        self._attempts.follow_owner(task, state, now, out, is_waiting=is_waiting)
        asked = {_QUESTION + one.id: one.question for one in report.questions if task.terms.cancellation is None}
        if is_waiting:
            asked[_OWNER_WAITS] = StepQuestion(f"waiting for {task.at}")
        self._ask_only(task, asked, now, out)
        self._tasks.changed(task, now, out)

    def close_questions(self, task: Task, now: Instant, out: Outbox) -> None:
        for question in self.open_questions(task):
            self._steps.on_question(task, _QUESTION + question, None, now, out)

    def _ask_only(self, task: Task, asked: dict[str, StepQuestion], now: Instant, out: Outbox) -> None:
        known = [one.name for one in self._tasks.questions.of(task.id)]
        for name in known:
            if name not in asked:
                self._steps.on_question(task, name, None, now, out)
        for name, question in asked.items():
            if name not in known and self._steps.outcome(task, name) is None:
                with suppress(StepLimit):  # it is opened with a later report
                    self._steps.on_question(task, name, question, now, out)

    def _progress(self, task: Task, report: HostedReport, now: Instant, out: Outbox) -> None:
        live = self._store.live(task)
        live.permille, live.note = report.permille, report.note
        if (at := report.stream) is None:
            return
        try:
            live.stream.receive(at.segment, len(task.attempts) - 1, at.offset, report.written)
        except ValueError as error:
            self._tasks.terminate(task, TaskState.FAILED, f"the owner sent an invalid stream: {error}", now, out)
            return
        has_restarted = live.stream.has_unsaved_restart  # after a crash, its cursors would look like a gap
        self._store.save_stream(task)
        if has_restarted:
            self._store.commit(now, out)

    def find_payer(self, task: Task, run: str, owners_task: str) -> tuple[Task, str]:
        """Return the task and the run that record the cost of one of the owner's tasks. Raises StoreError.

        A retry can continue the owner's task of an earlier run. That run keeps the cost, or it would count twice.
        """
        if (own := task.attempt_of(run)) is None or not owners_task or own.owners_task == owners_task:
            return task, run
        for one in self._store.search(Search(key=task.key), _EARLIER_TASKS) if task.reuses_key else (task,):
            for attempt in one.attempts:
                if attempt.owners_task == owners_task:
                    return one, attempt.run
        own.owners_task = owners_task  # it is saved with the cost
        return task, run

    def record_cost(self, task: Task, run: str, report: HostedReport, now: Instant, out: Outbox) -> None:
        if report.usage.total and (attempt := task.attempt_of(run)) is not None:
            self._reports.book_run(PeerId(attempt.lender), run, report.usage, now, out)
            self._reports.enforce_limits(task, now, out)

    def finish(self, task: Task, report: HostedReport, now: Instant, out: Outbox) -> None:
        """End the task with the owner's outcome, or queue it for a retry."""
        self._progress(task, report, now, out)
        if task.ended:
            return
        if report.stream is None:
            self._store.live(task).stream.complete(None, len(task.attempts) - 1, b"")
        self._attempts.follow_owner(task, TaskState.RUNNING, now, out, is_waiting=False)
        self._ask_only(task, {}, now, out)
        task.warn(Code.LENDER_WARNING, escaped(report.ignored_fields))
        if report.has_replay_warning:
            why = f"the agent had a replay warning, which may affect the result: ask {task.at} about its task"
            task.warn(Code.LENDER_WARNING, f"{why} {report.task[:8]}")
        task.attempts[-1].answered, task.attempts[-1].failed = True, report.status is Status.FAILED
        self._tasks.release(task, task.run, now, out)
        cancellation = task.terms.cancellation
        may_retry = task.retries and not task.budget.used_up and cancellation is None
        if report.status is Status.DONE and (report.value is None or is_json(report.value)):
            task.value, task.output, task.exact = report.value, report.output, report.output is None
            task.result_hints = report.hints
            self._tasks.end(task, TaskState.DONE, "", now, out)
        elif report.status is Status.CANCELLED and cancellation is not None:
            self._cancel(task, report, cancellation[1] and Coded(*cancellation), now, out)
        elif report.status is Status.CANCELLED:
            self._cancel(task, report, error_of(report), now, out)
        elif report.status is Status.FAILED and report.may_retry and may_retry:
            task.retries, task.retries_used = task.retries - 1, task.retries_used + 1
            self._attempts.leave_owner(task, error_of(report), RETRY_AFTER << min(task.retries_used - 1, 6), now, out)
        else:
            self._tasks.end(task, TaskState.FAILED, error_of(report), now, out)

    def _cancel(self, task: Task, report: HostedReport, error: str, now: Instant, out: Outbox) -> None:
        error = note_unknown_outcome(task, error) if report.may_have_acted else error
        self._tasks.end(task, TaskState.CANCELLED, error, now, out)


def error_of(report: HostedReport) -> str:
    if report.status is Status.DONE:
        return Coded(Code.INVALID_RESULT, "the owner's result is not valid JSON")
    code = report.error_code if report.error_code in _CODES else Code.RUN_FAILED
    return with_type(code, report.error or "the request failed at the owner", report.error_type)
