"""The interface between a node and its archive of ended tasks.

The node reads the archive directly, by index. It writes through an `Instruct` effect, so it never waits for a sync:
each `WriteArchive` is answered by one `ArchiveWritten`. A write is atomic, and repeating it does no harm.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Literal, NamedTuple, Protocol

from msgspec import Struct, field


class Retention(IntEnum):
    """The order in which tasks leave a full archive. The numbers are on disk."""

    FETCHED = 0
    UNFETCHED = 1
    BATCH = 2  # not fetched, and only its age removes it


class ArchivedTask(NamedTuple):
    """One task: the columns that are searched, a small `head` for lists, and a `body` with what the agent wrote."""

    id: str
    number: int
    key: str
    type: str
    state: str
    swarm: str
    parent: str | None
    conversation: str | None
    ended_ms: int
    retention: Retention
    roots: bytes | None  # of its directories, 32 bytes each
    head: bytes
    body: bytes
    origin: str = ""  # of a turn


class ArchivedEffect(NamedTuple):
    """One once-only effect. A full archive keeps it: only its age or `task rm` removes it."""

    task_key: str
    key: str
    at_ms: int
    record: bytes


class Search(Struct, frozen=True, kw_only=True):
    """Tasks that match every field that is not None."""

    prefix: str | None = None  # of the id
    key: str | None = None
    type: str | None = None
    state: str | None = None
    swarm: str | None = None
    parent: str | None = None
    conversation: str | None = None
    before: int | None = None  # only tasks with a lower number
    ended_by_ms: int | None = None
    retention: Retention | None = None
    origin: str | None = None  # only for reads
    last_turn: Literal[True] | None = None  # of a conversation, among the archived tasks


class Totals(Struct, frozen=True, kw_only=True):
    """The counts and sizes of the archived tasks."""

    tasks: Mapping[str, int] = field(default_factory=dict)  # by state
    sizes: tuple[int, ...] = (0,) * len(Retention)  # bytes, by retention
    last_number: int = 0


class WriteArchive(Struct, frozen=True, kw_only=True):
    """Add, mark and remove, in this order. Then enforce the limits."""

    tasks: tuple[ArchivedTask, ...] = ()
    effects: tuple[ArchivedEffect, ...] = ()
    fetched: tuple[str, ...] = ()
    remove: tuple[Search, ...] = ()
    busy_keys: tuple[str, ...] = ()  # of tasks that have not ended and reuse a key: their effects stay
    oldest_ms: int = 0
    max_bytes: int
    erase: bool = False  # afterwards, no byte of a removed task is left in the files


class ArchiveWritten(Struct, frozen=True, kw_only=True):
    """The write is durable, or `error` says why nothing changed."""

    error: str = ""
    totals: Totals = field(default_factory=Totals)
    removed: int = 0  # tasks, by `remove`
    removed_bytes: int = 0
    evicted: int = 0  # tasks that the size limit removed before anybody fetched them


class CompactionDue(Struct, frozen=True):
    """The journal holds many tasks that the archive has taken over. Each start would read them again."""


class TaskArchive(Protocol):
    """Reads of the archive. Each may raise StoreError."""

    def heads(self, search: Search, limit: int) -> list[bytes]:
        """The heads of the newest tasks that match, the newest first."""
        ...

    def body(self, id_: str) -> bytes | None: ...

    def effect(self, task_key: str, key: str) -> bytes | None: ...

    def effects(self, task_key: str) -> list[bytes]: ...

    def roots(self, since_ms: int, last_since_ms: int | None = None) -> list[bytes]:
        """Return the roots of the directories of the tasks that ended since `since_ms`.

        Turns after which no other is done count since `last_since_ms`.
        """
        ...

    def totals(self) -> Totals:
        """Return the counts and sizes of the archived tasks, in constant time."""
        ...
