"""Stores tasks and their once-only effects. A task is in memory and the journal until it ends, then in the archive.

    TASK record ──it ends──► WriteArchive ──ArchiveWritten──► ARCHIVED record, and out of memory

Steps can be large, so they move to the archive while their task is still open.

The journal is authoritative until the archive acknowledges the write. If the node crashes before the acknowledgement,
the write is repeated. Every read checks memory first, so callers need not know where a task is. A damaged archive
raises StoreError.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import TypeVar

from msgspec import DecodeError, Struct, msgpack
from msgspec.structs import asdict, astuple, replace

from lending.protocol.borrower.records.live import Live, SavedOutput
from lending.protocol.borrower.records.task import Effect, Line, Task
from lending.protocol.borrower.records.upgrade import decode_task, upgrade_journal_task, upgrade_task
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.common.task_events import Event, Plan, Question
from lending.protocol.config import config_of
from lending.protocol.effects.archive_io import (
    ERASED,
    NEVER_EXPIRES,
    SESSION_HEAD,
    SESSION_PREFIX,
    STEP_PREFIX,
    ArchivedEffect,
    ArchivedTask,
    ArchiveWritten,
    Retention,
    Search,
    TaskArchive,
    Totals,
    WriteArchive,
)
from lending.protocol.messages.task_messages import TaskOutput
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.notices import CompactionDue
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.core.timers import Call
from mesh.protocol.effects import Instruct, RecordKind
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import CorruptLog, StoreError
from wire.time import Instant, seconds
from wire.types import MIB
from zenmesh.agent_contract import NEEDS_CURRENT_RELEASE, page_name
from zenmesh.codes import Code, Coded

SAVE_WITHIN = seconds(0.05)  # the longest delay before saving a change that has not been reported
ARCHIVE_WITHIN = seconds(0.5)
# The delay is longer while more tasks are about to end, because one write costs as much as running a small task.
ARCHIVE_TOGETHER = seconds(10)
MANY_RUNNING, MANY_ENDED = 3, 50  # batch writes with this many running tasks, up to this many ended ones
ARCHIVE_AT_BYTES = 2 * MIB  # with this many bytes of results in memory, archive them without delay
RETRY_AFTER = seconds(5)
EXPIRE_EVERY = seconds(3600)
COMPACT_AFTER = 2000  # archived tasks
MAX_REMEMBERED_KEYS = 2000
DAY_MS = 24 * 3600 * 1000
KEEP_UNFETCHED_MS = 7 * DAY_MS  # even in a full archive
KEEP_FILES_MS = 7 * DAY_MS
KEEP_LAST_WORK_MS = 30 * DAY_MS  # long enough to outlast a holiday
NEARLY_FULL = 80  # per cent of the archive filled by unfetched results, or by shared tasks

Removed = Callable[[ArchiveWritten, Instant, Outbox], None]

# Nothing in the archive is signed or comes from a peer. MessagePack reads a page ten times as fast as checked CBOR.
_HEAD = msgpack.Decoder(Task)


class _Body(Struct, frozen=True, array_like=True):
    """The fields of a task that may be large."""

    value: bytes | None = None
    output: bytes | None = None
    log: str = ""
    lines: tuple[Line, ...] = ()
    diff: str = ""
    input: bytes = b""


_BODY = msgpack.Decoder(_Body)
_Part = TypeVar("_Part", Task, _Body)


class Archived(Struct, frozen=True, array_like=True):
    """The body of an ARCHIVED record: these tasks and effects are now in the archive."""

    tasks: tuple[str, ...]
    effects: tuple[tuple[str, str], ...]


@lru_cache(maxsize=1024)
def _first_equal(value: object) -> object:
    return value


def _share_values(task: Task) -> None:
    """Make a decoded task use the same objects as other tasks for equal values, as it did before the restart.

    Decoding creates a copy of each value, which adds 1 kB to every open task.
    """
    for name in ("id", "key", "type", "run", "lender", "at", "agent", "usage", "terms"):
        setattr(task, name, _first_equal(getattr(task, name)))
    for attempt in task.attempts:
        for name in ("run", "lender", "swarm", "agent", "usage", "cause", "cause_code", "schema"):
            setattr(attempt, name, _first_equal(getattr(attempt, name)))


class TaskStore(Service):
    """Stores this node's tasks. On a backup, it also stores copies of the queen's ended tasks.

    If the node has no archive, ended tasks remain in the journal.
    """

    name = "tasks"

    def __init__(self, context: Context, archive: TaskArchive | None) -> None:
        self._context = context
        self.is_shared = context.me.peer == FLEET_PEER
        self._archive = archive
        self._totals = Totals() if archive is None else archive.totals()
        self._number = self._totals.last_number
        self._tasks: dict[str, Task] = {}
        self._by_key: dict[str, Task] = {}  # the newest task of each key
        self._effects: dict[str, dict[str, Effect]] = {}  # by the task's key, then by their own
        self._none_archived: set[str] = set()  # task keys that are known to have no effects in the archive
        self._live: dict[str, Live] = {}
        self._counted: dict[str, tuple[TaskState, int]] = {}  # state and size of each task that is not in `_totals`
        self._states: Counter[TaskState] = Counter()
        self._resting: set[str] = set()  # the suspended and the delayed tasks
        self._bytes = 0
        self.copied_keys: Callable[[], Iterable[str]] = tuple  # on a backup: the keys of the queen's open tasks
        self.on_effect: Callable[[Effect], None] = lambda effect: None  # when one is saved or restored
        # pending journal writes
        self._unsaved: dict[str, Task] = {}
        self._unsaved_lines: dict[str, int] = {}  # by task: the last line that is saved
        self._unsaved_streams: dict[str, tuple[Line, ...]] = {}
        self._when_saved: list[Call] = []
        # pending archive writes
        self._unarchived: dict[str, Task] = {}
        self._unarchived_bytes = 0
        self._fetched: dict[str, None] = {}
        self._removals: deque[tuple[tuple[Search, ...], bool, Removed]] = deque()
        self._removed: Removed | None = None  # called when the current write completes
        self._writing: WriteArchive | None = None
        self._writing_effects: list[Effect] = []
        self._write_at: Instant | None = None
        self._error = ""
        self._obsolete = 0  # archived tasks that may still have records in the journal

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {ArchiveWritten: self._on_written}

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        match kind:
            case RecordKind.TASK:
                task = decode_task(body)
                _share_values(task)
                self._tasks[task.id] = task
            case RecordKind.EFFECT:
                effect = cbor.decode_as(body, Effect)
                self._effects.setdefault(effect.task_key, {})[effect.key] = effect
                self.on_effect(effect)
            case RecordKind.OUTPUT:
                output = cbor.decode_as(body, SavedOutput)
                self._live.setdefault(output.task, Live()).restore(output)
            case RecordKind.ARCHIVED:
                self._forget(cbor.decode_as(body, Archived, len(body)))
            case _:
                return False
        return True

    def records(self) -> Iterable[tuple[RecordKind, bytes]]:
        for task in self._tasks.values():
            yield RecordKind.TASK, cbor.encode_struct(task)
        for effect in self._unarchived_effects():
            yield RecordKind.EFFECT, cbor.encode_struct(effect)
        for id_, live in self._live.items():
            yield RecordKind.OUTPUT, cbor.encode_struct(live.saved(id_, 0, live.stream.lines()))

    def begin(self, now: Instant, out: Outbox) -> None:
        for task in sorted(self._tasks.values(), key=lambda task: task.number):
            upgrade_journal_task(task, self._context)
            self._number = max(self._number, task.number)
            self._unarchived.pop(task.id, None)  # an inherited task replaces a cancelled one
            self._enter(task)
            self._note(task, now)
            if task.ended and self._is_archived(task):  # its ARCHIVED record was lost, and `_totals` counts it
                self._uncount(task.id)
        if self._totals.last_number or self._effects:
            self._write_by(now + ARCHIVE_WITHIN)  # the archive's size and age limits may have changed

    def _is_archived(self, task: Task) -> bool:
        with suppress(StoreError):
            return self._archive is not None and bool(self._archive.heads(Search(prefix=task.id), 1))
        return False

    def stop(self, now: Instant, out: Outbox) -> None:
        self.commit(now, out)

    def workload(self) -> Mapping[str, int]:
        archived = self._totals.tasks
        return {f"tasks_{state.lower()}": self._states[state] + archived.get(state, 0) for state in TaskState}

    def warnings(self, now: Instant) -> Iterator[str]:
        if self._error:
            yield Coded(
                Code.ARCHIVE_TROUBLE,
                f"cannot write the task archive, so ended tasks are being kept in memory: {self._error}",
            )
        if self.is_shared:
            yield from shared_archive_warnings(self._context, self._totals)
            return
        if crowded := self.archive_full_message(batch=True):
            rule = "At 100%, results older than 7 days are removed. If there are none, new tasks are refused"
            yield Coded(Code.ARCHIVE_TROUBLE, f"{crowded}. {rule}")
        if evicted := self._context.counters["results_evicted"]:
            what = f"{evicted} unfetched result(s) older than 7 days"
            yield Coded(Code.ARCHIVE_TROUBLE, f"{what} were removed because the task archive is full")

    # reading

    def load_in_memory(self) -> tuple[int, int]:
        """Return the number of waiting tasks, and the size in bytes of the task data in memory.

        Queued tasks count as waiting, unless they are suspended or delayed. While archive writes are failing, ended
        tasks that have not been archived also count as waiting.
        """
        queued = self._states[TaskState.QUEUED] - len(self._resting)
        return queued + (len(self._unarchived) if self._error else 0), self._bytes

    def archive_full_message(self, *, batch: bool) -> str:
        """Return an error message if the archive is too full to accept a new task, or "" if there is room.

        Each write evicts what it may, so the archive exceeds its limit only if nothing more can be evicted.
        Batches are rejected sooner than single tasks, once the archive is NEARLY_FULL.
        """
        limit, sizes = config_of(self._context).archive_bytes, self._totals.sizes
        if self.is_shared:
            percent = 100 * sum(sizes) // limit
            return _shared_archive_message(percent) if percent >= 100 else ""
        percent = 100 * (sizes[Retention.UNFETCHED] + sizes[Retention.BATCH]) // limit
        if percent < (NEARLY_FULL if batch else 100):
            return ""
        return (
            f"the task archive is {percent}% full of unfetched results: fetch them, run `zenmesh task rm`, or raise"
            " limits.task_archive_mib"
        )

    @property
    def archive_fill(self) -> float:
        """The fraction of the archive's limit that is used by tasks that cannot be evicted without a loss."""
        sizes = self._totals.sizes
        evictable = 0 if self.is_shared else sizes[Retention.FETCHED] + sizes[Retention.COPY]
        return (sum(sizes) - evictable) / config_of(self._context).archive_bytes

    def active(self, id_: str) -> Task | None:
        """Return the task, or None if it is unknown or has ended. Never reads the archive."""
        task = self._tasks.get(id_)
        return None if task is None or task.ended else task

    def live(self, task: Task) -> Live:
        """Return the in-memory progress and output of a task.

        For an ended task, the returned object has no output lines, because they have been moved to the task record.
        """
        if task.ended or not task.attempt:
            return Live(task.permille, task.note)
        if task.id not in self._live:
            self._live[task.id] = Live()
        return self._live[task.id]

    def question(self, task: Task) -> Question | Plan | None:
        """Return the question or plan that is waiting for an answer."""
        asked = self.live(task).question if task.state is TaskState.RUNNING and task.asked_ms else None
        return None if asked is None or task.turn.remark(asked.id) else asked

    def unarchived(self) -> list[Task]:
        """Return the ended tasks that are not archived yet."""
        return list(self._unarchived.values())

    @property
    def last_number(self) -> int:
        """An upper bound on all task numbers."""
        return self._number

    def skip_numbers(self, last: int) -> None:
        """Give new tasks higher numbers than `last`, even if the tasks up to it were removed."""
        self._number = max(self._number, last)

    def in_memory(self) -> list[Task]:
        """Return the tasks that `records` includes: the active ones, and the ended ones until they are archived."""
        return list(self._tasks.values())

    def all_active(self) -> list[Task]:
        return [task for task in self._tasks.values() if not task.ended]

    def ancestors(self, task: Task) -> Iterator[Task]:
        """Yield the task's parent, grandparent and so on, stopping at the first that has ended."""
        while (parent := self.active(task.parent)) is not None:
            yield (task := parent)

    def get(self, id_: str) -> Task | None:
        """Return the task with this full ID, or None.

        An archived task is returned without its large fields. Call `whole` to load them.
        """
        if id_ in self._tasks or len(id_) != 32:
            return self._tasks.get(id_)
        return next(self.archived(Search(prefix=id_), 1), None)

    def with_next_turns(self, task: Task) -> list[Task]:
        """Return a task and the later turns that were created from its undelivered steering messages."""
        turns = [task]
        while turns[-1].next_turn and (turn := self.get(turns[-1].next_turn)) is not None:
            turns.append(turn)
        return turns

    def with_key(self, key: str) -> Task | None:
        """Return the newest task with this key."""
        task = self._by_key.get(key)
        if task is not None and not task.ended:
            return task
        found = filter(None, (task, *self.archived(Search(key=key), 1)))
        return max(found, key=lambda task: task.number, default=None)

    def search(self, search: Search, limit: int) -> list[Task]:
        """Return up to `limit` matching tasks, newest first."""
        found = {task.id: task for task in (*self.archived(search, limit), *_matching(self._tasks.values(), search))}
        return sorted(found.values(), key=lambda task: -task.number)[:limit]

    def search_active(self, search: Search) -> list[Task]:
        """Return all matching tasks that have not ended, newest first. Never reads the archive."""
        return sorted(_matching(self.all_active(), search), key=lambda task: -task.number)

    def whole(self, task: Task) -> Task | None:
        """Return the task with its large fields (`_Body`) loaded, or None if it was just removed."""
        if task.id in self._tasks or self._archive is None:
            return self._tasks.get(task.id)
        body = self._archive.body(task.id)
        return None if body is None else replace(task, **asdict(_decoded(_BODY, body, task.id.encode())))

    def archived(self, search: Search, limit: int) -> Iterator[Task]:
        """Like `search`, but only among archived tasks."""
        for head in () if self._archive is None else self._archive.heads(search, limit):
            task = _decoded(_HEAD, head, head)
            yield self._tasks.get(task.id) or upgrade_task(task)

    def may_continue_elsewhere(self, task: Task) -> bool:
        """Return True if the task has ended only at this replaced queen, and may still succeed at its successor."""
        context = self._context
        if not task.ended or task.state is TaskState.DONE or context.backup() is None:
            return False
        if task.state is TaskState.CANCELLED and task.code == Code.QUEEN_REPLACED:
            return True
        is_own = context.me.peer in context.successors() and not task.copied
        return is_own and (context.lacks_copy or task.key in self.copied_keys())

    def is_archive_empty(self) -> bool:
        return self._archive is None or self._archive.is_empty()

    def effect(self, task_key: str, key: str) -> Effect | None:
        if (effect := self._effects.get(task_key, {}).get(key)) is not None or self._archive is None:
            return None if effect is None or effect.is_erased else effect
        record = None if task_key in self._none_archived else self._archive.effect(task_key, key)
        return None if record is None else cbor.decode_as(record, Effect)

    def _unarchived_effects(self) -> Iterator[Effect]:
        return (effect for effects in self._effects.values() for effect in effects.values())

    def effect_sizes(self, task_key: str) -> dict[str, int]:
        """Return the approximate size in bytes of each effect and step of a task key, by the record's key."""
        archived, recent = self._archived_sizes(task_key), self._effects.get(task_key, {})
        sizes = archived | {key: one.size for key, one in recent.items()}
        for key in [key for key, one in recent.items() if one.is_erased]:
            del sizes[key]
        return sizes

    def _archived_sizes(self, task_key: str) -> dict[str, int]:
        if self._archive is None or task_key in self._none_archived:
            return {}
        if not (sizes := self._archive.effect_sizes(task_key)) and len(self._none_archived) < MAX_REMEMBERED_KEYS:
            self._none_archived.add(task_key)
        return sizes

    def session_keys(self, prefix: str, after: str, limit: int) -> list[str]:
        """Return the first keys of stored sessions that start with `prefix` and sort after `after`."""
        archived = [] if self._archive is None else self._archive.session_keys(prefix, after, limit)
        recent = (key for key, effects in self._effects.items() if SESSION_HEAD in effects and key.startswith(prefix))
        return sorted({*archived, *(key for key in recent if key > after)})[:limit]

    def session_sizes(self) -> dict[bytes, int]:
        """Return the size in bytes of each caller's archived sessions. This scans all sessions."""
        return {} if self._archive is None else self._archive.session_sizes()

    def has_history(self, task: Task) -> bool:
        """Return True if an earlier attempt is known to have stored the first page of a history."""
        with suppress(StoreError):
            return task.may_have_steps and self.effect(task.key, task.step_prefix + page_name(0)) is not None
        return False

    def needs_current_release(self, task: Task) -> bool:
        """Return True if the task has started with hints, or has a history that the previous release refuses."""
        if task.attempts and task.input_hints:
            return True
        with suppress(StoreError):
            return task.may_have_steps and self.effect(task.key, task.step_key(NEEDS_CURRENT_RELEASE)) is not None
        return False

    def archived_steps(self, task_key: str) -> Iterator[bytes]:
        """Yield the records of the archived repeatable steps of a task key. Each is read only when it is needed."""
        with suppress(StoreError):
            for key in () if self._archive is None else self._archive.effect_sizes(task_key):
                if self._archive and key.startswith(STEP_PREFIX) and (record := self._archive.effect(task_key, key)):
                    yield record

    def records_of(self, id_: str) -> list[tuple[RecordKind, bytes]]:
        """Return the records of a task and its effects, except for `archived_steps`.

        The list is empty for a removed or unreadable task.
        """
        with suppress(StoreError):
            if (found := self.get(id_)) is not None and (task := self.whole(found)) is not None:
                unarchived = self._effects.get(task.key, {}).values()
                effects = [(RecordKind.EFFECT, cbor.encode_struct(one)) for one in unarchived]
                return [(RecordKind.TASK, cbor.encode_struct(task)), *self.archived_effects(task), *effects]
        return []

    def archived_effects(self, task: Task) -> list[tuple[RecordKind, bytes]]:
        with suppress(StoreError):
            if self._archive is not None and task.may_have_steps:
                return [(RecordKind.EFFECT, record) for record in self._archive.effects(task.key)]
        return []

    def has_files(self, task: Task, now: Instant) -> bool:
        """Return True if a task's files have not expired yet.

        Files can be large, so they expire much sooner than the task's result does. The files of a conversation turn
        are kept longer if no later turn has succeeded, because they may be the only copy of the agent's work.
        """
        age_ms = self._context.wall_ms(now) - task.ended_ms
        return not task.ended or age_ms <= KEEP_FILES_MS or (age_ms <= KEEP_LAST_WORK_MS and self._is_last_work(task))

    def _is_last_work(self, task: Task) -> bool:
        if not task.turn.conversation_id:
            return False
        with suppress(StoreError):
            done = self.search(Search(conversation=task.turn.conversation_id, state=TaskState.DONE), 1)
            return all(turn.number <= task.number for turn in done)
        return True

    def roots(self, now: Instant) -> list[bytes]:
        """Return the root hashes of all directories that tasks still need."""
        wall_ms, archive = self._context.wall_ms(now), self._archive
        archived = [] if archive is None else archive.roots(wall_ms - KEEP_FILES_MS, wall_ms - KEEP_LAST_WORK_MS)
        arriving = [root for live in self._live.values() for root in live.fetching]
        return (
            archived
            + arriving
            + [root for task in self._tasks.values() if self.has_files(task, now) for root in task.roots]
        )

    # the journal

    def add(self, task: Task, now: Instant) -> None:
        """Assign a number to a new task and store it."""
        member = self._context.chain.member(self._context.me.swarm)
        # A backup stores its queen's tasks alongside its own. Both nodes derive task numbers from the clock, so that
        # the numbers are comparable.
        least = task.submitted_ms if member is not None and member.backups else 0
        task.number = self._number = max(self._number + 1, least)
        self._enter(task)
        self.save(task, now)

    def keep_copy(self, task: Task, now: Instant) -> None:
        """Store a copy of an ended task that was received from another queen of this swarm."""
        known = None
        with suppress(StoreError):
            known = self.get(task.id)
        if known is None or _gives_way(known, task):
            task.copied, self._number = True, max(self._number, task.number)
            if known is None:
                self._enter(task)
            elif self._by_key.get(task.key) is known:
                self._by_key[task.key] = task
            self.save(task, now)

    def keep_effect(self, effect: Effect, now: Instant, out: Outbox) -> None:
        """Store a copy of a once-only effect that this backup's queen has granted."""
        if self._effects.get(effect.task_key, {}).get(effect.key) != effect:
            self.save_effect(effect, now, out)
            self._write_by(now + ARCHIVE_WITHIN)

    def save(self, task: Task, now: Instant) -> None:
        """Schedule a task to be written with the next commit. Its large fields must be loaded (see `whole`)."""
        self._tasks[task.id] = self._unsaved[task.id] = task
        self._note(task, now)
        self.commit_soon(now, None)

    def save_output(self, task: Task, output: TaskOutput, now: Instant, then: Call) -> None:
        """Write lines of live output with the next commit. Calls `then` after the commit."""
        self._unsaved_lines.setdefault(task.id, self.live(task).seq)
        self.live(task).take(output)
        self.commit_soon(now, then)

    def save_event(self, task: Task, event: Event | str) -> None:
        """Write one of this node's events or notices with the next commit. Does nothing if the task has ended."""
        if not task.ended:
            self._unsaved_lines.setdefault(task.id, self.live(task).seq)
            self.live(task).add_event(event)

    def save_stream(self, task: Task, *, end_line: bool = False) -> None:
        """Write the new part of an active task's stream, and the events that show it, with the next commit."""
        live = self.live(task)
        self._unsaved_lines.setdefault(task.id, live.seq)
        live.show_stream(final=end_line)
        self._unsaved_streams[task.id] = (*self._unsaved_streams.get(task.id, ()), *live.stream.take_unsaved())

    def commit_soon(self, now: Instant, then: Call | None) -> None:
        """Schedule a commit within `SAVE_WITHIN`, and call `then` after it."""
        if self._context.timers.when("save tasks") is None:
            self._context.timers.set("save tasks", now + SAVE_WITHIN, self.commit)
        if then is not None:
            self._when_saved.append(then)

    def commit(self, now: Instant, out: Outbox) -> None:
        """Write all changed tasks to disk with a single fsync. Call this before reporting any change."""
        self._context.timers.cancel("save tasks")
        for task in self._unsaved.values():
            out.persist(RecordKind.TASK, cbor.encode_struct(task))
        for id_, after in self._unsaved_lines.items():
            stream = self._unsaved_streams.pop(id_, ())
            if id_ in self._live and (stream or self._live[id_].seq > after):
                out.persist(RecordKind.OUTPUT, cbor.encode_struct(self._live[id_].saved(id_, after, stream)))
        calls, self._when_saved, self._unsaved, self._unsaved_lines = self._when_saved, [], {}, {}
        for call in calls:
            call(now, out)

    def save_effect(self, effect: Effect, now: Instant, out: Outbox) -> None:
        self.commit(now, out)
        self._effects.setdefault(effect.task_key, {})[effect.key] = effect
        out.persist(RecordKind.EFFECT, cbor.encode_struct(effect))
        self.on_effect(effect)
        if effect.step is not None:
            self._unarchived_bytes += effect.size
            self._write_by(now + (1 if self._unarchived_bytes >= ARCHIVE_AT_BYTES else ARCHIVE_TOGETHER))

    def _enter(self, task: Task) -> None:
        self._uncount(task.id)
        self._counted[task.id] = task.state, 0
        known = self._by_key.get(task.key)
        if not (task.copied and known and (known.number > task.number or not known.ended)):
            self._by_key[task.key] = task
        self._states[task.state] += 1

    def _note(self, task: Task, now: Instant) -> None:
        size = len(task.input_hints or "") + len(task.result_hints)
        size += len(task.input) + len(task.value or b"") + len(task.output or b"") + len(task.log) + len(task.diff)
        size += sum(len(line.text) for line in task.lines) + (task.given.size if task.given else 0)
        if self._uncount(task.id):
            self._counted[task.id] = task.state, size
            self._states[task.state] += 1
            self._bytes += size
        (self._resting.add if task.is_suspended or task.is_delayed else self._resting.discard)(task.id)
        if task.ended:
            self._live.pop(task.id, None)
            self._unarchived[task.id] = task
            self._unarchived_bytes += size
            self._write_by(now + (1 if self._unarchived_bytes >= ARCHIVE_AT_BYTES else self._archive_within()))

    def _uncount(self, id_: str) -> bool:
        if id_ not in self._counted:
            return False
        state, size = self._counted.pop(id_)
        self._states[state] -= 1
        self._bytes -= size
        return True

    # the archive

    def mark_fetched(self, task: Task, now: Instant) -> None:
        """Mark a task's result as fetched.

        The mark is not persisted immediately. If a crash loses the mark, the only effect is that the result is kept
        longer.
        """
        self._fetched[task.id] = None
        self._write_by(now + self._archive_within())

    def remove(
        self, searches: tuple[Search, ...], done: Removed, now: Instant, out: Outbox, erase: bool = False
    ) -> None:
        """Remove the ended tasks that match any of `searches`, and call `done` once the removal is durable.

        See `WriteArchive` for details.
        """
        if self._archive is None:
            done(ArchiveWritten(error="this node has no task archive"), now, out)
        else:
            self._removals.append((searches, erase, done))
            self._write(now, out)

    @property
    def is_removing(self) -> bool:
        return bool(self._removals) or self._removed is not None

    def _archive_within(self) -> Instant:
        waits = self._states[TaskState.RUNNING] >= MANY_RUNNING and len(self._unarchived) < MANY_ENDED
        return ARCHIVE_TOGETHER if waits else ARCHIVE_WITHIN

    def _write_by(self, at: Instant) -> None:
        sooner = self._write_at is None or (at < self._write_at and not self._error)
        if self._archive is not None and sooner:
            self._write_at = at
            self._context.timers.set("archive", at, self._write)

    def _write(self, now: Instant, out: Outbox) -> None:
        self._write_at = None
        if self._writing is not None:
            return  # the next write is scheduled when this one completes
        self.commit(now, out)
        context, wall_ms = self._context, self._context.wall_ms(now)
        expires = context.clock_agrees()  # a clock that jumps ahead must not empty the archive
        searches, erase, self._removed = self._removals.popleft() if self._removals else ((), False, None)
        self._writing_effects = [
            one
            for one in self._unarchived_effects()
            if one.step or one.is_erased or one.task_key not in self._by_key or self._by_key[one.task_key].ended
        ]
        self._writing = WriteArchive(
            tasks=tuple(map(_for_archive, self._unarchived.values())),
            effects=tuple(_effect_for_archive(effect, wall_ms) for effect in self._writing_effects),
            fetched=tuple(self._fetched),
            remove=searches,
            erase=erase,
            busy_keys=(
                *(task.key for task in self.all_active() if task.may_have_steps),
                *(task.session_key for task in self.all_active() if task.terms.session),
                *self.copied_keys(),
            ),
            oldest_ms=wall_ms - config_of(context).archive_days * DAY_MS if expires else 0,
            keep_unfetched_ms=wall_ms - KEEP_UNFETCHED_MS if expires else 0,
            max_bytes=config_of(context).archive_bytes,
        )
        self._unarchived, self._unarchived_bytes, self._fetched = {}, 0, {}
        out.add(Instruct(order=self._writing))

    def _on_written(self, written: ArchiveWritten, now: Instant, out: Outbox) -> None:
        order, self._writing, self._error = self._writing, None, written.error
        assert order is not None, "an archive write must be in progress when its result arrives"
        if written.error:
            self._unarchived |= {one.id: self._tasks[one.id] for one in order.tasks if self.active(one.id) is None}
            self._fetched |= dict.fromkeys(order.fetched)
            self._write_at = None
            self._write_by(now + RETRY_AFTER)
        else:
            self._hand_over(order, written, out)
            has_more = self._unarchived or self._unarchived_bytes or self._fetched
            self._write_by(now + (self._archive_within() if has_more else EXPIRE_EVERY))
        if (done := self._removed) is not None:
            done(written, now, out)
        if self._removals or (self._unarchived_bytes >= ARCHIVE_AT_BYTES and not written.error):
            self._write(now, out)

    def _hand_over(self, order: WriteArchive, written: ArchiveWritten, out: Outbox) -> None:
        """Drop the newly archived tasks from memory, except those that changed during the archive write."""
        self._totals = written.totals
        self._context.counters["results_evicted"] += written.evicted
        removed = [search.prefix for search in order.remove if search.prefix and search.prefix in self._unarchived]
        for id_ in removed:  # a late report changed it during the write
            del self._unarchived[id_]
            self._unsaved.pop(id_, None)
        # A task that is active again was inherited from another queen during the write.
        ended = [task.id for task in order.tasks if self.active(task.id) is None]
        for id_ in ended:
            self._uncount(id_)
        effects, self._writing_effects = self._writing_effects, []
        archived = Archived(
            tasks=(*(id_ for id_ in ended if id_ not in self._unarchived), *removed),
            effects=tuple((one.task_key, one.key) for one in effects if self._effects[one.task_key][one.key] == one),
        )
        if archived.tasks or archived.effects:
            out.persist(RecordKind.ARCHIVED, cbor.encode_struct(archived))
            self._forget(archived)
        if self._obsolete >= max(COMPACT_AFTER, len(self._tasks)):  # a snapshot's cost grows with the tasks
            self._obsolete = 0
            out.notify(CompactionDue())

    def _forget(self, archived: Archived) -> None:
        self._obsolete += len(archived.tasks)
        self._none_archived.clear()
        for id_ in archived.tasks:
            task = self._tasks.pop(id_, None)
            self._live.pop(id_, None)
            if task is not None and self._by_key.get(task.key) is task:
                del self._by_key[task.key]
        for task_key, key in archived.effects:
            effects = self._effects.get(task_key, {})
            if effects.pop(key, None) is not None and not effects:
                del self._effects[task_key]


