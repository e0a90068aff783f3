"""Operations on existing tasks: show, wait, list, read output and cancel."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.failures import is_unresolved
from lending.protocol.borrower.api.replies import Refused, output_of, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.subjects import subject_of
from lending.protocol.borrower.api.tree import ShowTree, show_tree
from lending.protocol.borrower.api.waiters import GRACE_S
from lending.protocol.borrower.notices import Attached
from lending.protocol.borrower.records.live import event_rows, plain_lines
from lending.protocol.borrower.records.task import Line, Task
from lending.protocol.borrower.scheduling.hosted_tasks import KEY_PREFIX, key_prefix, owner_key
from lending.protocol.borrower.streams.reading import StreamPages
from lending.protocol.commands.task_commands import (
    MAX_PAGE,
    CancelBatch,
    CountTasks,
    TaskEvents,
    TaskGetOutput,
    TaskList,
    TaskLogs,
    TaskShow,
    TaskState,
    TaskStop,
    TaskStream,
    TaskWait,
    TaskWaitMany,
)
from lending.protocol.effects.archive_io import Search
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.fleet_borrower import FLEET_SWARM
from mesh.protocol.core.names import ambiguity, swarm_named, unique_name
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.events import RequestWithdrawn
from mesh.protocol.outbox import Outbox
from wire.time import SECOND, Instant
from wire.types import MIB
from zenmesh import results
from zenmesh.codes import Code, Coded

WAIT_BYTES = 4 * MIB  # the maximum size of the results in one reply
PAGE_BYTES = 128 * MIB
ROW_BYTES = 1024  # an estimate, without the result


class TaskOperations(TaskService):
    """Handles every `task/…` operation except those that submit, rerun or remove tasks."""

    def __init__(self, borrower: BorrowerState, cancel_request: Callable[[Task, Instant, Outbox], bool]) -> None:
        super().__init__(borrower)
        self._cancel_request = cancel_request

    def commands(self) -> Mapping[type, OnCommand]:
        table: dict[type, OnCommand] = {
            TaskShow: self._show,
            TaskWait: self._wait,
            TaskWaitMany: self.wait_many,
            TaskList: self.list_page,
            CountTasks: lambda id_, _, now, out: self._answers.reply(id_, self._store.workload(), now, out),
            TaskLogs: self._logs,
            TaskEvents: self._events,
            TaskStream: StreamPages(self._store, self._tasks, self._answers).read,
            ShowTree: partial(show_tree, self._context, self._store, self._tasks.questions, self._answers),
            TaskGetOutput: self._output,
            TaskStop: self._cancel,
            CancelBatch: self._cancel_batch,
        }
        return {kind: refusable(handle) for kind, handle in table.items()}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RequestWithdrawn: lambda notice, now, out: self._tasks.waiters.withdraw(notice.request_id)}

    def _show(self, request_id: int, operation: TaskShow, now: Instant, out: Outbox) -> None:
        self._wait(request_id, TaskWait(task=operation.task, wait_s=0, peek=operation.peek), now, out)

    def _wait(self, request_id: int, operation: TaskWait, now: Instant, out: Outbox) -> None:
        answers = self._answers
        task = answers.find(operation.task)
        answer = answers.later(request_id, lambda then: answers.row(answers.fetch(task, then, operation.peek), then))

        def has_news() -> bool:
            return operation.seen not in (None, answers.revision(task))

        self._tasks.waiters.add(request_id, [task], now + operation.wait_s * SECOND, answer, now, out, has_news)

    def wait_many(
        self, request_id: int, operation: TaskWaitMany, now: Instant, out: Outbox, room: int = WAIT_BYTES
    ) -> None:
        tasks = {task.id: task for task in map(self._answers.find, operation.tasks)}.values()

        def ended(then: Instant) -> results.TaskList:
            rows = []
            for task in _within(room, (self._answers.whole(task) for task in tasks if task.ended)):
                self._answers.check_outcome(task)
                if not operation.peek:
                    self._store.mark_fetched(task, then)
                rows.append(self._answers.row(task, then))
            return {"tasks": rows}

        answer = self._answers.later(request_id, ended)
        self._tasks.waiters.add(request_id, tasks, now + operation.wait_s * SECOND, answer, now, out)

    def list_page(
        self, request_id: int, operation: TaskList, now: Instant, out: Outbox, room: int = PAGE_BYTES
    ) -> None:
        # A subtask's key is a hash, which would match a short prefix by accident.
        is_by_prefix = operation.key_prefix is not None and operation.parent is None
        search = Search(
            state=operation.state or (TaskState.FAILED if operation.unresolved else None),
            type=operation.type,
            parent=None if operation.parent is None else self._answers.find(operation.parent).id,
            before=operation.before,
            key=operation.key,
            key_prefix=operation.key_prefix,
            ended_since_ms=operation.since_ms,
            ended_by_ms=None if operation.until_ms is None else operation.until_ms - 1,
            top_level=operation.top_level or operation.unresolved or is_by_prefix or None,
            last_of_key=operation.unresolved or None,
        )
        tests: list[Callable[[Task], bool]] = []
        if self._context.backup() is not None:  # like any backup, a replaced queen lists only tasks that have ended
            tests.append(lambda task: not self._store.may_continue_elsewhere(task))
        if operation.unresolved:
            tests.append(partial(is_unresolved, self._store, now=now))
        if operation.swarm is not None:
            search = self._at_swarm(operation.swarm, search, tests)
        has_subject = operation.user is not None or operation.session is not None
        if has_subject:
            tests.append((subject := subject_of(self._context, operation)).matches)
            search = subject.narrow(search)
        if operation.caller is not None and (not has_subject or operation.key or operation.key_prefix):
            search = self._of_caller(operation.caller, search, tests)
        found = self._find(operation, search, tests, now)
        if operation.with_requests and operation.caller is None and (key := operation.key or operation.key_prefix):
            requests = replace(search, key=None, key_prefix=KEY_PREFIX, mentions=key.encode())
            found += self._find(operation, requests, [partial(_has_callers_key, search), *tests], now)
            found = sorted({task.id: task for task in found}.values(), key=lambda task: -task.number)
        page: Iterable[Task] = found[: operation.limit]
        if operation.results:
            page = _within(room, (self._store.whole(task) or task for task in page))
        rows = [self._answers.row(task, now, results=operation.results) for task in page]
        cursor = found[len(rows) - 1].number if len(rows) < len(found) else None
        self._answers.reply(request_id, results.TaskList(tasks=rows[::-1], next=cursor), now, out)

    def _find(
        self, operation: TaskList, search: Search, tests: Sequence[Callable[[Task], bool]], now: Instant
    ) -> list[Task]:
        if operation.waiting_for is None and operation.min_wait_s is None:
            return self._search(search, tests, operation.limit + 1)
        return self._search_waiting(operation, search, tests, now)

    def _search(self, search: Search, tests: Sequence[Callable[[Task], bool]], count: int) -> list[Task]:
        """Return the newest `count` tasks that match `search` and pass all `tests`."""
        found, size = list[Task](), count
        while True:
            page = self._store.search(search, size)
            found += (task for task in page if all(test(task) for test in tests))
            if len(found) >= count or len(page) < size:
                return found[:count]
            search, size = replace(search, before=page[-1].number), min(4 * size, MAX_PAGE)

    def _search_waiting(
        self, operation: TaskList, search: Search, tests: Sequence[Callable[[Task], bool]], now: Instant
    ) -> list[Task]:
        """Like `_search`, for all the open tasks whose wait matches `operation`."""
        wall_ms, found = self._context.wall_ms(now), []
        for task in self._store.search_active(search):
            wait = self._answers.waits.find(task, operation.waiting_for)
            is_old = wait is not None and max(0, wall_ms - wait.since_ms) >= 1000 * (operation.min_wait_s or 0)
            if is_old and all(test(task) for test in tests):
                found.append(task)
        return found

    def _at_swarm(self, text: str, search: Search, tests: list[Callable[[Task], bool]]) -> Search:
        """Narrow a search to the tasks that ran at one swarm.

        The archive stores only swarm names. If several swarms share the name, a test of the lender's peer ID is
        added to `tests`.
        """
        chain = self._context.chain
        if (unclear := ambiguity(chain, text)) is not None:
            raise Refused(unclear.kind, unclear.message)
        member = chain.state.membership.everyone.get(swarm_named(chain, text))
        if member is not None and unique_name(chain, member.swarm) != member.name:
            nodes = {term.peer for term in member.terms.values()}
            tests.append(lambda task: self._lender_of(task) in nodes)
        return replace(search, swarm=text if member is None else member.name)

    def _of_caller(self, text: str, search: Search, tests: list[Callable[[Task], bool]]) -> Search:
        """Narrow a search to one swarm's requests, and apply its key filters to that swarm's own keys."""
        if (unclear := ambiguity(self._context.chain, text)) is not None:
            raise Refused(unclear.kind, unclear.message)
        caller = swarm_named(self._context.chain, text)
        tests.append(lambda task: task.terms.caller == caller and _has_callers_key(search, task))
        if caller == FLEET_SWARM:  # its keys have a namespace of their own, which can change
            return replace(search, key=None, key_prefix=KEY_PREFIX)
        return replace(search, key=search.key and owner_key(caller, search.key), key_prefix=key_prefix(caller))

    def _lender_of(self, task: Task) -> str:
        """Return the peer ID of the lender that API results show in the task's `swarm` field."""
        if task.comparison and task.comparison.winner:
            task = self._store.get(task.comparison.winner.task) or task
        return next((one.lender for one in reversed(task.attempts) if one.swarm == task.at), "")

    def _logs(self, request_id: int, operation: TaskLogs, now: Instant, out: Outbox) -> None:
        task = self._answers.whole(self._answers.find(operation.task))
        shown = (line for line in plain_lines(self._lines(task)) if line.kind != "stdout" or not task.ended)
        lines = "".join(f"{line.text}\n" for line in shown)
        log = (task.log or lines) if task.ended else (lines or task.log)
        self._answers.reply(request_id, results.TaskLog(id=task.id, log=log), now, out)

    def _lines(self, task: Task) -> tuple[Line, ...]:
        if not task.ended:
            return self._store.live(task).lines()
        # If no live output has arrived, the log in the result replaces it.
        log = [] if any(plain_lines(task.lines)) else task.log.splitlines()
        last = task.lines[-1].seq if task.lines else 0
        return *task.lines, *(Line(seq, "stderr", text) for seq, text in enumerate(log, last + 1))

    def _events(self, request_id: int, operation: TaskEvents, now: Instant, out: Outbox) -> None:
        task = self._answers.whole(self._answers.find(operation.task))
        revision = self._answers.revision(task)
        if operation.attached:
            out.notify(Attached(task, max(operation.wait_s, operation.attached_s - GRACE_S)))

        def has_news() -> bool:
            return self._store.live(task).seq > operation.after or self._answers.revision(task) != revision

        def events(then: Instant) -> results.TaskEvents:
            self._answers.check_outcome(task)
            if operation.attached:
                self._mark_read(task, then)
            lines = [line for line in self._lines(task) if line.seq > operation.after]
            return {
                "id": task.id,
                "events": list(event_rows(lines if operation.typed else plain_lines(lines))),
                "next": lines[-1].seq if lines else operation.after,
                "ended": task.ended,
                "task": self._answers.row(task, then, results=False),
            }

        answer = self._answers.later(request_id, events)
        self._tasks.waiters.add(request_id, [task], now + operation.wait_s * SECOND, answer, now, out, has_news)

    def _mark_read(self, task: Task, now: Instant) -> None:
        if (task.state is TaskState.FAILED or task.decided_alone) and not task.read:
            task.read = True
            self._store.save(task, now)

    def _output(self, request_id: int, operation: TaskGetOutput, now: Instant, out: Outbox) -> None:
        task = self._answers.fetch(self._answers.find(operation.task), now, operation.peek)
        short, root = task.id[:8], task.output_files
        if not task.ended:
            raise Refused(
                FailureKind.REJECTED, f"task {short} has not ended: run `zenmesh task wait {short}` to wait for it"
            )
        if root is not None and not self._store.has_files(task, now):
            raise Refused(
                FailureKind.FAILED, f"the output of task {short} has expired: large output is kept for 7 days"
            )
        result: results.TaskOutput = {
            "id": task.id,
            "output": b64encode(output_of(task)).decode() if root is None else None,
            "output_files": None if root is None else root.hex(),
            "warnings": [],
        }
        self._answers.reply(request_id, result, now, out)

    def _cancel(self, request_id: int, operation: TaskStop, now: Instant, out: Outbox) -> None:
        task = self._answers.find(operation.task)
        if operation.abandon_cleanup:
            task = self._cleanup_of(task)
            why = f"the cleanup of task {task.cleans_up[:8]} was abandoned"
            self._tasks.terminate(task, TaskState.CANCELLED, Coded(Code.CLEANUP_ABANDONED, why), now, out)
        elif task.ended:
            self._answers.check_outcome(task)
            is_failed = task.state is TaskState.FAILED
            if not (
                self._cancel_request(task, now, out) or (is_failed and self._tasks.cancel_failed(task, now, out))
            ):
                why = f"task {task.id[:8]} has already ended: {task.state}"
                raise Refused(FailureKind.REJECTED, Coded(Code.TASK_ENDED, why))
            task = self._answers.whole(self._answers.find(task.id))
        elif not task.cleans_up:  # a repeated cancellation by key finds the cleanup task
            self._tasks.cancel(task, "", now, out)
            if operation.abandon:
                self._tasks.terminate(task, TaskState.CANCELLED, "", now, out)
        self._answers.reply(request_id, self._answers.row(task, now), now, out)

    def _cleanup_of(self, task: Task) -> Task:
        """Return the cleanup task that is in progress for a task's key. Raises Refused."""
        newest = self._store.with_key(task.key)
        if newest is None or newest.ended or not newest.cleans_up:
            raise Refused(FailureKind.REJECTED, f"task {task.id[:8]} has no cleanup in progress")
        return newest

    def _cancel_batch(self, request_id: int, operation: CancelBatch, now: Instant, out: Outbox) -> None:
        active, name = self._store.all_active(), operation.batch
        if not any(task.in_batch == name for task in active):
            found = self._store.search(Search(prefix=name), 2)
            name = found[0].in_batch if len(found) == 1 else ""
        if not (tasks := [task for task in active if name and task.in_batch == name]):
            why = f"no batch with the key or task ID {operation.batch} has queued or running tasks"
            raise Refused(FailureKind.REJECTED, f"{why}: see `zenmesh task list`")
        error = Coded(Code.BATCH_CANCELLED, "its batch was cancelled")
        # Queued tasks first, so none takes a freed agent.
        for task in sorted(tasks, key=lambda task: task.state is TaskState.RUNNING):
            self._tasks.cancel(task, error, now, out)
        self._answers.reply(request_id, results.CancelledBatch(batch=name, cancelled=len(tasks)), now, out)


def _has_callers_key(search: Search, task: Task) -> bool:
    """Return True if a task serves a request whose caller's key matches the key filters of `search`."""
    if (request := task.terms.request) is None:
        return False
    return search.key in (None, request.key) and request.key.startswith(search.key_prefix or "")


def _within(room: int, tasks: Iterable[Task]) -> Iterator[Task]:
    """Yield tasks for as long as their results fit in `room` bytes. The first task is always yielded."""
    for index, task in enumerate(tasks):
        room -= ROW_BYTES + len(task.value or task.output or b"") + len(task.error)
        if index and room < 0:
            return
        yield task
