"""Builds API replies about tasks. A change is reported to clients only after it is durable."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from lending.protocol.borrower.api.failures import rerun_of
from lending.protocol.borrower.monitoring.waits import Waits
from lending.protocol.borrower.questions.rows import question_row
from lending.protocol.borrower.records.attempt import Attempt
from lending.protocol.borrower.records.live import event_rows
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Line, Task
from lending.protocol.borrower.records.views.review import Review
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import PRIORITIES, TaskState
from lending.protocol.common.task_events import encode, escaped
from lending.protocol.costs.spending import USD
from lending.protocol.effects.agent_io import check_shown, check_warnings
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.fixed_texts import KEY_REFUSED, is_about_check
from mesh.protocol.commands import Failure, FailureKind, Success
from mesh.protocol.core.last_copy import LastCopy
from mesh.protocol.core.service import OnCommand
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import Reply
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant
from zenmesh.codes import Code, Coded, code_in
from zenmesh.common.coded_rows import warning_fields
from zenmesh.results import (
    AgentHistory,
    AskedReview,
    CleanupState,
    ProjectCheck,
    TaskEvent,
    TaskInfo,
    TaskLimits,
    Words,
)
from zenmesh.results import Attempt as AttemptRow

OUTPUT_TAIL = 8192  # bytes of a failed task's output in its row


class Refused(Exception):
    """Raised when an operation is refused. The operation has changed nothing."""

    def __init__(
        self,
        kind: FailureKind,
        message: str,
        retry_after_s: float | None = None,
        faults: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__(message)
        self.failure = Failure(kind=kind, message=message, retry_after_s=retry_after_s, faults=faults)


def refusable(handle: OnCommand) -> OnCommand:
    """Wrap a command handler so that Refused and StoreError exceptions become failure replies."""

    def answered(request_id: int, operation: Any, now: Instant, out: Outbox) -> None:
        try:
            handle(request_id, operation, now, out)
        except Refused as refused:
            out.add(Reply(request_id=request_id, outcome=refused.failure))
        except StoreError as error:
            out.add(Reply(request_id=request_id, outcome=Failure(kind=FailureKind.STORAGE, message=str(error))))

    return answered


class Answers:
    """Looks up tasks for API operations and formats them as result rows."""

    def __init__(self, store: TaskStore, tasks: Tasks) -> None:
        self._store = store
        self._tasks = tasks
        self._values = LastCopy()  # each read of the archive returns a new copy
        self.waits = Waits(store, tasks.queue, tasks.questions)

    def find(self, beginning: str) -> Task:
        """Return the task whose ID starts with `beginning`. Raises Refused unless exactly one task matches."""
        task = self._store.get(beginning)
        found = self._store.search(Search(prefix=beginning), 2) if task is None else [task]
        if len(found) > 1:
            raise Refused(FailureKind.USAGE, f"task ID {beginning} is ambiguous: specify more characters")
        if not found:
            raise _unknown(beginning)
        return found[0]

    def whole(self, task: Task) -> Task:
        """Return the task with its output loaded. Raises Refused."""
        whole = self._store.whole(task)
        if whole is None:
            raise _unknown(task.id)
        return whole

    def check_outcome(self, task: Task) -> None:
        """Raise Refused if a client must not be told how this task has ended here."""
        if self._store.may_continue_elsewhere(task):
            why = f"NotLeader: another node took over as queen, and may be running task {task.id[:8]}: ask that node"
            raise Refused(FailureKind.REJECTED, Coded(Code.NOT_QUEEN, why))

    def fetch(self, task: Task, now: Instant, peek: bool = False) -> Task:
        """Return the task with its output loaded, and mark its result as fetched unless `peek` is set."""
        self.check_outcome(task)
        if task.ended and not peek:
            self._store.mark_fetched(task, now)
        return self.whole(task)

    def reply(self, request_id: int, result: Mapping[str, object], now: Instant, out: Outbox) -> None:
        self._store.commit(now, out)
        out.add(Reply(request_id=request_id, outcome=Success(result=result)))

    def later(self, request_id: int, result: Callable[[Instant], Mapping[str, object]]) -> Call:
        """Return a callback that calls `result` and sends the return value as the reply to a waiting API request."""
        reply = refusable(lambda request_id, make, now, out: self.reply(request_id, make(now), now, out))
        return lambda now, out: reply(request_id, result, now, out)

    def revision(self, task: Task) -> int:
        group = self._tasks.queue.group_of(task)
        return task.revision + (0 if group is None else group.revision)

    def row(self, task: Task, now: Instant, *, results: bool = True, warning: str = "") -> TaskInfo:
        """Format a task as an API result row. If `results` is true, the task's output must already be loaded."""
        live = self._store.live(task)
        shows_files = task.files or task.result_files or task.output_files or task.checkpoint
        kept = task.roots if shows_files and self._store.has_files(task, now) else []
        reason = None if task.ended else self.reason(task)
        sleeps = [one.expires_ms for one in self._tasks.questions.of(task.id) if one.is_timer and one.expires_ms]
        wait = None if task.ended else self.waits.of(task)
        rerun = None
        with suppress(StoreError):  # a task in memory is shown even if the archive is damaged
            rerun = rerun_of(self._store, task)
        return {
            "id": task.id,
            "type": task.type,
            "state": task.state.value,
            "swarm": task.at or None,
            "agent": task.agent or None,
            "progress": 1.0 if task.state is TaskState.DONE else live.permille / 1000,
            "note": live.note,
            "result": self._result(task) if results else None,
            "result_hints": (results and task.result_hints) or None,
            "want_files": task.want_files,
            "files": _directory(task.result_files, kept),
            "error": task.error or None,
            "error_code": task.code or None,
            "error_type": task.error_type or None,
            "error_public": _is_error_public(task),
            "reason": reason and str(reason),
            "reason_code": code_in(reason) or None,
            "expected_ms": self._expected_ms(task, now),
            "priority": PRIORITIES[task.priority].value,
            "key": task.key,
            "attempt": task.attempt,
            "submitted_ms": task.submitted_ms,
            "ended_ms": task.true_end_ms or None,
            "revision": self.revision(task),
            "summary": task.summary,
            "usage": task.usage.tokens_shown() if task.usage.total else None,
            "cost": task.usage.cost_shown() if task.usage.total else None,
            "attempts": [_attempt_row(attempt) for attempt in task.attempts],
            "not_before_ms": task.not_before_ms or None,
            "exit_status": task.exit_status,
            "output": _output_tail(task) if results else None,
            "output_exact": task.exact,
            "output_files": _directory(task.output_files, kept),
            "repo": task.repo,
            "sent_files": _directory(task.files, kept),
            "conversation": task.conversation or None,
            "continues": task.continues or None,
            "parent": task.parent or None,
            "check": _check_row(task),
            "agent_history": _history_row(task, kept),
            "checkpoint_due": self._tasks.continuations.awaits_checkpoint(task, now),
            **warning_fields([*task.warnings, Coded(Code.AGENT_BOOKED, live.warning), warning, *_of_check(task)]),
            "model": task.model or None,
            "effort": task.effort or None,
            "plan": task.plan,
            "question": self._question_row(task),
            "words": _word_rows(task, live.heard),
            "next_turn": task.next_turn or None,
            "name": task.name or None,
            "after": list(task.after),
            "first_turn": task.first_turn or None,
            "comparison": None if task.comparison is None else task.comparison.row(),
            "works_on": task.works_on,
            "review": None if task.review is None else _review_row(task.review),
            "limits": _limits_row(task),
            "image": (task.project and task.project.image) or None,
            "start_in": task.start_in or None,
            "decided_alone": list(task.decided_alone),
            "read": task.read,
            "dismissed": task.dismissed or task.terms.is_set_aside,
            "read_only": task.read_only,
            "commit": task.commit or None,
            "requests": list(task.requests),
            "requested_from": task.requested or None,
            "retried_as": None if rerun is None else rerun.id,
            "retried_state": None if rerun is None else rerun.state.value,
            "cleans_up": task.cleans_up or None,
            "cleanup_state": _cleanup_state(rerun or task),
            "wakes_ms": min(sleeps, default=None),
            "starts_ms": task.terms.starts_ms if task.is_delayed else None,
            "started_by": task.started_by or None,
            "shared": self._store.is_shared,
            "user": task.terms.user or None,
            "hosted": bool(task.terms.owner),
            "caller": self._tasks.offers.name_of(task.terms.caller) if task.terms.caller else None,
            "caller_key": task.terms.request.key if task.terms.request else None,
            "session": task.terms.session or None,
            "schema": task.terms.schema or None,
            "waiting_for": None if wait is None else wait.kind,
            "waiting_since_ms": None if wait is None else wait.since_ms,
            "current_step": escaped(wait.step) if wait is not None and wait.step else None,
        }

    def _result(self, task: Task) -> msgspec.Raw | None:
        if task.state is not TaskState.DONE or task.value is None:
            return None
        return msgspec.Raw(self._values.share(task.value))

    def _expected_ms(self, task: Task, now: Instant) -> int | None:
        group = self._tasks.queue.group_of(task)
        return None if group is None else self._tasks.borrowing.requests.forecast.expected_ms(group.want, now)

    def _question_row(self, task: Task) -> TaskEvent | None:
        if (asked := self._store.question(task)) is None:
            return next(map(question_row, self._tasks.questions.answerable(task.id)), None)
        return next(event_rows([Line(self._store.live(task).question_seq, *encode(asked))]))

    def has_durable_question(self, task: Task) -> bool:
        return any(question.is_for_user for question in self._tasks.questions.of(task.id))

    def reason(self, task: Task) -> str | None:
        """Return why the task is waiting, and what ended its previous attempt."""
        if task.is_delayed:
            return Coded(Code.DELAYED, "it is delayed")
        if task.terms.owner and self._tasks.hosted is not None:
            return self._tasks.hosted.reason(task)
        if task.blocked:
            if open_ := next(filter(None, map(self._store.active, task.after)), None):
                return Coded(Code.WAITS_FOR_TASK, f"it waits for {open_.label}")
            return Coded(task.awaits_code, f"it waits for {task.awaits or 'the results of earlier tasks'}")
        if task.comparison:
            return task.comparison.progress
        if task.awaits_session and task.terms.place:
            return self._tasks.sessions.reason(task)
        if task.is_suspended:
            if self._tasks.questions.answerable(task.id):
                return Coded(Code.WAITS_FOR_ANSWER, "it waits for an answer")
            if any(one.is_forwarded for one in self._tasks.questions.under(task.id)):
                caller = self._tasks.offers.name_of(task.terms.caller)
                return Coded(Code.WAITS_FOR_CALLER, f"it waits for an answer from its caller, {caller}")
            if names := [
                repr(escaped(one.text[:100])) for one in self._tasks.questions.of(task.id) if one.awaits_message
            ]:
                return Coded(Code.WAITS_FOR_MESSAGE, f"it waits for the message {' or '.join(names)}")
            if step := self.waits.of(task).step:
                return Coded(Code.SLEEPING, f"step {escaped(step)!r} has failed, and is backing off")
            if self._tasks.questions.of(task.id):
                return Coded(Code.SLEEPING, "it is sleeping")
            return Coded(Code.WAITS_FOR_TASK, "it waits for a subtask")
        if task.state is TaskState.QUEUED and task.budget.is_all_reserved:
            return Coded(
                Code.LIMIT_RESERVED,
                f"the task's remaining budget is reserved until {task.at} reports the usage of the last attempt",
            )
        group, running = self._tasks.queue.group_of(task), task.state is TaskState.RUNNING
        pause = (
            "the task is backing off before its next attempt"
            if task.attempts
            else "the previous turn is still saving its work"
        )
        waits = pause if task.not_before_ms else "" if group is None else group.reason
        earlier = [attempt for attempt in task.attempts if not (running and attempt.run == task.run)]
        again = [
            f"retrying after the attempt by {last.agent} of {last.swarm} ended: {last.cause}"
            for last in earlier[-1:]
            if not last.was_suspended
        ]
        if not (reason := "; ".join(filter(None, (waits, *again)))):
            return None
        # Derived from the text, because lenders' offers carry no codes.
        return Coded(Code.BAD_KEY if KEY_REFUSED in reason else "", reason)


