"""Serves many streams with one request, `task/stream-many`.

A group remembers the position of each of its readers, so a request costs only as much as the streams that have
changed. Groups exist only in memory. Their responses are numbered, so that a client notices a lost response or a
restart. It then continues from its own cursors, with `task/stream` or in a new group.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated

from msgspec import Meta, Struct

from lending.protocol.borrower.api.replies import Refused, refusable
from lending.protocol.borrower.api.service import BorrowerState, TaskService
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.streams.reading import Seen, StreamPages
from lending.protocol.commands.task_commands import Id, SeenQuestions, StreamCursor, Wait
from mesh.protocol.commands import FailureKind, ServiceOperation, Success, operation
from mesh.protocol.core.service import OnCommand, OnNotice
from mesh.protocol.events import RequestWithdrawn
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import SECOND, Instant, seconds
from wire.types import MIB
from zenmesh import results

MAX_GROUPS = 1000
MAX_READERS = 100_000  # in all groups
MAX_RESPONSE = 1 * MIB  # a response gets no further page once it has reached this size
KEEP = seconds(30)  # after a group's last response
_ITEM_BYTES = 64  # an estimate, without the value

Number = Annotated[int, Meta(ge=0, le=1 << 53)]


class StreamReader(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A reader that joins a group. `task`, `after`, `waiting` and `seen` are as in `task/stream`."""

    reader: Number
    """A number that the client chooses, and that is unique in the group."""
    task: Id
    """The task ID."""
    after: StreamCursor = ""
    """The cursor to start after."""
    waiting: bool = False
    """Return a `waiting` item for each open question."""
    seen: SeenQuestions = ()
    """The questions that the reader has already received."""


@operation("task/stream-many")
class ReadStreams(ServiceOperation):
    """Return the next pages of many streams. The node remembers their cursors in a group, for 30 s after a response.

    If the group is lost or a response was missed, this fails, and the client must resume from its own cursors.
    """

    group: Id | None = None
    """The `group` of the previous response. If null, create a group."""
    turn: Number | None = None
    """The `turn` of the previous response. If null, only make the group's current or next request return early."""
    add: Annotated[tuple[StreamReader, ...], Meta(max_length=1000)] = ()
    """The readers that join the group. A reader leaves it after its last page."""
    remove: Annotated[tuple[Number, ...], Meta(max_length=MAX_READERS)] = ()
    """The readers that leave the group."""
    wait_s: Wait = 0
    """How long to wait for a page, in seconds."""


@dataclass(slots=True, eq=False)
class _Reader:
    task: str
    after: str
    seen: Seen


@dataclass(slots=True, eq=False)
class _Group:
    id: str
    turn: int = 0  # counts its responses
    readers: dict[int, _Reader] = field(default_factory=dict)
    changed: dict[int, None] = field(default_factory=dict)  # the readers that may have a page, oldest first
    request: int | None = None  # the request that is waiting
    until: Instant = 0  # when that request is answered even without a page
    is_interrupted: bool = False


