"""The SQLite archive of finished tasks. Its interface is `lending.protocol.effects.archive_io`.

One connection reads for the node, and another writes from a thread. With a write-ahead log, neither blocks the other.
Triggers maintain the totals, so rows never need to be counted. SQLite does not detect a flipped bit in a value, so
each value has a checksum.
"""

from __future__ import annotations

import math
import os
import sqlite3
import zlib
from collections import Counter, defaultdict
from collections.abc import Container, Iterator, Sequence, Set
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from lending.protocol.effects.archive_io import (
    ERASED,
    NEVER_EXPIRES,
    SESSION_HEAD,
    SESSION_PREFIX,
    STEP_PREFIX,
    ArchivedTask,
    ArchiveWritten,
    Retention,
    Search,
    Totals,
    WriteArchive,
    subtask_prefix,
)
from mesh.storage.files import FILE_MODE, POSIX, disk_errors
from wire.errors import CorruptLog, StoreError
from wire.ids import SWARM_ID_SIZE

VERSION = 1  # a release that increases this must also store it as the file's `application_id`
ROW_BYTES = 400  # approximate size of one task's columns and indexes
ROOT_BYTES = 32
REWRITE_BYTES = 256 << 20  # a larger file is not rewritten to erase tasks

_SCHEMA = f"""
BEGIN;
CREATE TABLE tasks (
    row INTEGER PRIMARY KEY, id TEXT NOT NULL UNIQUE, number INTEGER NOT NULL, key TEXT NOT NULL, type TEXT NOT NULL,
    state TEXT NOT NULL, swarm TEXT NOT NULL, parent TEXT, conversation TEXT, ended_ms INTEGER NOT NULL,
    retention INTEGER NOT NULL, roots BLOB, size INTEGER NOT NULL, head BLOB NOT NULL
);
CREATE INDEX by_number ON tasks (number);
CREATE INDEX by_key ON tasks (key, number);
CREATE INDEX by_state ON tasks (state, number);
CREATE INDEX by_parent ON tasks (parent, number) WHERE parent IS NOT NULL;
CREATE INDEX by_conversation ON tasks (conversation, number) WHERE conversation IS NOT NULL;
CREATE INDEX by_retention ON tasks (retention, ended_ms);
CREATE INDEX with_roots ON tasks (ended_ms, roots) WHERE roots IS NOT NULL;
CREATE TABLE bodies (row INTEGER PRIMARY KEY, body BLOB NOT NULL);
CREATE TABLE effects (
    task_key TEXT, key TEXT, at_ms INTEGER NOT NULL, record BLOB NOT NULL, PRIMARY KEY (task_key, key)
);
CREATE INDEX effects_by_age ON effects (at_ms);
CREATE TABLE totals (state TEXT, retention INTEGER, tasks INTEGER, size INTEGER, PRIMARY KEY (state, retention));
CREATE TRIGGER added AFTER INSERT ON tasks BEGIN
    INSERT INTO totals VALUES (new.state, new.retention, 1, new.size)
    ON CONFLICT (state, retention) DO UPDATE SET tasks = tasks + 1, size = size + new.size;
END;
CREATE TRIGGER changed AFTER UPDATE ON tasks BEGIN
    UPDATE totals SET tasks = tasks - 1, size = size - old.size WHERE (state, retention) = (old.state, old.retention);
    INSERT INTO totals VALUES (new.state, new.retention, 1, new.size)
    ON CONFLICT (state, retention) DO UPDATE SET tasks = tasks + 1, size = size + new.size;
END;
CREATE TRIGGER removed AFTER DELETE ON tasks BEGIN
    UPDATE totals SET tasks = tasks - 1, size = size - old.size WHERE (state, retention) = (old.state, old.retention);
    DELETE FROM bodies WHERE row = old.row;
END;
PRAGMA user_version = {VERSION};
COMMIT;
"""

