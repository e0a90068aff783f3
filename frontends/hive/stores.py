"""The stores in which a hive keeps its memory. They are independent, so the bridge syncs all of them.

claude-flow 2 has three stores:

- The commands `memory store` and `memory query` use the `patterns` table in .swarm/memory.db (ReasoningBank).
- With `--basic`, or if a native addon is missing, those commands use memory/memory-store.json instead.
- The `memory_usage` tool uses the `memory_entries` table in .swarm/memory.db.

ruflo 3 has two. Its commands use the `memory_entries` table in .swarm/memory.db, and its tools use the table of the
same name in .swarm/agentdb-memory.db.

Entries written by the bridge are marked with the hash of their value. All other entries belong to the hive.
"""

from __future__ import annotations

import hashlib
import json
import math
import sqlite3
import time
import uuid
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from frontends.hive.files import UnknownSchema, database, has_table, parse, read_bytes, replace_if_unchanged

Place = tuple[str, str]  # namespace, key
Values = dict[Place, str]

FEDERATION, SWARM = "federation:", "swarm:"  # the bridge writes only to namespaces with these prefixes
_SETTLED_NS = 2 * 10**9  # a more recently modified file can change again without its timestamp changing


class Entry(NamedTuple):
    """One value in a store."""

    row: int
    namespace: str
    key: str
    value: str
    mark: str | None
    written_ms: float
    expires_ms: float | None = None  # -1 if it is marked as deleted

    @property
    def place(self) -> Place:
        return self.namespace, self.key

    @property
    def gone(self) -> bool:
        return (self.expires_ms or math.inf) < 1000 * time.time()

    @property
    def ours(self) -> bool:
        return self.mark == _mark(self.value)


def _mark(value: str) -> str:
    return f'{{"zenmesh":"{hashlib.sha256(value.encode()).hexdigest()[:16]}"}}'


def _changes(entries: Sequence[Entry], wanted: Values, taken: Collection[Entry]) -> tuple[set[int], Values]:
    stale, new = set(), dict(wanted)
    for entry in entries:
        outdated = entry.ours and wanted.get(entry.place) != entry.value
        if outdated or entry in taken or (entry.gone and entry.place in wanted):
            stale.add(entry.row)
        else:
            new.pop(entry.place, None)
    return stale, new


class Store(ABC):
    """One file in which a hive stores its memory.

    Only the bridge's own namespaces and the namespaces listed in `shared` are accessed.
    """

    def __init__(self, path: Path, shared: Sequence[str]) -> None:
        self.path = path
        self._shared = shared
        self._stamp: object = None
        self._entries: list[Entry] | None = None

    def entries(self) -> list[Entry] | None:
        """Return the entries, or None if the hive has not created this store.

        They are cached until the file changes.
        """
        stamp = []
        for path in (self.path, Path(f"{self.path.resolve()}-wal")):
            with suppress(FileNotFoundError):
                stamp.append(path.stat().st_ctime_ns)
        if stamp != self._stamp:
            settled = time.time_ns() - max(stamp, default=0) > _SETTLED_NS
            self._entries, self._stamp = self._read(), stamp if settled else None
        return self._entries

    def mirror(self, wanted: Values, taken: Collection[Entry] = ()) -> None:
        """Add, update and delete the bridge's entries in this store, so that they match `wanted`.

        Entries that the hive wrote are modified only if they are listed in `taken`.
        """
        entries = self.entries()
        if entries is not None and any(_changes(entries, wanted, taken)):
            self._write(wanted, taken)

    @abstractmethod
    def _read(self) -> list[Entry] | None: ...

    @abstractmethod
    def _write(self, wanted: Values, taken: Collection[Entry]) -> None: ...


@dataclass(frozen=True, kw_only=True)
class Schema:
    """The SQL statements for one table layout. `select` returns the fields of an `Entry`."""

    tables: Mapping[str, str]  # the columns that the statements need, by table
    select: str
    delete: Sequence[str]
    insert: Sequence[str]