class StreamGroups(TaskService):
    """Handles `task/stream-many`. Each group has one timer, which either answers its request or removes it."""

    def __init__(self, borrower: BorrowerState) -> None:
        super().__init__(borrower)
        self._pages = StreamPages(self._store, self._tasks, self._answers)
        self._groups: dict[str, _Group] = {}
        self._by_request: dict[int, _Group] = {}
        self._by_task: dict[str, dict[tuple[_Group, int], None]] = {}  # the readers of each task
        self._readers = 0
        self._tasks.waiters.observers.append(self._on_changed)

    def commands(self) -> Mapping[type, OnCommand]:
        return {ReadStreams: refusable(self._read)}

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {RequestWithdrawn: self._on_withdrawn}

    def _read(self, request_id: int, operation: ReadStreams, now: Instant, out: Outbox) -> None:
        if (operation.group is None and len(self._groups) >= MAX_GROUPS) or (
            self._readers + len(operation.add) > MAX_READERS
        ):
            raise Refused(FailureKind.BUSY, "the node has too many readers in groups: use task/stream", 5.0)
        group = self._find(operation)
        if operation.group is not None and operation.turn is None:
            group.is_interrupted = True
            self._plan(group, now)
            out.reply(request_id, Success(result={"group": group.id, "turn": group.turn, "pages": [], "dropped": []}))
            return
        for number in operation.remove:
            self._leave(group, number)
        for one in operation.add:
            self._leave(group, one.reader)
            self._join(group, one)
        group.request, group.until = request_id, now + operation.wait_s * SECOND
        self._by_request[request_id] = group
        self._answer(group, now, out)

    def _find(self, operation: ReadStreams) -> _Group:
        if operation.group is None:
            id_ = self._context.rng.bytes(16).hex()
            return self._groups.setdefault(id_, _Group(id_))
        if (group := self._groups.get(operation.group)) is None:
            raise Refused(FailureKind.REJECTED, "the node no longer has this group: create another one")
        if operation.turn is None and (operation.add or operation.remove):
            raise Refused(FailureKind.USAGE, "to add or remove a reader, specify the `turn` of the previous response")
        if operation.turn is not None and (operation.turn != group.turn or group.request is not None):
            raise Refused(FailureKind.REJECTED, "a response of this group was missed: create another group")
        return group

    def _join(self, group: _Group, one: StreamReader) -> None:
        seen = dict.fromkeys(one.seen) if one.waiting else None
        group.readers[one.reader] = _Reader(one.task, one.after, seen)
        group.changed[one.reader] = None
        self._readers += 1
        self._by_task.setdefault(one.task, {})[group, one.reader] = None

    def _leave(self, group: _Group, number: int) -> None:
        if (reader := group.readers.pop(number, None)) is not None:
            group.changed.pop(number, None)
            self._readers -= 1
            del self._by_task[reader.task][group, number]
            if not self._by_task[reader.task]:
                del self._by_task[reader.task]

    def _on_changed(self, task: Task, now: Instant) -> None:
        for group, number in self._by_task.get(task.id, ()):
            if not group.changed:
                self._plan(group, now)
            group.changed[number] = None

    def _plan(self, group: _Group, now: Instant) -> None:
        """Answer the waiting request after the events that have already arrived, so that it covers all of them."""
        if group.request is not None:
            self._context.timers.set(("stream group", group.id), now + 1, partial(self._answer, group))

    def _answer(self, group: _Group, now: Instant, out: Outbox) -> None:
        assert group.request is not None, "this timer is replaced when the request ends"
        pages, dropped = self._collect(group)
        if not (pages or dropped or group.is_interrupted) and now < group.until:
            self._context.timers.set(("stream group", group.id), group.until, partial(self._answer, group))
            return
        if any(page["state"] in ("DONE", "FAILED", "CANCELLED") for page in pages):
            self._store.commit(now, out)
        group.turn, group.is_interrupted = group.turn + 1, False
        result: results.StreamPages = {"group": group.id, "turn": group.turn, "pages": pages, "dropped": dropped}
        out.reply(group.request, Success(result=result))
        self._end_request(group, now)

    def _collect(self, group: _Group) -> tuple[list[results.StreamPage], list[int]]:
        """Return the pages of the readers that have news, and the readers that `task/stream` would refuse."""
        pages: list[results.StreamPage] = []
        dropped: list[int] = []
        size = 0
        for number in list(group.changed):
            if size >= MAX_RESPONSE:
                break
            del group.changed[number]
            reader = group.readers[number]
            try:
                task = self._pages.find(reader.task)
                page, page_size = self._pages.page(task, reader.after, reader.seen)
            except (Refused, StoreError):
                task = None
            if task is None or task.id != reader.task:
                dropped.append(number)
                self._leave(group, number)
            elif page["items"] or page["ended"]:
                page["reader"] = number
                pages.append(page)
                size += page_size + _ITEM_BYTES * len(page["items"])
                self._advance(group, number, page)
        return pages, dropped

    def _advance(self, group: _Group, number: int, page: results.StreamPage) -> None:
        if page["ended"]:
            self._leave(group, number)
            return
        reader = group.readers[number]
        reader.after = page["items"][-1]["cursor"]
        if "seen" in page:
            reader.seen = dict.fromkeys(page["seen"])
        if "more" in page:
            group.changed[number] = None

    def _on_withdrawn(self, notice: RequestWithdrawn, now: Instant, out: Outbox) -> None:
        if (group := self._by_request.get(notice.request_id)) is not None:
            self._end_request(group, now)

    def _end_request(self, group: _Group, now: Instant) -> None:
        del self._by_request[group.request or 0]
        group.request = None
        self._context.timers.set(("stream group", group.id), now + KEEP, partial(self._remove, group))

    def _remove(self, group: _Group, now: Instant, out: Outbox) -> None:
        for number in list(group.readers):
            self._leave(group, number)
        del self._groups[group.id]
