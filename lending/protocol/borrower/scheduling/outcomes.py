"""Decides what a run's result means for its task: completion, suspension or another attempt."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.records.attempt import AGENT_LOST, LAST, NODE_LOST, Attempt
from lending.protocol.borrower.records.live import missing_commands
from lending.protocol.borrower.records.run_results import error_of, keep_result
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import requirements_of
from lending.protocol.borrower.scheduling.tasks import LONGEST_RETRY_AFTER, SUSPENDED, Tasks
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import Reviewed
from lending.protocol.effects.agent_io import Awaited
from lending.protocol.messages.task_messages import ReviewState, TaskCancel, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded

FIRST_BACKOFF = seconds(0.5)
LONGEST_BACKOFF = seconds(60)
LATE_MS = 10_000  # the clocks of members may differ by this much, so only an older result counts as late
NAMED_COMMANDS = 3  # in one warning
NO_SETTINGS = (
    "command not found in the sandbox: {}. This project has no settings: run `zenmesh project init` to generate them"
)


class Outcomes:
    """Chooses the transition that follows a result. `Tasks` performs it."""

    def __init__(self, context: Context, direct: Direct, store: TaskStore, tasks: Tasks) -> None:
        self._context = context
        self._direct = direct
        self._store = store
        self._tasks = tasks
        self._offers = tasks.offers

    def finish(self, task: Task, stay: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """Process the result of a run, after its files have arrived."""
        if task.on is None and result.error_code == Code.CANCELLED:  # this node abandoned and cancelled the run
            result = replace(result, lost=True)
        if result.is_good:  # the task is saved when it ends
            task.turn.keep_work(result)
        elif task.turn.takes(stay.lender, result.run, LAST):
            task.turn.keep_work(result)
            self._store.save(task, now)
        if result.lost and (result.run != task.run or task.state is not TaskState.RUNNING):
            # This loss was already counted.
            self._tasks.regroup(task, now)
            return
        stay.answer(result)
        if result.run == task.run:
            self._finish_current(task, stay, result, now, out)
        elif result.is_good:
            self._finish_earlier(task, stay, result, now, out)

    def _finish_current(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        if result.is_good:
            self._offers.succeeded(PeerId(attempt.lender), task.type)
        elif attempt.failed and not attempt.unfit:
            self._offers.attempt_failed(task, PeerId(attempt.lender), now)
        if result.log or not result.lost:
            task.log = result.log
        borrowed = self._tasks.lease_of(task)
        if self._never_started(task, result, borrowed):
            self._tasks.take_back(task, now, out)
        elif result.lost and result.suspended is not None:
            self._suspend(task, result.suspended, now, out)
            result = replace(result, lost=False, error="")  # its agent is healthy, and can run the next task
        elif result.lost:
            self._retry_lost(task, result, now, out)
        elif attempt.unfit and self._has_other_lender(task):
            self._retry_elsewhere(task, result, now, out)
        elif result.is_retryable and task.retries > 0 and not task.budget.used_up:
            self._retry_failed(task, result, now, out)
        else:
            self._conclude(task, attempt, result, now, out)
        self._after_run(task, borrowed, result.run, result, now, out)

    def _finish_earlier(self, task: Task, winner: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """End the task with the successful result of an abandoned attempt, and cancel the current attempt."""
        self._offers.succeeded(PeerId(winner.lender), task.type)
        task.log = result.log
        borrowed, wall_ms = self._tasks.lease_of(task), self._context.wall_ms(now)
        self._direct.send(PeerId(task.lender), MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
        task.leave("an earlier attempt finished first", wall_ms)
        task.at = winner.swarm
        task.agent = winner.agent
        winner.ended_ms = wall_ms
        winner.cause = "done"
        winner.cause_code = ""
        self._conclude(task, winner, result, now, out)
        self._after_run(task, borrowed, task.run, None, now, out)

    def _never_started(self, task: Task, result: TaskResult, borrowed: BorrowedLease | None) -> bool:
        """Return True if the lender returned the task's first attempt from its backlog without starting it."""
        if borrowed is None or task.run not in borrowed.returnable:
            return False
        return result.lost and result.unstarted and task.attempt == 1

    def _retry_lost(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        if result.trouble:  # the lender pauses its own offer, so `retry_after_s` need not delay other lenders
            delay = self._backoff(task, 0)
        else:
            task.lost += AGENT_LOST
            delay = self._backoff(task, result.retry_after_s)
        keeps_code = result.error_code in (Code.SCHEMA_MISMATCH, Code.REVISION_TOO_HIGH, Code.QUOTA_USED_UP)
        causes = {result.error_code, *(one.cause_code for one in task.attempts[:-1])}
        if causes == {Code.REVISION_TOO_HIGH} and not task.reuses_key:  # no code has run it yet
            task.stored_revision = 0
        cause = Coded(result.error_code, result.error) if keeps_code else result.error
        self._tasks.requeue(task, cause, delay, now, out)

    def _suspend(self, task: Task, awaited: Awaited, now: Instant, out: Outbox) -> None:
        subtasks = map(self._store.active, awaited.subtasks)
        waits = [
            *(self._tasks.questions.named(task.id, name) is not None for name in awaited.questions),
            *(subtask is not None and subtask.parent == task.id for subtask in subtasks),
        ]
        if not (waits and all(waits)):
            # The wait ended while the result was in transit. It is counted, since an agent could repeat it forever.
            task.lost += NODE_LOST
            self._tasks.requeue(task, SUSPENDED, self._backoff(task, 0), now, out, logged=SUSPENDED)
            return
        self._tasks.suspend(task, awaited.questions, now, out)

    def _retry_elsewhere(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._tasks.requeue(task, result.error, 0, now, out)
        if task.keeper and not task.ended:
            self._tasks.continuations.leave_lender(task, "does not meet the project's requirements", now, out)

    def _retry_failed(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        task.retries -= 1
        task.retries_used += 1
        task.lost = task.lost_nodes = 0
        delay = self._backoff(task, result.retry_after_s)
        self._tasks.requeue(task, result.error, delay, now, out, error=error_of(task, result))

    def _conclude(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """End the task with this result."""
        keep_result(task, result)
        self._keep_for_user(task, attempt, result, now)
        if not result.is_good:
            self._tasks.end(task, TaskState.FAILED, error_of(task, result), now, out)
            return
        if task.cleans_up:
            why = Coded(
                Code.CLEANED_UP, f"task {task.cleans_up[:8]} was cancelled, and its on_cancel handlers have run"
            )
            task.value = None
            self._tasks.end(task, TaskState.CANCELLED, why, now, out, why)
            return
        if task.works_on and result.proposal is not None:
            task.change.propose(attempt.lender, result.proposal)
            self._store.save_event(task, Reviewed(state=ReviewState.WAITING.value))
        self._tasks.end(task, TaskState.DONE, "", now, out)

    def _after_run(
        self,
        task: Task,
        borrowed: BorrowedLease | None,
        run: str,
        result: TaskResult | None,
        now: Instant,
        out: Outbox,
    ) -> None:
        """Free the lease of a run that has ended, then schedule any queued tasks that can now start."""
        if borrowed is not None:
            self._tasks.dispatcher.free_lease(borrowed, run, result, now, out)
            if borrowed.ahead and task.ended:  # no agent has become free, and no task was queued
                return
        self._tasks.may_begin(now, out)

    def _has_other_lender(self, task: Task) -> bool:
        """Return True if another suitable lender is left to try.

        A conversation can move to another lender only if this node has the agent's history.
        """
        want = requirements_of(replace(task, keeper="") if task.turn.has_history else task)
        return task.lease is None and bool(self._offers.candidates(want).keys() - set(want.failed))

    def _keep_for_user(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant) -> None:
        """Save details of the last run in the task, for a user who was offline while it ran.

        For example, this records the questions that the agent asked but that nobody answered.
        """
        live = self._store.live(task)
        if attempt.started_ms <= result.ended_ms < self._context.wall_ms(now) - LATE_MS:
            task.finished_ms = result.ended_ms
        if not result.error:
            task.decided_alone = tuple(text for id_, text in live.asked.items() if task.turn.remark(id_) is None)
        if task.repo and task.project is None and not task.works_on and (names := missing_commands(live.lines())):
            task.warn(Code.NO_PROJECT_SETTINGS, NO_SETTINGS.format(", ".join(names[:NAMED_COMMANDS])))

    def _backoff(self, task: Task, retry_after_s: int) -> int:
        """Return the delay before a retry: exponential with jitter, and at least `retry_after_s`."""
        answers = sum(attempt.answered and not attempt.was_suspended for attempt in task.attempts)
        half = min(FIRST_BACKOFF << max(0, answers - 1), LONGEST_BACKOFF) // 2
        return max(half, min(retry_after_s * SECOND, LONGEST_RETRY_AFTER)) + self._context.rng.randbelow(half)
