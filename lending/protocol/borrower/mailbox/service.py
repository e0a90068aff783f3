"""Stores the messages that clients send to this node's tasks.

    task/send ──► the step for that name's next position ──► the worker looks it up ──► it stores a receipt

A message is a step that only this node can write. It is therefore replicated, archived, inherited by a retry and
erased like any step. Nothing is ever taken out: the worker counts the messages that its function has received, and
waits for the next position like for an answer (see `zenmesh/agent/steps/messages.py`).
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.borrower.api.failures import rerun_of
from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.same_input import digest_json
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.mailbox.operations import ListMessages, TaskSend
from lending.protocol.borrower.mailbox.records import (
    BY_KEY,
    Message,
    Receipt,
    list_lost,
    list_places,
    message_in,
    read_lost,
    read_receipt,
)
from lending.protocol.borrower.notices import TaskEnded
from lending.protocol.borrower.questions.forms import Form, InvalidAnswer
from lending.protocol.borrower.questions.service import DurableQuestions
from lending.protocol.borrower.questions.typed_text import decode_json
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.steps.durable_steps import StepLimit, Steps
from lending.protocol.common.task_events import escaped
from lending.protocol.effects.agent_io import StepResult
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant
from wire.types import KIB, MIB
from zenmesh import results
from zenmesh.agent_contract import (
    INVALID_MESSAGE_NAME,
    MAX_MESSAGE,
    MAX_MESSAGES,
    MESSAGE_NAME,
    message_step,
    receipt_step,
)
from zenmesh.codes import Code, Coded

MAX_BYTES = 32 * MIB  # of all the messages of a task
MAX_INDEXED = 200  # tasks; a dropped index is read again
PAGE_BYTES = 4 * MIB


class _Indexed(NamedTuple):
    name: str
    position: int
    key: str
    size: int


class Mailboxes(TaskService):
    """Handles `task/send` and `task/messages`. Its public methods raise StoreError."""

    def __init__(self, borrower: BorrowerState, steps: Steps, questions: DurableQuestions) -> None:
        super().__init__(borrower)
        self._steps = steps
        self._questions = questions
        self._indexes: dict[str, list[_Indexed]] = {}  # by active task, oldest message first
        self._tasks.before_end = self._warn_of_unreceived

    def commands(self) -> Mapping[type, OnCommand]:
        return {TaskSend: refusable(self._send), ListMessages: refusable(self._list)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TaskEnded: self._on_ended}

    def read(self, task: Task, after: int = 0) -> Iterator[Message]:
        """Yield a task's messages, oldest first, without the first `after`."""
        for one in self._index(task)[after:]:
            if (message := self.find(task, one.name, one.position)) is not None:
                yield message

    def find(self, task: Task, name: str, position: int) -> Message | None:
        return message_in(task, self._store.effect(task.key, task.step_key(message_step(name, position))))

    def places_by_key(self, task: Task) -> dict[str, tuple[str, int]]:
        """Return the name and position of each message."""
        return {one.key: (one.name, one.position) for one in self._index(task)}

    def receipt(self, task: Task, name: str, position: int) -> Receipt:
        return read_receipt(self._store, task, name, position)

    def put_receipt(self, task: Task, name: str, position: int, error: str, now: Instant, out: Outbox) -> None:
        """Record that a task without a run has received a message, or has skipped it because of `error`."""
        result = StepResult(msgspec.json.encode(error or None), kind="history", failed=bool(error))
        with suppress(StepLimit):
            self._steps.put(task, receipt_step(name, position), result, now, out)

    def put(self, task: Task, name: str, value: bytes, hints: str, key: str, now: Instant, out: Outbox) -> int:
        """Store a checked message, unless it has a known key. Return its position. Raises Refused."""
        index = self._index(task)
        if key and (known := next((one for one in index if one.key == key), None)) is not None:
            stored = self.find(task, known.name, known.position)
            if stored is None or (stored.name, digest_json(stored.value)) != (name, digest_json(value)):
                why = f"task {task.id[:8]} already has a different message with the key {key!r}"
                raise Refused(FailureKind.REJECTED, Coded(Code.KEY_REUSED, why))
            return known.position
        self._check_room(task, index, len(value))
        position = sum(one.name == name for one in index)
        step = message_step(name, position)
        if not task.terms.has_messages:
            task.terms = replace(task.terms, has_messages=True)
            self._store.save(task, now)
        is_forwarded_by_key = key and not self._store.is_shared  # a fleet's failover loses no message
        order = f"{len(index):09}{BY_KEY if is_forwarded_by_key else ''}"
        try:
            self._steps.put(task, step, StepResult(value, order, "ask", hints=hints), now, out, key)
        except StepLimit as error:
            raise Refused(FailureKind.REJECTED, f"task {task.id[:8]} cannot store the message: {error}") from None
        index.append(_Indexed(name, position, key, len(value)))
        self._questions.end_wait(task, step, now, out)
        self._tasks.changed(task, now, out)
        return position

    def _index(self, task: Task) -> list[_Indexed]:
        if (index := self._indexes.pop(task.id, None)) is None:
            found = filter(None, (self.find(task, *place) for place in list_places(self._store, task)))
            ordered = sorted((one.order, _Indexed(one.name, one.position, one.key, len(one.value))) for one in found)
            index = [one for _, one in ordered]
        if not task.ended:
            self._indexes[task.id] = index
        if len(self._indexes) > MAX_INDEXED:
            del self._indexes[next(iter(self._indexes))]
        return index

    def _check_room(self, task: Task, index: list[_Indexed], size: int) -> None:
        short = task.id[:8]
        if task.ended:
            rerun = rerun_of(self._store, task)
            advice = f". It was run again as task {rerun.id[:8]}" if rerun and not rerun.cleans_up else ""
            why = f"task {short} has already ended ({task.state}), so it cannot receive the message{advice}"
            raise Refused(FailureKind.REJECTED, Coded(Code.TASK_ENDED, why))
        if task.cleans_up:
            why = f"task {task.cleans_up[:8]} was cancelled, so it cannot receive the message"
            raise Refused(FailureKind.REJECTED, Coded(Code.TASK_ENDED, why))
        if len(index) >= MAX_MESSAGES or sum(one.size for one in index) + size > MAX_BYTES:
            limit = f"{MAX_MESSAGES:,} messages, or {MAX_BYTES // MIB} MiB"
            raise Refused(FailureKind.REJECTED, f"task {short} has reached its limit of {limit}: start a new task")

    def _check_type(self, task: Task, sent: TaskSend) -> None:
        """Refuse a new message that the waiting worker would skip. The type of an early message is not known yet."""
        index = self._index(task)
        step = message_step(sent.name, sum(one.name == sent.name for one in index))
        if (wait := self._tasks.questions.named(task.id, step)) and all(one.key != sent.key for one in index):
            try:
                Form(wait.schema).checked(decode_json(sent.value))
            except InvalidAnswer as error:
                raise Refused(FailureKind.USAGE, f"invalid message: {escaped(str(error))[:500]}") from None

    def _warn_of_unreceived(self, task: Task) -> None:
        if task.cleans_up or not (task.terms.has_messages or task.reuses_key):
            return
        with suppress(StoreError):  # the node warns about a damaged archive
            receipts = (self.receipt(task, one.name, one.position) for one in self._index(task))
            if count := sum(receipt.state != "received" for receipt in receipts):
                what = f"{count:,} message{'s' * (count != 1)}"
                advice = f"see `zenmesh task messages {task.id[:8]}`"
                task.warn(Code.MESSAGES_UNRECEIVED, f"the task has ended without receiving {what}: {advice}")

    def _on_ended(self, notice: TaskEnded, now: Instant, out: Outbox) -> None:
        self._indexes.pop(notice.task.id, None)

    # commands

    def _send(self, request_id: int, operation: TaskSend, now: Instant, out: Outbox) -> None:
        task = self._answers.find(operation.task)
        check_message(operation.name, operation.value, operation.hints)
        self._check_type(task, operation)
        self.put(task, operation.name, operation.value, operation.hints, operation.key or "", now, out)
        self._answers.reply(request_id, self._answers.row(task, now, results=False), now, out)

    def _list(self, request_id: int, operation: ListMessages, now: Instant, out: Outbox) -> None:
        task, after, room = self._answers.find(operation.task), operation.after or 0, PAGE_BYTES
        page: results.MessageList = {"messages": [], "next": None}
        for number, (message, receipt) in enumerate(self._listed(task, after), after):
            if len(page["messages"]) == operation.limit or (room := room - len(message.value)) < 0:
                page["next"] = number
                break
            page["messages"].append(_row(message, receipt))
        self._answers.reply(request_id, page, now, out)

    def _listed(self, task: Task, after: int) -> Iterator[tuple[Message, Receipt]]:
        """Yield the task's messages, and then those that 0.11 has listed as lost, without the first `after`."""
        for message in self.read(task, after):
            yield message, self.receipt(task, message.name, message.position)
        for key in list_lost(self._store, task)[max(0, after - len(self._index(task))) :]:
            if (lost := read_lost(self._store, task, key)) is not None:
                yield lost


def check_message(name: str, value: bytes, hints: str) -> None:
    """Raise Refused unless a worker could read the message."""
    if not re.match(MESSAGE_NAME, name):
        raise Refused(FailureKind.USAGE, INVALID_MESSAGE_NAME)
    if len(value) + len(hints) > MAX_MESSAGE:
        why = f"the message exceeds the limit of {MAX_MESSAGE // KIB} KiB"
        raise Refused(FailureKind.USAGE, Coded(Code.MESSAGE_TOO_LARGE, why))
    try:
        decode_json(value)
    except ValueError as error:
        raise Refused(FailureKind.USAGE, f"invalid message: {escaped(str(error))[:500]}") from None


def _row(message: Message, receipt: Receipt) -> results.TaskMessage:
    return {
        "name": message.name,
        "value": msgspec.Raw(message.value),
        "key": message.key or None,
        "sent_ms": message.sent_ms,
        "state": receipt.state,
        "error": escaped(receipt.error) or None,
    }