def shared_archive_warnings(context: Context, totals: Totals) -> Iterator[str]:
    if (percent := 100 * sum(totals.sizes) // config_of(context).archive_bytes) >= NEARLY_FULL:
        yield Coded(Code.ARCHIVE_TROUBLE, _shared_archive_message(percent))


def _shared_archive_message(percent: int) -> str:
    """Shared tasks are never evicted, because that would forget their keys."""
    state = "is full" if percent >= 100 else f"is {percent}% full, and refuses new tasks at 100%"
    remedies = "remove old ones with `zenmesh task rm --shared`, or raise limits.task_archive_mib on every voter"
    return f"the archive of shared tasks {state}: {remedies}"


def _effect_for_archive(effect: Effect, wall_ms: int) -> ArchivedEffect:
    is_pending_removal = effect.task_key.startswith(SESSION_PREFIX) and not effect.done
    at_ms = NEVER_EXPIRES if is_pending_removal else ERASED if effect.is_erased else wall_ms
    return ArchivedEffect(effect.task_key, effect.key, at_ms, cbor.encode_struct(effect))


def _decoded(decoder: msgpack.Decoder[_Part], data: bytes, with_id: bytes) -> _Part:
    """Decode the head or body of an archived task.

    Raises CorruptLog on failure. `with_id` is raw data that contains the task's ID. It is used only to name the task
    in the error message.
    """
    try:
        return decoder.decode(data)
    # The stored checksum was valid, so another version of zenmesh may have written the data.
    except (DecodeError, UnicodeDecodeError) as error:
        id_ = found[0].decode() if (found := re.search(rb"[0-9a-f]{32}", with_id)) else "?"
        why = f"task {id_} cannot be read ({error}): upgrade zenmesh, or remove it with `zenmesh task rm`"
        raise CorruptLog("the task archive", why) from error


def _matching(tasks: Iterable[Task], search: Search) -> list[Task]:
    return [
        task
        for task in tasks
        if search.state in (None, task.state)
        and search.type in (None, task.type)
        and search.swarm in (None, task.at)
        and search.parent in (None, task.parent)
        and search.conversation in (None, task.turn.conversation_id)
        and search.origin in (None, task.origin)
        and (search.last_turn is None or task.turn.conversation_id)
        and (search.prefix is None or task.id.startswith(search.prefix))
        and (search.before is None or task.number < search.before)
        and (search.top_level is None or not task.parent)
        and search.key in (None, task.key)
        and (search.key_prefix is None or task.key.startswith(search.key_prefix))
        and (search.ended_since_ms is None or not task.ended or task.ended_ms >= search.ended_since_ms)
        and (search.ended_by_ms is None or (task.ended and task.ended_ms <= search.ended_by_ms))
    ]


def _gives_way(known: Task, copy: Task) -> bool:
    """Return True if `copy`, received from another queen, should replace the local task `known`.

    The current queen is always right: a different outcome at a replaced queen was never acknowledged.
    """
    return known.ended and (known.copied or checksum(copy) != checksum(known))


def checksum(task: Task) -> int:
    """Return a checksum of an ended task, for comparing the copies of the task on different nodes.

    The checksum changes whenever the task does. It omits the hints, which never change, and which a 0.11 node drops.
    """
    fields = astuple(_without_body(replace(task, copied=False)))
    return zlib.crc32(msgpack.encode(fields[: Task.__struct_fields__.index("input_hints")]))


def _without_body(task: Task) -> Task:
    return replace(task, value=None, output=None, log="", lines=(), diff="", input=b"")


def _for_archive(task: Task) -> ArchivedTask:
    unfetched = Retention.COPY if task.copied else Retention.BATCH if task.batch else Retention.UNFETCHED
    return ArchivedTask(
        id=task.id,
        number=task.number,
        key=task.key,
        type=task.type,
        state=task.state.value,
        swarm=task.at,
        parent=task.parent or None,
        conversation=task.turn.conversation_id or None,
        ended_ms=task.ended_ms,
        retention=Retention.FETCHED if task.state is TaskState.CANCELLED else unfetched,
        roots=b"".join(task.roots) or None,
        head=msgpack.encode(_without_body(task)),
        body=msgpack.encode(_Body(task.value, task.output, task.log, task.lines, task.diff, task.input)),
        origin=task.origin,
    )