def output_of(task: Task) -> bytes:
    """Return the output of a fully loaded task.

    If the task returned a value, the output is that value followed by a newline: plain text for a string, JSON for
    any other type.
    """
    if not task.exact or task.value is None:
        return task.output or b""
    try:
        return msgspec.json.decode(task.value, type=str).encode() + b"\n"
    except (msgspec.MsgspecError, UnicodeError):
        return task.value + b"\n"


def _cleanup_state(task: Task) -> CleanupState | None:
    if not task.cleans_up or task.code == Code.QUEEN_REPLACED:
        return None
    if task.state is TaskState.CANCELLED:
        return "done" if task.code == Code.CLEANED_UP else "abandoned"
    return "failed" if task.ended else "pending"


def _is_error_public(task: Task) -> bool:
    from_owner = bool(task.terms.owner and task.error_type)  # an owner names the type only of a public error
    return task.terms.shows_error or from_owner or task.code == Code.INVALID_INPUT


def _output_tail(task: Task) -> str | None:
    if task.state is not TaskState.FAILED:
        return None
    return output_of(task)[-OUTPUT_TAIL:].decode(errors="replace") or None


def _directory(root: bytes | None, kept: list[bytes]) -> str | None:
    return root.hex() if root is not None and root in kept else None


def _word_rows(task: Task, heard_now: frozenset[str]) -> list[Words]:
    said = heard_now.union(task.heard)
    return [{"id": one.id, "text": one.text, "said": one.id in said} for one in task.remarks if one.reply is None]


