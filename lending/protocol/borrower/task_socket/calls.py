"""Handles a running task's calls to use shared memory, publish messages, manage subtasks and contact other projects.

    TASK_CALL ──► ExecuteCall ──the control API parses it──► ForTask ──its Reply──► CallExecuted ──► CALL_ANSWER

A task may access only the shared memory keys under one prefix, and publish only on the topics under another. The
control API validates a call's fields as it does for a local request. The call then returns to this service as
`ForTask`, and is checked against the task's permissions. A call acts on behalf of the borrower, and is accepted only
from the task's current run.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

from msgspec import Struct

from lending.protocol.borrower.api.operations import TaskOperations
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.api.submission import Submission, subtask_key
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.task_socket.deadlocks import Deadlocks
from lending.protocol.commands.task_commands import (
    TaskEvents,
    TaskGetOutput,
    TaskList,
    TaskLogs,
    TaskShow,
    TaskState,
    TaskStop,
    TaskStream,
    TaskSubmit,
    TaskSubmitMany,
    TaskWait,
    TaskWaitMany,
)
from lending.protocol.effects.archive_io import subtask_prefix
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from lending.protocol.messages.senders import Sender, guarded
from lending.protocol.messages.task_messages import MAX_VALUE, CallAnswer, TaskCall
from mesh.protocol.commands import SERVICE_OPERATIONS, FailureKind, TaskWrite
from mesh.protocol.core.direct import Heard
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice
from mesh.protocol.effects import Instruct
from mesh.protocol.outbox import Outbox
from mesh.protocol.parsing import Shared
from mesh.protocol.replication.publishing import PublishMessage, PublishMessages
from wire.ids import PeerId
from wire.time import Instant
from wire.types import KIB, MIB, MessageType
from zenmesh.codes import Code, Coded, code_in

MAX_CALLS = 64  # concurrent calls, limited to leave room for local requests; lenders resend dropped calls
MAX_CALLS_OF_A_RUN = 16
ANSWER_BYTES = 8 * MIB  # bytes of recent answers that are kept for repeated calls
READS = ("shared/get", "shared/list")  # the only memory operations allowed in plan mode
_SUBMISSIONS = ("task/submit", "task/submit-many")
_WRITES = ("shared/", "messages/publish")  # the operations that write to the swarm's log, apart from `READS`

CallId = tuple[PeerId, str, int]  # lender, run, number
OnCall = Callable[[int, Any, Instant, Outbox, Task], None]  # the handler checks the task's permissions itself

_BLOCKED = "the borrower no longer accepts calls from this task"


class Calls(TaskService):
    """Executes each call from a running task once, with that task's permissions."""

    def __init__(
        self,
        borrower: BorrowerState,
        submission: Submission,
        operations: TaskOperations,
        deadlocks: Deadlocks,
        memory: Mapping[type, OnCommand],
        of_projects: Mapping[type, OnCall],
        paused: Callable[[Instant], bool],
    ) -> None:
        super().__init__(borrower)
        self._submission = submission
        self._operations = operations
        self._on_tasks = operations.commands()
        self._deadlocks = deadlocks
        self._memory = memory
        self._writes_paused = paused
        self._of_projects = of_projects
        self._executing: dict[CallId, None] = {}
        self._answered: dict[CallId, CallAnswer] = {}
        self._answer_bytes = 0

    def messages(self) -> Mapping[MessageType, Inbound]:
        heard = {MessageType.TASK_CALL: Heard(TaskCall, self._on_call)}
        return self._direct.table(guarded(self._context, heard, {Sender.RUN_LENDER: self._has_run}))

    def commands(self) -> Mapping[type, OnCommand]:
        return {ForTask: refusable(self._execute)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {CallExecuted: self._on_executed}

    def _caller(self, run: str) -> Task | None:
        task = self._store.active(task_of(run))
        return task if task is not None and (task.state, task.run) == (TaskState.RUNNING, run) else None

    def _has_run(self, peer: PeerId, call: TaskCall) -> bool:
        task = self._caller(call.run)
        return task is not None and task.lender == peer and task.calls

    def _is_blocked(self, run: str, peer: PeerId) -> bool:
        task = self._store.active(task_of(run))
        return task is not None and bool(self._offers.why_blocked(task, self._context.swarm_of(peer)))

    # deduplication

    def _on_call(self, peer: PeerId, call: TaskCall, now: Instant, out: Outbox) -> None:
        id_ = peer, call.run, call.number
        of_run = sum(run == call.run for _, run, _ in self._executing)
        if id_ in self._answered:
            self._send(peer, self._answered[id_], now, out)
        elif call.operation.startswith(_WRITES) and call.operation not in READS and self._writes_paused(now):
            return  # the lender resends the call, whereas a rejection would fail the task
        elif id_ not in self._executing and len(self._executing) < MAX_CALLS and of_run < MAX_CALLS_OF_A_RUN:
            self._executing[id_] = None
            order = ExecuteCall(
                peer=peer, run=call.run, number=call.number, operation=call.operation, body=call.body, slot=call.slot
            )
            out.add(Instruct(order=order))

    def _on_executed(self, executed: CallExecuted, now: Instant, out: Outbox) -> None:
        call, failure = executed.call, executed.failure
        answer = CallAnswer(run=call.run, number=call.number, result=executed.result)
        if len(executed.result) > MAX_VALUE:
            failure = Refused(
                FailureKind.FAILED, "the response exceeds the limit of 1 MiB: request less data per call"
            ).failure
        if failure is not None:
            kind, code = failure.kind.name.lower(), code_in(failure.message)
            answer = CallAnswer(call.run, call.number, failure=kind, message=failure.message[:512], error_code=code)
        id_ = call.peer, call.run, call.number
        del self._executing[id_]
        if failure is not None and failure.kind is FailureKind.BUSY and call.operation in _SUBMISSIONS:
            return  # the lender resends the call until the queue has room
        self._answered[id_] = answer
        self._answer_bytes += KIB + len(answer.result)
        while self._answer_bytes > ANSWER_BYTES:
            self._answer_bytes -= KIB + len(self._answered.pop(next(iter(self._answered))).result)
        self._send(call.peer, answer, now, out)

    def _send(self, peer: PeerId, answer: CallAnswer, now: Instant, out: Outbox) -> None:
        """Send the answer to a call.

        If the lender was blocked while the call was pending, send a rejection instead.
        """
        if self._is_blocked(answer.run, peer):
            kind = FailureKind.REJECTED.name.lower()
            answer = CallAnswer(run=answer.run, number=answer.number, failure=kind, message=_BLOCKED)
        self._direct.send(peer, MessageType.CALL_ANSWER, answer, now, out)

    # task permissions

    def _execute(self, request_id: int, call: ForTask, now: Instant, out: Outbox) -> None:
        task, operation = self._caller(call.run), call.operation
        if task is None:
            raise Refused(FailureKind.REJECTED, "this attempt of the task has ended")
        if self._is_blocked(call.run, PeerId(task.lender)):
            raise Refused(FailureKind.REJECTED, _BLOCKED)
        if type(operation) in self._of_projects:
            self._of_projects[type(operation)](request_id, operation, now, out, task)
            return
        match operation:
            case TaskSubmit(attached=True) | TaskEvents(attached=True):
                raise Refused(FailureKind.REJECTED, "a task cannot answer the questions of its subtasks")
            case Shared():
                why = "a task cannot specify `shared`: its subtasks are shared if the task itself is"
                raise Refused(FailureKind.USAGE, Coded(Code.NOT_SHAREABLE, why))
            case TaskSubmit():
                self._check_subtasks(task, *filter(None, [operation.continues]))
                self._submission.submit(request_id, operation, now, out, task)
            case TaskSubmitMany():
                self._submission.submit_many(request_id, operation, now, out, task)
            case TaskWaitMany():
                self._check_subtasks(task, *operation.tasks)
                self._operations.wait_many(request_id, operation, now, out, MAX_VALUE // 2)
            case TaskShow() | TaskWait() | TaskLogs() | TaskEvents() | TaskGetOutput() | TaskStop() | TaskStream():
                self._check_subtasks(task, operation.task)
                self._on_tasks[type(operation)](request_id, operation, now, out)
            case TaskList():
                own = replace(operation, parent=task.id, key=operation.key and subtask_key(task, operation.key))
                self._operations.list_page(request_id, own, now, out, MAX_VALUE // 2)
            case PublishMessage() | PublishMessages():
                _check_topic(task, operation.topic)
                self._memory[type(operation)](request_id, operation, now, out)
            case _ if type(operation) in self._memory:
                self._use_memory(request_id, call, task, now, out)
            case _:
                raise Refused(
                    FailureKind.REJECTED,
                    "a task may only use the shared memory, topics, projects and its own subtasks",
                )
        self._deadlocks.watch(request_id, task, now)

    def _use_memory(self, request_id: int, call: ForTask, task: Task, now: Instant, out: Outbox) -> None:
        operation = call.operation
        _check_key(task, str(getattr(operation, "key", getattr(operation, "prefix", ""))))
        if type(operation) not in map(SERVICE_OPERATIONS.get, READS):
            if task.plan:
                raise Refused(FailureKind.REJECTED, "cannot write to the shared memory until the plan is approved")
            if call.number is not None:
                operation = TaskWrite(
                    run=call.run, number=call.number, slot=call.slot, operation=operation, is_active=self._is_active
                )
        self._memory[type(operation)](request_id, operation, now, out)

    def _is_active(self, run: str) -> bool:
        return self._store.active(task_of(run)) is not None

    def _check_subtasks(self, parent: Task, *ids: str) -> None:
        """Raise Refused unless every ID refers to a subtask of `parent`.

        An unknown ID and the ID of an unrelated task produce the same error.
        """
        keys = subtask_prefix(parent.key)
        for id_ in ids:
            task = self._store.get(id_)
            if task is None or not task.key.startswith(keys):
                raise Refused(
                    FailureKind.USAGE, f"subtask {id_} not found: specify the full ID of one of this task's subtasks"
                )


def _check_topic(task: Task, topic: str) -> None:
    if (prefix := task.options.topic_prefix) is None:
        raise Refused(FailureKind.REJECTED, "this task is not allowed to publish: submit it with --topic-prefix")
    if not task.may_publish(topic):
        raise Refused(FailureKind.REJECTED, f"this task may only publish on topics that begin with {prefix!r}")
    if task.plan:
        raise Refused(FailureKind.REJECTED, "cannot publish until the plan is approved")


def _check_key(task: Task, key: str) -> None:
    if task.memory_prefix is None:
        raise Refused(FailureKind.REJECTED, "this task is not allowed to use the shared memory")
    if not task.may_use_key(key):
        raise Refused(FailureKind.REJECTED, f"this task may only use keys that begin with {task.memory_prefix!r}")