REASONING_BANK = Schema(
    tables={"patterns": "id type pattern_data confidence created_at", "pattern_embeddings": "id model dims vector"},
    select="""
        SELECT rowid, json_extract(pattern_data, '$.domain'), json_extract(pattern_data, '$.title'),
            json_extract(pattern_data, '$.content'), json_extract(pattern_data, '$.mark'),
            1000 * strftime('%s', created_at), NULL
        FROM patterns WHERE type = 'reasoning_memory' AND json_valid(pattern_data)""",
    delete=(
        "DELETE FROM pattern_embeddings WHERE id = (SELECT id FROM patterns WHERE rowid = ?)",
        "DELETE FROM patterns WHERE rowid = ?",
    ),
    # `memory query` shows ten entries, and only those with a vector. The bridge has no model, so its vectors are zero
    # and entries rank by confidence. We raise the confidence with time, so the newest entries come first.
    insert=(
        """INSERT INTO patterns (id, type, confidence, pattern_data)
        VALUES (:id, 'reasoning_memory', 0.5 + :ms / 1e14,
            json_object('domain', :namespace, 'title', :key, 'content', :value, 'mark', :mark))""",
        "INSERT INTO pattern_embeddings (id, model, dims, vector) VALUES (:id, 'none', 384, zeroblob(4 * 384))",
    ),
)
ENTRIES_2 = Schema(
    tables={"memory_entries": "namespace key value metadata updated_at expires_at"},
    select="SELECT rowid, namespace, key, value, metadata, 1000 * updated_at, 1000 * expires_at FROM memory_entries",
    delete=("DELETE FROM memory_entries WHERE rowid = ?",),
    insert=("INSERT INTO memory_entries (namespace, key, value, metadata) VALUES (:namespace, :key, :value, :mark)",),
)
ENTRIES_3 = Schema(
    tables={"memory_entries": "id namespace key content metadata updated_at expires_at status"},
    select="""
        SELECT rowid, namespace, key, content, metadata, 1 * updated_at,
            CASE WHEN status != 'active' THEN -1 ELSE 1 * expires_at END
        FROM memory_entries""",
    delete=ENTRIES_2.delete,
    insert=(
        """INSERT INTO memory_entries (id, namespace, key, content, metadata)
        VALUES (:id, :namespace, :key, :value, :mark)""",
    ),
)


class SqlStore(Store):
    """A SQLite table that the hive created.

    The bridge updates rows in one transaction, and never alters the schema.
    """

    def __init__(self, path: Path, shared: Sequence[str], schema: Schema) -> None:
        super().__init__(path, shared)
        self._schema = schema

    def _read(self) -> list[Entry] | None:
        if not self.path.is_file():
            return None
        with database(self.path) as db:
            made = all(has_table(db, self.path, *table) for table in self._schema.tables.items())
            return self._select(db) if made else None

    def _select(self, db: sqlite3.Connection) -> list[Entry]:
        query = f"""
            WITH entries (id, namespace, key, value, mark, written, expires) AS ({self._schema.select})
            SELECT id, namespace, CAST(key AS TEXT), CAST(value AS TEXT), mark, ifnull(written, 0), expires
            FROM entries WHERE key NOT NULL AND value NOT NULL
                AND (namespace GLOB ? OR namespace GLOB ? OR namespace IN (SELECT value FROM json_each(?)))
            ORDER BY id"""
        return [Entry(*row) for row in db.execute(query, (f"{FEDERATION}*", f"{SWARM}*", json.dumps(self._shared)))]

    def _write(self, wanted: Values, taken: Collection[Entry]) -> None:
        with database(self.path) as db:
            db.execute("BEGIN IMMEDIATE")
            stale, new = _changes(self._select(db), wanted, taken)
            for statement in self._schema.delete:
                db.executemany(statement, [(row,) for row in sorted(stale)])
            for (namespace, key), value in new.items():
                fields = {"namespace": namespace, "key": key, "value": value, "mark": _mark(value)}
                row = {**fields, "id": str(uuid.uuid4()), "ms": 1000 * time.time()}
                for statement in self._schema.insert:
                    db.execute(statement, row)


class _JsonEntry(msgspec.Struct):
    key: str
    value: Any
    timestamp: float = 0
    mark: str | None = None


class JsonStore(Store):
    """claude-flow's JSON memory file, which has a list of entries per namespace. The bridge creates it if needed."""

    def _read(self) -> list[Entry]:
        return self._select(parse(self.path, read_bytes(self.path), dict[str, list[Any]]))

    def _select(self, data: Mapping[str, list[Any]]) -> list[Entry]:
        entries = []
        for row, (namespace, item) in enumerate(_items(data)):
            if namespace.startswith((FEDERATION, SWARM)) or namespace in self._shared:
                try:
                    one = msgspec.convert(item, _JsonEntry)
                except msgspec.ValidationError as error:
                    raise UnknownSchema(self.path, f"an entry of {namespace}: {error}") from None
                value = one.value if isinstance(one.value, str) else json.dumps(one.value)
                entries.append(Entry(row, namespace, one.key, value, one.mark, one.timestamp))
        return entries

    def _write(self, wanted: Values, taken: Collection[Entry]) -> None:
        raw = read_bytes(self.path)
        data = parse(self.path, raw, dict[str, list[Any]])
        stale, new = _changes(self._select(data), wanted, taken)
        changed: dict[str, list[Any]] = {name: [] for name in data if not name.startswith((FEDERATION, SWARM))}
        for row, (namespace, item) in enumerate(_items(data)):
            if row not in stale:
                changed.setdefault(namespace, []).append(item)
        for (namespace, key), value in new.items():
            item = {"key": key, "value": value, "namespace": namespace, "timestamp": time.time_ns() // 10**6}
            changed.setdefault(namespace, []).append({**item, "mark": _mark(value)})
        replace_if_unchanged(self.path, raw, msgspec.json.format(msgspec.json.encode(changed)))


def _items(data: Mapping[str, list[Any]]) -> list[tuple[str, Any]]:
    return [(namespace, item) for namespace, items in data.items() for item in items]
