"""The replaced queen's side of a task transfer after a failover. `extras.py` is the successor's side.

The replaced queen offers the tasks that ended on this node, including those that the takeover has interrupted, and
persists nothing about the transfer. On each new connection, this node lists all of those tasks, and the successor
requests the tasks that it is missing. After a crash on either side, the list is simply sent again.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from msgspec import Struct

from lending.protocol.backups.lost_work import mailbox_records
from lending.protocol.backups.messages import IF_UNKNOWN, MAX_LISTED, Parcel, Record, WorkCopied
from lending.protocol.backups.stream import ENDED_PER_PARCEL, STEPS_PER_PARCEL, Parts
from lending.protocol.borrower.notices import TasksRemoved
from lending.protocol.borrower.records.store import TaskStore, checksum
from lending.protocol.borrower.records.task import Task
from lending.protocol.effects.archive_io import Search
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant
from zenmesh.codes import Code


class TaskTransfer(Service):
    """After a failover, streams this node's ended tasks to the new queen until the new queen has all of them.

    The transfer runs only while this node is one of the new queen's backups.
    """

    def __init__(self, context: Context, store: TaskStore, files: Files) -> None:
        self._context = context
        self._store = store
        self._files = files
        self._queen: PeerId | None = None
        self._parts: Parts | None = None
        self._page: Search | None = None  # the next page to list
        self._listed: dict[str, int] = {}  # the tasks listed in the parcel in flight, with their checksums
        self._wanted: list[str] = []  # the newest first

    @property
    def is_under_way(self) -> bool:
        return self._parts is not None

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {TasksRemoved: self._on_removed}

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        context = self._context
        queen = None if context.backup() is None else context.successors().get(context.me.peer)
        if queen != self._queen:
            self._queen = queen
            self._start_over(now, out)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.peer == self._queen:
            self._start_over(now, out)

    def unlinked(self, link: Link, now: Instant, out: Outbox) -> None:
        if link.peer == self._queen:
            self._end()

    def on_copied(self, link: Link, answer: WorkCopied, now: Instant, out: Outbox) -> None:
        if self._parts is None or (link.peer, answer.stream) != (self._queen, self._parts.id):
            return
        if answer.unknown:
            self._start_over(now, out)
        elif self._parts.confirmed(answer, now, out):
            self._wanted += filter(set(answer.wanted).__contains__, self._listed)
            self._send_next(self._parts, now, out)

    def _on_removed(self, notice: TasksRemoved, now: Instant, out: Outbox) -> None:
        """Restart the stream after tasks were removed from this node.

        The parcel in flight may contain a removed task, and restarting makes the queen discard that parcel.
        """
        if self.is_under_way:
            self._start_over(now, out)

    def _end(self) -> None:
        if self._parts is not None:
            self._parts.close()
        self._parts = None

    def _start_over(self, now: Instant, out: Outbox) -> None:
        self._end()
        link = None if self._queen is None else self._context.links.get(self._queen)
        if link is not None and link.established:
            self._parts = Parts(self._context, link.peer, self._store, self._files, extras=True)
            self._page, self._wanted = Search(), []
            self._send_next(self._parts, now, out)

    def _send_next(self, parts: Parts, now: Instant, out: Outbox) -> None:
        """Send the next parcel: a page of the task list or, once the list is complete, some of the requested tasks.

        Tasks are sent oldest first, because the receiver needs the previous turn of a conversation to store the next
        one.
        """
        self._store.commit(now, out)
        self._listed = {}
        if self._page is not None:
            self._list(self._page)
            parts.send(Parcel(listed=tuple(self._listed.items())), now, out)
        elif self._wanted:
            parts.send(Parcel(tuple(self._next_records())), now, out)
        else:
            self._end()

    def _next_records(self) -> list[Record]:
        records: list[Record] = []
        for _ in self._wanted[:ENDED_PER_PARCEL]:
            records += self._store.records_of(id_ := self._wanted.pop())
            with suppress(StoreError):
                if (task := self._store.get(id_)) is not None:
                    records += mailbox_records(self._store, task)
            if sum(len(body) for _, body in records) > STEPS_PER_PARCEL:
                break
        return records

    def _list(self, page: Search) -> None:
        tasks: list[Task] = []
        with suppress(StoreError):
            tasks = self._store.search(page, MAX_LISTED)
        self._page = Search(before=tasks[-1].number) if len(tasks) == MAX_LISTED else None
        for task in tasks:
            is_interrupted = task.code == Code.QUEEN_REPLACED
            if task.ended and not task.copied:
                has_news = task.terms.has_messages or task.remarks or not is_interrupted
                self._listed[task.id] = checksum(task) if has_news else IF_UNKNOWN
