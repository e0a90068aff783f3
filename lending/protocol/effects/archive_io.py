"""The interface between a node and its archive of finished tasks.

Reads are direct, indexed lookups. Writes are sent as `Instruct` effects, so the node never waits for an fsync. Each
`WriteArchive` is answered by one `ArchiveWritten`. Writes are atomic and idempotent.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Literal, NamedTuple, Protocol

from msgspec import Struct, field

from wire.ids import sha256

STEP_PREFIX = "\x1estep:"  # starts the key of an effect that only holds the result of a repeatable step
SESSION_PREFIX = "\x1esession:"  # starts the task key of the effects that store a session
SESSION_HEAD = "head"  # the key of the effect that every stored session has
NEVER_EXPIRES = -1  # as `ArchivedEffect.at_ms`; a time in the future would count as the age of the whole archive
ERASED = -2  # as `ArchivedEffect.at_ms`: the record is deleted instead of stored


def subtask_prefix(key: str) -> str:
    """Return the start of the keys of a task's subtasks. All attempts and reruns of the task share it."""
    return f"{sha256(key.encode())[:16].hex()}/"


def session_key(type_: str, name: str, caller: bytes) -> str:
    """Return the task key under which a session is stored. Keys sort by type and name."""
    return f"{session_prefix(type_, name)}\x1e{caller.hex()}"


def session_prefix(type_: str | None, name: str) -> str:
    """Return the start of the keys of a type's sessions whose names start with `name`, or of all sessions."""
    return SESSION_PREFIX if type_ is None else f"{SESSION_PREFIX}{type_}\x1e{name}"


def split_session_key(key: str) -> tuple[str, str, bytes]:
    """The inverse of `session_key`."""
    type_, name, caller = key.removeprefix(SESSION_PREFIX).rsplit("\x1e", 2)
    return type_, name, bytes.fromhex(caller)


class Retention(IntEnum):
    """Whether a full archive may evict a task. The numbers are stored on disk."""

    FETCHED = 0  # evicted first
    UNFETCHED = 1  # evicted next, if it ended before `WriteArchive.keep_unfetched_ms`
    BATCH = 2  # not fetched, and removed only when it expires
    # From another queen, which does not report fetches. Evicted last but at any age, or the results that were fetched
    # there would make this node refuse tasks after a takeover.
    COPY = 3


class ArchivedTask(NamedTuple):
    """An archived task: its searchable columns, a small `head` for lists, and a `body` with its input and output."""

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
    roots: bytes | None  # concatenated roots of its directories, 32 bytes each
    head: bytes
    body: bytes
    origin: str = ""  # set for conversation turns


class ArchivedEffect(NamedTuple):
    """An archived at-most-once side effect.

    The record is removed when it expires or when the user runs `task rm`. It is never evicted to free space,
    unless it is a repeatable step. Such a step counts towards its task's size, and is evicted with the task.
    """

    task_key: str
    key: str
    at_ms: int
    record: bytes


class Search(Struct, frozen=True, kw_only=True):
    """An archive query. A task matches if it matches every field that is not None."""

    prefix: str | None = None  # task ID prefix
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
    last_turn: Literal[True] | None = None  # only each conversation's last archived turn
    key_prefix: str | None = None
    ended_since_ms: int | None = None
    top_level: Literal[True] | None = None  # only tasks without a parent
    last_of_key: Literal[True] | None = None  # only tasks whose key no later archived task has reused
    mentions: bytes | None = None  # only for reads: only archived tasks whose head contains these bytes


class Totals(Struct, frozen=True, kw_only=True):
    """The counts and sizes of the archived tasks."""

    tasks: Mapping[str, int] = field(default_factory=dict)  # by state
    sizes: tuple[int, ...] = (0,) * len(Retention)  # bytes, by retention
    last_number: int = 0


class WriteArchive(Struct, frozen=True, kw_only=True):
    """Add tasks to the archive, mark tasks as fetched and remove tasks, in that order. Then enforce the limits."""

    tasks: tuple[ArchivedTask, ...] = ()
    effects: tuple[ArchivedEffect, ...] = ()
    fetched: tuple[str, ...] = ()
    remove: tuple[Search, ...] = ()
    busy_keys: tuple[str, ...] = ()  # keys of unfinished tasks, whose effects must be kept
    oldest_ms: int = 0
    max_bytes: int
    erase: bool = False  # also erase all traces of removed tasks from the files
    oldest_session_ms: int | None = None  # replaces `oldest_ms` for sessions
    keep_unfetched_ms: int = 0  # the size limit spares the unfetched tasks that ended at or after this time


class ArchiveWritten(Struct, frozen=True, kw_only=True):
    """The response to `WriteArchive`. The write is durable unless `error` is set, in which case nothing changed."""

    error: str = ""
    totals: Totals = field(default_factory=Totals)
    removed: int = 0  # number of tasks removed by `remove`
    removed_bytes: int = 0
    evicted: int = 0  # tasks that the size limit removed before anybody fetched them


class TaskArchive(Protocol):
    """Read access to the task archive. Every method may raise StoreError."""

    def heads(self, search: Search, limit: int) -> list[bytes]:
        """Return the summaries (`ArchivedTask.head`) of the most recent matching tasks, newest first."""
        ...

    def body(self, id_: str) -> bytes | None: ...

    def effect(self, task_key: str, key: str) -> bytes | None: ...

    def effects(self, task_key: str) -> list[bytes]:
        """Return the once-only effects of a task key, without its repeatable steps."""
        ...

    def effect_sizes(self, task_key: str) -> dict[str, int]:
        """Return the size in bytes of each effect and step of a task key, without reading the records."""
        ...

    def session_keys(self, prefix: str, after: str, limit: int) -> list[str]:
        """Return the first keys of stored sessions that start with `prefix` and sort after `after`."""
        ...

    def session_sizes(self) -> dict[bytes, int]:
        """Return the size in bytes of the sessions of each caller of a hosted agent."""
        ...

    def roots(self, since_ms: int, last_since_ms: int | None = None) -> list[bytes]:
        """Return the root hashes of the file trees used by tasks that ended at or after `since_ms`.

        If `last_since_ms` is given, it is the cutoff for each conversation's latest turns. A turn counts as one of
        the latest if no later turn of its conversation has completed.
        """
        ...

    def is_empty(self) -> bool:
        """Return True if the archive has neither tasks nor effects, in constant time."""
        ...

    def totals(self) -> Totals:
        """Return the counts and sizes of the archived tasks, in constant time."""
        ...