def _check_row(task: Task) -> ProjectCheck | None:
    command = _check_command(task)
    return check_shown(command, task.check) if command else None


def _of_check(task: Task) -> list[Coded]:
    return [Coded(Code.UNCHECKED, text) for text in check_warnings(_check_command(task), task.check)]


def _check_command(task: Task) -> str:
    if task.works_on and task.check is not None:
        return (task.review and task.review.check) or "the lender's check"
    return task.project.check if task.project else ""


def _history_row(task: Task, kept: list[bytes]) -> AgentHistory | None:
    if (saved := task.checkpoint) is None or saved.state is None or saved.state not in kept or task.turn.saved_state:
        return None
    return {"coding_agent": saved.coding_agent, "root": saved.state.hex()}


def _limits_row(task: Task) -> TaskLimits:
    limits = TaskLimits()
    if task.max_tokens is not None:
        limits["max_tokens"] = task.max_tokens
    if task.max_micro_usd is not None:
        limits["max_usd"] = task.max_micro_usd / USD
    if task.conversation_micro_usd is not None:
        limits["conversation_usd"] = task.conversation_micro_usd / USD
    return limits


def _review_row(review: Review) -> AskedReview:
    return {
        "id": review.id.hex(),
        "state": review.shown_state.value,
        "comment": review.comment or None,
        "branch": review.branch or None,
        "commit": review.commit or None,
        "note": review.note or None,
        "expires_ms": review.expires_ms,
        "files_changed": review.files,
        "added": review.added,
        "removed": review.removed,
        "revising": review.revising,
        "sent_back": list(review.comments),
        **warning_fields(_of_review(text) for text in review.warnings),
    }


def _of_review(warning: str) -> Coded:
    """Add the warning code to a review warning. The project owner's node sends only the warning's text."""
    return Coded(Code.UNCHECKED if is_about_check(warning) else Code.REVIEW_NOTE, escaped(warning))


def _attempt_row(attempt: Attempt) -> AttemptRow:
    row: AttemptRow = {
        "swarm": attempt.swarm,
        "agent": attempt.agent,
        "started_ms": attempt.started_ms,
        "ended_ms": attempt.ended_ms or None,
        "cause": attempt.cause or None,
        "cause_code": attempt.cause_code or None,
    }
    if attempt.release:
        row["release"] = attempt.release
    return row


def _unknown(id_: str) -> Refused:
    return Refused(
        FailureKind.USAGE,
        Coded(
            Code.UNKNOWN_TASK,
            f"task {id_} not found: it was not submitted on this node, or was removed. See `zenmesh task list`",
        ),
    )