# Earlier releases lack these tables and indexes, but can use a file that has them. So `VERSION` stays the same.
_TURNS = """
BEGIN;
CREATE INDEX IF NOT EXISTS turns ON tasks (number, conversation) WHERE conversation IS NOT NULL;
CREATE INDEX IF NOT EXISTS listing ON tasks (number, state, type, swarm, ended_ms, key, parent);
CREATE INDEX IF NOT EXISTS failures ON tasks (state, number, type, swarm, ended_ms, key, parent)
WHERE state != 'DONE';
CREATE TABLE IF NOT EXISTS origins (number INTEGER PRIMARY KEY, origin TEXT NOT NULL);
CREATE INDEX IF NOT EXISTS by_origin ON origins (origin);
CREATE TABLE IF NOT EXISTS removed_subtasks (key TEXT PRIMARY KEY) WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS turn_removed AFTER DELETE ON tasks BEGIN
    DELETE FROM origins WHERE number = old.number;
END;
COMMIT;
"""

IS_SESSION = f"task_key GLOB '{SESSION_PREFIX}*'"
_IS_STEP = f"effects.key GLOB '{STEP_PREFIX}*'"
_SIZE = f":size + (SELECT coalesce(sum(length(record)), 0) FROM effects WHERE task_key = :key AND {_IS_STEP})"

SESSION_KEYS = f"""
SELECT task_key FROM effects INDEXED BY {{}}
WHERE task_key >= max(:prefix, :after) AND task_key < :prefix || x'ff' AND task_key != :after
AND key = '{SESSION_HEAD}' ORDER BY task_key LIMIT :limit
"""

_PUT_TASK = f"""
INSERT INTO tasks VALUES (
    NULL, :id, :number, :key, :type, :state, :swarm, :parent, :conversation, :ended_ms, :retention, :roots, {_SIZE},
    :head
) ON CONFLICT (id) DO UPDATE SET
    state = :state, swarm = :swarm, conversation = :conversation, ended_ms = :ended_ms, roots = :roots,
    size = {_SIZE}, head = :head, number = :number,
    retention = CASE state WHEN :state THEN retention ELSE :retention END
"""

_CONDITIONS = {
    "prefix": "id >= :prefix AND id < :prefix || 'g'",  # IDs are hexadecimal
    "key": "key = :key",
    "type": "type = :type",
    "state": "state = :state",
    "swarm": "swarm = :swarm",
    "parent": "parent = :parent",
    "conversation": "conversation = :conversation",
    "before": "number < :before",
    "ended_by_ms": "ended_ms <= :ended_by_ms",
    "retention": "retention = :retention",
    "origin": "origin = :origin",
    "last_turn": """conversation IS NOT NULL AND NOT EXISTS (
        SELECT 1 FROM tasks AS later WHERE later.conversation = tasks.conversation AND later.number > tasks.number
    )""",
    "key_prefix": "key >= :key_prefix AND key < :key_prefix || x'ff'",  # UTF-8 never contains this byte
    "ended_since_ms": "ended_ms >= :ended_since_ms",
    "top_level": "parent IS NULL",
    "mentions": "instr(head, :mentions)",
    "last_of_key": """NOT EXISTS (
        SELECT 1 FROM tasks AS later INDEXED BY by_key WHERE later.key = tasks.key AND later.number > tasks.number
    )""",
}
_SELECTIVE = frozenset({"prefix", "key", "parent", "conversation", "last_turn", "retention"})
_LISTED = frozenset({"type", "swarm", "key_prefix", "ended_since_ms", "ended_by_ms", "top_level"})


