"""Handles lenders' reports about the runs of this node's tasks: progress, output, effects, moves and results.

Only a node to which a run was assigned may report on that run (`lending.protocol.messages.senders`). After a move,
the previous lender may still deliver output and report effects as done. Everything else is accepted only from the
run's current lender.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from lending.protocol.borrower.monitoring.waits import Waits
from lending.protocol.borrower.notices import RunStopped, TaskAsks
from lending.protocol.borrower.records.attempt import Attempt, task_of
from lending.protocol.borrower.records.live import next_line
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.checkpoints import Checkpoints
from lending.protocol.borrower.scheduling.outcomes import Outcomes
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.steps.grants import Grants
from lending.protocol.borrower.steps.started_limits import payers
from lending.protocol.borrower.streams.receiving import Streams
from lending.protocol.coding.borrower.resolutions import Resolutions
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import TALK, Cost
from lending.protocol.costs.spending import MAX_TOKENS, Usage
from lending.protocol.costs.usage import Ledger
from lending.protocol.effects.archive_io import Search
from lending.protocol.effects.chunk_io import UnresolvedFound
from lending.protocol.messages.permits import shown_by
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import (
    EffectRequest,
    OutputAck,
    TaskAck,
    TaskCancel,
    TaskMoved,
    TaskOutput,
    TaskProgress,
    TaskResult,
    TaskSteer,
)
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct, Handle, Heard
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType
from zenmesh.codes import Code, Coded
from zenmesh.common.nesting import check_nesting

FETCHES = 3  # attempts to fetch a result's files from a reachable lender


class Reports(Service):
    """Validates lenders' reports and passes them to `Tasks`."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        files: Files,
        ledger: Ledger,
        store: TaskStore,
        tasks: Tasks,
    ) -> None:
        self._context = context
        self._direct = direct
        self._files = files
        self._ledger = ledger
        self._store = store
        self._tasks = tasks
        self._checkpoints = Checkpoints(files, store, tasks)
        self._resolutions = Resolutions()
        self._waits = Waits(store, tasks.queue, tasks.questions)
        self.outcomes = Outcomes(context, direct, store, tasks)
        self.streams = Streams(context, direct, store, tasks)
        self._grants = Grants(context, direct, store, tasks)

    def notices(self) -> Mapping[type[msgspec.Struct], OnNotice]:
        return {UnresolvedFound: self._resolutions.on_found}

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = guarded(
            self._context,
            {
                MessageType.TASK_PROGRESS: Heard(TaskProgress, self._on_progress),
                MessageType.TASK_OUTPUT: Heard(TaskOutput, self._on_output),
                MessageType.TASK_RESULT: Heard(TaskResult, self._on_result),
                MessageType.EFFECT: Heard(EffectRequest, self._on_effect),
                MessageType.TASK_MOVED: Heard(TaskMoved, self._on_moved),
            },
            {
                Sender.RUN_LENDER: lambda peer, body: self._was_given(peer, body.run),
                Sender.PERMITTED: lambda peer, body: shown_by(self._context, peer, body) is not None,
            },
            {
                MessageType.TASK_PROGRESS: self._turn_away_progress,
                MessageType.TASK_RESULT: self._turn_away_result,
                MessageType.TASK_OUTPUT: self._turn_away_output,
            },
        )
        heard[MessageType.STREAM_PARTS] = self.streams.hear_parts(heard[MessageType.TASK_OUTPUT].handle)
        return self._direct.table({kind: Heard(row.body, _despite_damage(row.handle)) for kind, row in heard.items()})

    def _was_given(self, peer: PeerId, run: str) -> bool:
        task = self._store.get(task_of(run))
        return task is not None and any((attempt.run, attempt.lender) == (run, peer) for attempt in task.attempts)

    def _held(self, peer: PeerId, run: str) -> tuple[Task, Attempt] | None:
        """Return the run's fully loaded task and its attempt. Return None if `peer` is not the latest lender."""
        found = self._store.get(task_of(run))
        task = None if found is None else self._store.whole(found)
        attempt = None if task is None else task.attempt_of(run)
        return (task, attempt) if task is not None and attempt is not None and attempt.lender == peer else None

    def _is_current(self, run: str) -> bool:
        """Return True if `run` is the current run of an active task.

        The lender is not checked, because the run may have migrated while its TASK_MOVED message is still in transit.
        """
        task = self._store.active(task_of(run))
        return task is not None and task.run == run and task.on is not None

    # progress and output

    def _on_progress(self, peer: PeerId, progress: TaskProgress, now: Instant, out: Outbox) -> None:
        if (held := self._held(peer, progress.run)) is None:
            return
        task, attempt = held
        works = task.state is TaskState.RUNNING and task.run == progress.run
        usage_before = attempt.usage
        self._record_release(task, attempt, progress.release, now)
        self._book(task, attempt, progress.usage, now, out, works=works)
        if works:
            if progress.usage.total and task.budget.allowance:
                self._direct.send(
                    peer, MessageType.TASK_STEER, TaskSteer(task.run, allowance=task.budget.allowance), now, out
                )
            live = self._store.live(task)
            is_same = (live.permille, live.note, usage_before) == (progress.permille, progress.note, attempt.usage)
            live.permille, live.note = progress.permille, progress.note
            has_other_steps = self._waits.record_steps(task, progress.steps, self._context.wall_ms(now))
            # Steps alone wake no client, and cause no report to a hosted agent's caller.
            if not (is_same and has_other_steps):
                self._tasks.changed(task, now, out)
            if progress.checkpoint is not None:
                self._checkpoints.of_running(peer, progress.run, progress.checkpoint, now, out)
        elif not attempt.answered and not self._is_current(progress.run):
            self._direct.send(peer, MessageType.TASK_CANCEL, TaskCancel(run=progress.run), now, out)
        self.enforce_limits(task, now, out)

    def _record_release(self, task: Task, attempt: Attempt, release: str, now: Instant) -> None:
        if release and release != attempt.release:
            attempt.release = release
            self._store.save(task, now)

    def _turn_away_progress(self, peer: PeerId, progress: TaskProgress, now: Instant, out: Outbox) -> None:
        """Handle a progress report for an unknown or outdated run by cancelling the run.

        Does nothing unless this node became queen through a failover. In that case, the previous queen may have
        started runs that this node has no record of.
        """
        if self._context.speaks_for(self._context.me.peer)[1:] and not self._is_current(progress.run):
            self._direct.send(peer, MessageType.TASK_CANCEL, TaskCancel(run=progress.run), now, out)

    def book_run(self, peer: PeerId, run: str, usage: Usage, now: Instant, out: Outbox) -> None:
        """Record the new usage of a run, given the cumulative `usage` that its lender `peer` has reported.

        Raises StoreError.
        """
        if (held := self._held(peer, run)) is not None:
            self._book(*held, usage, now, out, works=False)

    def _book(self, task: Task, attempt: Attempt, usage: Usage, now: Instant, out: Outbox, *, works: bool) -> None:
        """Add a run's newly reported usage to the task, its ancestors and the ledger.

        Pass `works=True` if the run is still in progress. The next portion of the task's budget is then reserved for
        the run.
        """
        more = usage - attempt.usage
        if not more.total:
            return
        task.budget.count(attempt, more)
        for ancestor in payers(self._store, task):
            if ancestor.id == task.charged_to:  # a question's cost already counts as its turn's own usage
                continue
            ancestor.subtask_tokens = min(MAX_TOKENS, ancestor.subtask_tokens + more.total)
            ancestor.subtask_micro_usd = min(MAX_TOKENS, ancestor.subtask_micro_usd + more.micro_usd)
            self._store.save(ancestor, now)
        if works:
            self._tasks.budgets.reserve(task)
        self._store.save_event(task, Cost(**task.usage.tokens_shown(), usd=task.usage.cost_shown()["usd"]))
        self._store.save(task, now)
        self._tasks.budgets.count_attempt(task, more, now)
        self._tasks.budgets.charge(task, more, now, out)
        self._store.commit(now, out)
        self._ledger.borrowed(PeerId(attempt.lender), task.type, more, now, out)

    def enforce_limits(self, task: Task, now: Instant, out: Outbox) -> None:
        """Enforce the limits that a task shares with its subtasks and change requests.

        The task and each of its ancestors are checked, and a task that has reached such a limit fails. The borrower
        must do this, because a lender can enforce a limit only for a single run.
        """
        for one in (task, *payers(self._store, task)):
            budget, others = one.budget, "change requests" if one.requests else "subtasks"
            # best-of attempts have their own limits.
            if (one.subtasks or one.requests) and budget.used_up and not one.comparison:
                why = Coded(
                    budget.limit_code, f"the task and its {others} have reached the limit of {budget.used_up}"
                )
            elif budget.is_all_reserved and any(part.is_for_request for part in one.reserved):
                why = Coded(Code.LIMIT_RESERVED, f"the task's remaining budget is reserved for its {others}")
            else:
                continue
            self._tasks.terminate(one, TaskState.FAILED, why, now, out)

    def _on_output(self, peer: PeerId, output: TaskOutput, now: Instant, out: Outbox) -> None:
        task = self._store.active(task_of(output.run))
        if task is None:
            self._acknowledge_output(peer, output, now, out)
        elif output.written is not None:
            self.streams.on_output(task, peer, output, now, out)
        else:
            self._store.save_output(task, output, now, partial(self._acknowledge_output, peer, output))
            if any(line.kind in TALK for line in output.lines):
                self._follow_dialogue(task, now, out)
            self._tasks.waiters.changed(task, now, out)

    def _follow_dialogue(self, task: Task, now: Instant, out: Outbox) -> None:
        """Record whether the agent is waiting for an answer, and whether the task is in plan mode."""
        live = self._store.live(task)
        asked = live.question if task.state is TaskState.RUNNING else None
        if not task.is_suspended:
            task.set_waiting(asked is not None, self._context.wall_ms(now))
        if asked is not None:
            out.notify(TaskAsks(task))
        if live.in_plan_mode is not None:
            task.plan, live.in_plan_mode = live.in_plan_mode, None
        self._store.save(task, now)
        self._tasks.changed(task, now, out)

    def _turn_away_output(self, peer: PeerId, output: TaskOutput, now: Instant, out: Outbox) -> None:
        if not self._is_current(output.run):
            self._acknowledge_output(peer, output, now, out)

    def _acknowledge_output(self, peer: PeerId, output: TaskOutput, now: Instant, out: Outbox) -> None:
        ack = OutputAck(run=output.run, stream=output.stream, next=next_line(output))
        self._direct.send(peer, MessageType.OUTPUT_ACK, ack, now, out)

    # results

    def _on_result(self, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        if (held := self._held(peer, result.run)) is None:
            self._turn_away_result(peer, result, now, out)
            return
        task, attempt = held
        self._grants.on_run_ended(peer, result.run, now)
        if task.ended:
            self._record_release(task, attempt, result.release, now)
            self._tasks.sessions.on_run_ended(task, result.run, now)
            if task.state is TaskState.CANCELLED and result.run == task.run:
                out.notify(RunStopped(task))
        else:  # it is saved with the result
            attempt.release = result.release or attempt.release
        self._book(task, attempt, result.usage, now, out, works=False)
        # This node's own runs report their usage immediately.
        if not result.uncounted or peer == self._context.me.peer:
            self._tasks.release(task, result.run, now, out)
        if attempt.answered:
            self._acknowledge(peer, result, now, out)
        elif task.ended:
            self._checkpoints.of_ended(peer, result, partial(self._acknowledge, peer, result), now, out)
        elif not (live := self._store.live(task)).fetching:  # else this is a duplicate of the result being fetched
            wanted = task.want_files or task.repo
            result = _readable(result if wanted else replace(result, files=None))
            made = () if result.lost else (result.files, result.output_files)
            saved = () if result.checkpoint is None else result.checkpoint.roots
            live.fetching = list(dict.fromkeys(filter(None, (*made, *saved))))
            self._fetch(task, attempt, result, live.fetching, FETCHES, now, out)

    def _fetch(
        self,
        task: Task,
        attempt: Attempt,
        result: TaskResult,
        roots: list[bytes],
        tries: int,
        now: Instant,
        out: Outbox,
    ) -> None:
        """Fetch the directories of a result one by one, then accept the result."""
        peer = PeerId(attempt.lender)

        def arrived(error: str, then: Instant, late: Outbox) -> None:
            if not error or task.ended:
                self._fetch(task, attempt, result, roots[1:], tries, then, late)
            elif not self._direct.reaches(peer):
                self._postpone(task, error, then, late)
            elif tries > 1:
                self._fetch(task, attempt, result, roots, tries - 1, then, late)
            elif result.lost or roots[0] not in (result.files, result.output_files):
                self._take(task, attempt, _without(roots, result), then, late)
            else:
                why = "; ".join(filter(None, (result.error, f"failed to fetch the result's files: {error}")))
                failed = replace(result, error=why, files=None, output_files=None, checkpoint=None)
                self._take(task, attempt, failed, then, late)

        if roots and not task.ended:
            self._files.fetch(roots[0], peer, arrived, now, out)
        else:
            self._resolutions.judge(task, result, partial(self._conclude, task, attempt), now, out)

    def _conclude(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """Accept a result whose files have been fetched.

        If the task has ended in the meantime, keep only the checkpoint.
        """
        peer = PeerId(attempt.lender)
        if task.ended:
            with suppress(StoreError):
                self._checkpoints.of_ended(peer, result, partial(self._acknowledge, peer, result), now, out)
        else:
            self._take(task, attempt, result, now, out)

    def _postpone(self, task: Task, error: str, now: Instant, out: Outbox) -> None:
        """Postpone fetching a result's files, because the lender is unreachable.

        The lender resends the result when it reconnects.
        """
        live = self._store.live(task)
        live.fetching, live.note = [], f"the task finished, but its files could not be fetched: {error}"
        self._tasks.changed(task, now, out)
        self._check_lease(task, live.note, now, out)

    def _take(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._store.live(task).fetching = []
        result = self._tasks.sessions.check_result(task, result)
        lease, acknowledge = task.on, partial(self._acknowledge, PeerId(attempt.lender), result)
        self.outcomes.finish(task, attempt, self.streams.on_result(task, attempt, result, now, out), now, out)
        self._check_lease(task, "the lease has ended", now, out)
        self.enforce_limits(task, now, out)
        if self._tasks.borrowing.find(lease) is None and not self._tasks.queue:
            acknowledge(now, out)  # no task follows, so the acknowledgement shares a frame with LEASE_RELEASE
        else:
            # Lets many results share one sync, and the acknowledgement share a frame with the next task.
            self._store.commit_soon(now, acknowledge)

    def _check_lease(self, task: Task, why: str, now: Instant, out: Outbox) -> None:
        """Abandon the task's current attempt if its lease has ended.

        Call this after fetching a result's files. `Tasks` ignores a lost lease during the fetch, so the loss would
        otherwise go unnoticed.
        """
        if task.state is TaskState.RUNNING and self._tasks.borrowing.find(task.on) is None:
            self._tasks.give_up(task, why, now, out)

    def _turn_away_result(self, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._grants.on_run_ended(peer, result.run, now)
        if not self._is_current(result.run):
            self._acknowledge(peer, result, now, out)

    def _acknowledge(self, peer: PeerId, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._store.commit(now, out)
        self._direct.send(peer, MessageType.TASK_ACK, TaskAck(run=result.run), now, out)

    # effects

    def _on_effect(self, peer: PeerId, question: EffectRequest, now: Instant, out: Outbox) -> None:
        task = self._store.get(task_of(question.run))
        if task is None:
            return
        if question.done or question.released:
            self._grants.on_report(peer, task, question, now, out)
        elif not self._is_current(question.run):
            self._direct.send(peer, MessageType.TASK_CANCEL, TaskCancel(run=question.run), now, out)
        elif (held := self._held(peer, question.run)) is not None:
            self._grants.on_request(peer, held[0], question, now, out)

    # moves

    def _on_moved(self, peer: PeerId, moved: TaskMoved, now: Instant, out: Outbox) -> None:
        permit = shown_by(self._context, peer, moved)
        found = None if permit is None else self._store.get(task_of(permit.run))
        task = None if found is None else self._store.whole(found)
        if permit is None or task is None:
            return
        if moved.agent and not self._is_current(permit.run):
            self._direct.send(peer, MessageType.TASK_CANCEL, TaskCancel(run=permit.run), now, out)
            if (
                permit.run == task.run
                and moved.epoch > task.epoch
                and self._tasks.continuations.awaits_checkpoint(task, now)
            ):
                self._expect_checkpoint(task, peer, moved, now)
        elif moved.agent and moved.epoch > task.epoch:
            task.epoch = moved.epoch
            self._tasks.follow(task, peer, moved.agent, now, out)
        elif not moved.agent and task.ended and task.keeper and moved.epoch > task.epoch:
            task.epoch = moved.epoch
            self._move_conversation(task, peer, now)

    def _expect_checkpoint(self, task: Task, peer: PeerId, moved: TaskMoved, now: Instant) -> None:
        """Record that a run migrated to `peer` before the previous lender received the run's cancellation.

        This allows the task to accept the run's last checkpoint from `peer`.
        """
        context, task.epoch = self._context, moved.epoch
        if task.admits(context.swarm_of(peer)):
            task.arrive(peer, context.name_of_peer(peer), moved.agent, task.ended_ms)
            task.leave(task.error or task.state.lower(), task.ended_ms)
            self._store.save(task, now)

    def _move_conversation(self, turn: Task, to: PeerId, now: Instant) -> None:
        """Record that the conversation has moved to the lender `to`.

        This updates `turn`. It also updates the conversation's newest turn, unless the newest turn is running or
        done.
        """
        was = turn.keeper
        self._tasks.continuations.relocate(turn, to, now)
        for newest in filter(
            None, map(self._store.whole, self._store.search(Search(conversation=turn.conversation), 1))
        ):
            if newest.keeper == was and newest.state not in (TaskState.RUNNING, TaskState.DONE):
                self._tasks.continuations.relocate(newest, to, now)


def _without(missing: list[bytes], result: TaskResult) -> TaskResult:
    """Return a copy of the result for use when some of its checkpoint's directories (`missing`) could not be fetched.

    If the directory with the file changes is missing, the whole checkpoint is dropped. Otherwise the checkpoint keeps
    the file changes and loses only the agent's history, which the lender still has.
    """
    saved = result.checkpoint
    assert saved is not None, "a result with missing extra directories must have a checkpoint"
    changes = None if saved.changes in missing else saved.changes
    return replace(result, checkpoint=None if changes is None else replace(saved, changes=changes, state=None))


def _readable(result: TaskResult) -> TaskResult:
    """Return the result unchanged, or an error result if its value is not valid JSON.

    API responses embed the value verbatim, so invalid JSON would corrupt them.
    """
    try:
        if result.value is not None:
            _check_json(result.value)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        return replace(
            result, value=None, output=result.value, error=f"the agent's result is not valid JSON: {error}"
        )
    return result


def is_json(text: bytes) -> bool:
    """Return True if `text` can be embedded in an API response."""
    return not _readable(TaskResult("", text)).error


def _check_json(text: bytes) -> None:
    # The lender should already have checked this. Decoding also rejects numbers that no client can read.
    msgspec.json.decode(text.decode())
    check_nesting(text)


def _despite_damage(handle: Handle) -> Handle:
    """Wrap a message handler so that it ignores StoreError.

    While the archive is unreadable, the message gets no answer and its sender resends it.
    """

    def tolerant(peer: PeerId, body: Any, now: Instant, out: Outbox) -> None:
        with suppress(StoreError):
            handle(peer, body, now, out)

    return tolerant