class SqliteArchive:
    """The task archive, stored in one SQLite file. One thread may read while another writes."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.damage = ""  # a warning for the operator if `open` found damage

    @classmethod
    def open(cls, path: Path) -> SqliteArchive:
        """Open or create the archive.

        A damaged file is renamed so that the node can still start. Raises StoreError.
        """
        archive = cls(path)
        try:
            archive.totals()
        except CorruptLog as error:
            archive.close()
            with disk_errors(path):
                for part in (path.with_name(path.name + ending) for ending in ("-wal", "-shm", "")):
                    if part.exists():
                        part.replace(f"{part}.damaged")
            archive.damage = f"earlier tasks are missing: {error}. The file was renamed to {path.name}.damaged"
            archive.totals()
        return archive

    def close(self) -> None:
        """Close the database connections. SQLite then checkpoints the write-ahead log into the database file."""
        for name in ("_reader", "_writer"):
            if name in vars(self):
                getattr(self, name).close()
                delattr(self, name)

    @cached_property
    def _reader(self) -> sqlite3.Connection:
        return self._connect()

    @cached_property
    def _writer(self) -> sqlite3.Connection:
        return self._connect()

    def _connect(self) -> sqlite3.Connection:
        with disk_errors(self._path):
            if not self._path.exists():  # create it private, since SQLite would make it world-readable
                os.close(os.open(self._path, os.O_CREAT | os.O_WRONLY, FILE_MODE))
                POSIX.sync_directory(self._path.parent)
        database = sqlite3.connect(self._path, check_same_thread=False)
        try:
            version = self._check_version(database)
        except BaseException:
            database.close()
            raise
        database.executescript(
            "PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; PRAGMA secure_delete = ON;"
            "PRAGMA cache_size = -1024; PRAGMA journal_size_limit = 4194304;"
        )
        if not version:
            database.executescript(f"PRAGMA auto_vacuum = FULL; PRAGMA journal_mode = WAL; {_SCHEMA}")
        database.executescript(_TURNS)
        return database

    def _check_version(self, database: sqlite3.Connection) -> int:
        """Return the file's format version, or 0 if it is new."""
        (version,) = database.execute("PRAGMA user_version").fetchone()
        if version > VERSION:
            raise StoreError(
                self._path, "this file was written by a newer version of zenmesh: upgrade to that version"
            )
        return int(version)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except sqlite3.Error as error:
            damaged = getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
            raise (CorruptLog if damaged else StoreError)(self._path, str(error)) from error
        except UnicodeDecodeError as error:  # SQLite's own message quotes the damaged bytes
            raise CorruptLog(self._path, "its schema is damaged") from error

    # reading

    def heads(self, search: Search, limit: int) -> list[bytes]:
        where, values = where_clause(search)
        source = _source(search, values.keys())
        query = f"SELECT id, head FROM {source} {where} ORDER BY number DESC LIMIT :limit"
        return self._checked(query, {**values, "limit": limit})

    def body(self, id_: str) -> bytes | None:
        found = self._checked("SELECT id, body FROM tasks JOIN bodies USING (row) WHERE id = ?", (id_,))
        return found[0] if found else None

    def effect(self, task_key: str, key: str) -> bytes | None:
        found = self._checked("SELECT task_key, record FROM effects WHERE (task_key, key) = (?, ?)", (task_key, key))
        return found[0] if found else None

    def effects(self, task_key: str) -> list[bytes]:
        query = f"SELECT task_key, record FROM effects WHERE task_key = ? AND NOT {_IS_STEP}"
        return self._checked(query, (task_key,))

    def effect_sizes(self, task_key: str) -> dict[str, int]:
        query = "SELECT key, length(record) FROM effects WHERE task_key = ?"
        with self._errors():
            return dict(self._reader.execute(query, (task_key,)))

    def session_keys(self, prefix: str, after: str, limit: int) -> list[str]:
        query, values = SESSION_KEYS.format("sqlite_autoindex_effects_1"), {"prefix": prefix, "after": after}
        with self._errors():
            return [key for (key,) in self._reader.execute(query, {**values, "limit": limit})]

    def session_sizes(self) -> dict[bytes, int]:
        query = f"""
            SELECT substr(task_key, -{2 * SWARM_ID_SIZE}) AS caller, sum(length(record)) FROM effects
            WHERE task_key > :prefix AND task_key < :prefix || x'ff' AND substr(task_key, -1) != char(30)
            GROUP BY caller
        """  # see `session_key`
        with self._errors():
            rows = self._reader.execute(query, {"prefix": SESSION_PREFIX})
            return {bytes.fromhex(caller): size for caller, size in rows}

    def roots(self, since_ms: int, last_since_ms: int | None = None) -> list[bytes]:
        query = """
            SELECT roots FROM tasks WHERE roots IS NOT NULL AND ended_ms >= :all
            UNION SELECT roots FROM tasks
            WHERE roots IS NOT NULL AND ended_ms BETWEEN :last AND :all AND conversation IS NOT NULL AND NOT EXISTS (
                SELECT 1 FROM tasks later INDEXED BY by_conversation
                WHERE later.conversation = tasks.conversation AND later.number > tasks.number AND later.state = 'DONE'
            )"""
        since = {"all": since_ms, "last": last_since_ms}
        with self._errors():
            joined = b"".join(roots for (roots,) in self._reader.execute(query, since))
        return [joined[at : at + ROOT_BYTES] for at in range(0, len(joined), ROOT_BYTES)]

    def is_empty(self) -> bool:
        query = "SELECT EXISTS (SELECT 1 FROM tasks) OR EXISTS (SELECT 1 FROM effects)"
        with self._errors():
            return not self._reader.execute(query).fetchone()[0]

    def totals(self) -> Totals:
        with self._errors():
            return _totals(self._reader)

    def _checked(self, query: str, values: Sequence[object] | dict[str, object]) -> list[bytes]:
        """Run a query for (task, checksummed value) rows, and return the verified values. Raises CorruptLog."""
        with self._errors():
            rows = self._reader.execute(query, values).fetchall()
        for task, value in rows:
            if not is_intact(value):
                raise CorruptLog(self._path, f"task {task} is damaged: remove it with `zenmesh task rm`")
        return [value[4:] for _, value in rows]

    # writing

    def write(self, order: WriteArchive) -> ArchiveWritten:
        """Apply `order` in one durable transaction. This blocks. A disk error is returned, not raised."""
        try:
            with self._errors(), self._writer as database:
                _add(database, order)
                before = _totals(database)
                for search in order.remove:
                    _remove(database, search, order.busy_keys)
                if order.remove:
                    _forget_subtasks(database, order.busy_keys)
                after = _totals(database)
                _expire(database, order)
                evicted = _evict(database, order)
                written = ArchiveWritten(
                    totals=_totals(database),
                    removed=sum(before.tasks.values()) - sum(after.tasks.values()),
                    removed_bytes=sum(before.sizes) - sum(after.sizes),
                    evicted=evicted,
                )
            if order.erase:
                self._erase()
        except StoreError as error:
            return ArchiveWritten(error=str(error))
        if written.removed:
            self._free_space()
        return written

    def _free_space(self) -> None:
        with suppress(StoreError):  # on failure, SQLite's next checkpoint frees the space
            self._truncate_log()

    def _truncate_log(self) -> bool:
        """Checkpoint and empty the write-ahead log. Return False if a reader still needs it."""
        with self._errors():
            return not self._writer.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]

    def _erase(self) -> None:
        """Purge deleted data from the database file and its write-ahead log.

        `secure_delete` overwrites deleted rows, but not the stale copies that remain when rows move between pages.
        """
        database = self._writer
        with self._errors():
            (size,) = database.execute(
                "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            ).fetchone()
            if size <= REWRITE_BYTES:
                with suppress(sqlite3.DatabaseError):  # the disk has no room for the copy, or other tasks are damaged
                    database.execute("VACUUM")
            if not self._truncate_log():
                raise StoreError(
                    self._path, "another program is reading it, so its write-ahead log cannot be truncated"
                )


class MemoryArchive(SqliteArchive):
    """An in-memory `SqliteArchive` for simulations. It can be copied and pickled."""

    def __init__(self, image: bytes = b"") -> None:
        super().__init__(Path("archive"))
        self._database = sqlite3.connect(":memory:", check_same_thread=False)
        if image:
            self._database.deserialize(image)
        else:
            self._database.executescript(f"PRAGMA page_size = 1024; {_SCHEMA} {_TURNS}")

    def _connect(self) -> sqlite3.Connection:
        return self._database

    def __reduce__(self) -> tuple[Any, ...]:
        return MemoryArchive, (self._database.serialize(),)

    def __del__(self) -> None:
        self._database.close()


def _with_checksum(value: bytes) -> bytes:
    return zlib.crc32(value).to_bytes(4, "big") + value


def is_intact(value: object) -> bool:
    """Return True if a stored head, body or record matches its checksum."""
    return isinstance(value, bytes) and _with_checksum(value[4:]) == value


def where_clause(search: Search) -> tuple[str, dict[str, object]]:
    values = {name: value for name in _CONDITIONS if (value := getattr(search, name)) is not None}
    return " AND ".join(_CONDITIONS[name] for name in values) or "TRUE", values


def _source(search: Search, conditions: Set[str]) -> str:
    """Return the part of a search's query between FROM and its conditions.

    A filter that may match most tasks, or none, scans a small index that has all its columns. Without statistics,
    SQLite would read or sort every candidate row.
    """
    if search.origin is not None:
        return "origins CROSS JOIN tasks USING (number) WHERE"
    if conditions & _SELECTIVE or not conditions & _LISTED:
        return "tasks WHERE"
    if search.state in (None, "DONE"):
        return "tasks INDEXED BY listing WHERE"
    return "tasks INDEXED BY failures WHERE state != 'DONE' AND"


def _totals(database: sqlite3.Connection) -> Totals:
    tasks: Counter[str] = Counter()
    sizes: Counter[int] = Counter()
    query = (
        "SELECT state, retention, coalesce(tasks + 0, 0), coalesce(size + 0, 0) FROM totals"  # numbers, if damaged
    )
    for state, retention, count, size in database.execute(query):
        tasks[state] += count
        sizes[retention] += size
    (last,) = database.execute("SELECT max(number) FROM tasks").fetchone()
    return Totals(tasks=dict(tasks), sizes=tuple(sizes[retention] for retention in Retention), last_number=last or 0)


def _columns(task: ArchivedTask, fetched: Container[str]) -> dict[str, object]:
    columns = task._asdict()
    columns["size"], columns["head"] = ROW_BYTES + len(task.head) + len(task.body), _with_checksum(task.head)
    if task.id in fetched:  # marking it afterwards would update its indexes twice
        columns["retention"] = Retention.FETCHED
    return columns


def _add(database: sqlite3.Connection, order: WriteArchive) -> None:
    database.executemany(
        "REPLACE INTO effects VALUES (?, ?, ?, ?)",
        (effect._replace(record=_with_checksum(effect.record)) for effect in order.effects),
    )
    erased = (effect[:2] for effect in order.effects if effect.at_ms == ERASED)
    database.executemany("DELETE FROM effects WHERE (task_key, key) = (?, ?)", erased)
    fetched = set(order.fetched)
    database.executemany(_PUT_TASK, (_columns(task, fetched) for task in order.tasks))
    database.executemany(
        "REPLACE INTO bodies SELECT row, ? FROM tasks WHERE id = ?",
        ((_with_checksum(task.body), task.id) for task in order.tasks),
    )
    database.executemany(
        "REPLACE INTO origins VALUES (?, ?)", ((task.number, task.origin) for task in order.tasks if task.origin)
    )
    database.executemany(
        f"UPDATE tasks SET retention = {Retention.FETCHED} WHERE id = ? AND retention != {Retention.FETCHED}",
        zip(order.fetched),
    )


def _deletion(table: str, where: str) -> str:
    """Return a DELETE statement that tests each row itself, because a damaged index can point to any row."""
    return f"DELETE FROM {table} NOT INDEXED WHERE rowid IN (SELECT rowid FROM {table} WHERE {where}) AND {where}"


def _remove(database: sqlite3.Connection, search: Search, busy_keys: Sequence[str]) -> None:
    where, values = where_clause(search)
    selected = f"SELECT key FROM tasks WHERE {where}"
    database.execute(f"INSERT OR IGNORE INTO removed_subtasks {selected} AND parent IS NOT NULL", values)
    query = f"{selected} AND parent IS NULL AND EXISTS (SELECT 1 FROM effects WHERE task_key = tasks.key)"
    keys = {key for (key,) in database.execute(query, values)}
    database.execute(_deletion("tasks", where), values)
    _forget_effects(database, keys.difference(busy_keys))


def _forget_subtasks(database: sqlite3.Connection, busy_keys: Sequence[str]) -> None:
    """Delete the effects of removed subtasks, unless an unfinished task or a retry may still submit them again."""
    if keys := {key for (key,) in database.execute("SELECT key FROM removed_subtasks")}:
        keys -= _repeatable_keys(database, busy_keys)
        database.executemany("DELETE FROM removed_subtasks WHERE key = ?", zip(sorted(keys)))
        _forget_effects(database, keys)


def _repeatable_keys(database: sqlite3.Connection, busy_keys: Sequence[str]) -> set[str]:
    """Return the keys of the unfinished tasks and the unresolved failures, and of their subtasks at all levels."""
    query = f"""
        SELECT key FROM tasks INDEXED BY failures
        WHERE state != 'DONE' AND parent IS NULL AND {_CONDITIONS["last_of_key"]}
    """
    keys = [*busy_keys, *(key for (key,) in database.execute(query))]
    subtasks = defaultdict[str, list[str]](list)  # by `subtask_prefix`
    query = "SELECT key FROM tasks WHERE parent IS NOT NULL UNION ALL SELECT key FROM removed_subtasks"
    for (key,) in database.execute(query) if keys else ():
        subtasks[key[: key.find("/") + 1]].append(key)
    for key in keys:  # the list grows as subtasks are found
        keys += subtasks.pop(subtask_prefix(key), ())
    return set(keys)


def _expire(database: sqlite3.Connection, order: WriteArchive) -> None:
    for retention in Retention:
        values = {"retention": retention, "oldest": order.oldest_ms}
        database.execute(_deletion("tasks", "retention = :retention AND ended_ms < :oldest"), values)
    oldest_session_ms = order.oldest_ms if order.oldest_session_ms is None else order.oldest_session_ms
    for kind, oldest_ms in (f"NOT {IS_SESSION}", order.oldest_ms), (f"+{IS_SESSION}", oldest_session_ms):
        query = f"""
            SELECT task_key FROM effects AS old WHERE at_ms > {NEVER_EXPIRES} AND at_ms < :oldest AND {kind}
            AND NOT EXISTS (SELECT 1 FROM effects WHERE task_key = old.task_key AND at_ms >= :oldest)
        """
        keys = {key for (key,) in database.execute(query, {"oldest": oldest_ms})}
        _forget_effects(database, keys.difference(order.busy_keys), f"at_ms != {NEVER_EXPIRES}")


def _forget_effects(database: sqlite3.Connection, keys: set[str], which: str = "TRUE") -> None:
    """Delete the records of once-only side effects and steps for the task keys in `keys`.

    Several tasks can share a key. A key's records are kept as long as any task in the archive still has that key.
    """
    query = _deletion("effects", f"task_key = :key AND {which} AND NOT EXISTS (SELECT 1 FROM tasks WHERE key = :key)")
    database.executemany(query, ({"key": key} for key in sorted(keys)))


def _evict(database: sqlite3.Connection, order: WriteArchive) -> int:
    """Evict the oldest tasks until the archive fits its size limit, as far as their `Retention` allows.

    Return the number of evicted tasks that no client had fetched.
    """
    excess = sum(_totals(database).sizes) - order.max_bytes
    victims: dict[str, Retention] = {}
    keys = set()
    query = "SELECT id, key, size FROM tasks WHERE retention = ? AND ended_ms < ? ORDER BY ended_ms"
    for retention in Retention.FETCHED, Retention.UNFETCHED, Retention.COPY:
        before_ms = order.keep_unfetched_ms if retention is Retention.UNFETCHED else math.inf
        with closing(database.execute(query, (retention, before_ms))) as rows:
            for id_, key, size in rows:
                if excess <= 0:
                    break
                victims[id_] = retention
                keys.add(key)
                excess -= size
    database.executemany("DELETE FROM tasks WHERE id = ?", zip(victims))
    _forget_effects(database, keys.difference(order.busy_keys), _IS_STEP)
    return sum(retention == Retention.UNFETCHED for retention in victims.values())
