"""Queries on the archive of shared tasks that detect damage instead of returning a wrong answer.

SQLite trusts its file. After one flipped bit, an index can omit a row or point to another one, and a key that is not
found starts a second task. Each lookup is therefore made in two indexes, and each row is compared with an index that
repeats its columns. SQLite maintains these *twin* indexes itself, even under a release that does not know them.

All functions must run inside a transaction, and raise `Mismatch` or `sqlite3.Error` if the file is damaged.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Any, NamedTuple

from lending.protocol.effects.archive_io import Search
from lending.storage.task_archive import SESSION_KEYS, is_intact, where_clause

Row = tuple[Any, ...]


class Mismatch(Exception):
    """Two parts of the file contradict each other."""


class Found(NamedTuple):
    """A row that two indexes agree on."""

    row: int
    identity: Row = ()  # its first columns; if the table has lost the row, another one may have taken its row ID


class _Table(NamedTuple):
    columns: str  # all of them except `value`, in the order of the table's twin index
    value: str  # the column that starts with its own checksum

    @property
    def indexed(self) -> list[str]:
        return [*self.columns.split(), f"substr({self.value}, 1, 4)"]


_TABLES = {
    "tasks": _Table("number id key type state swarm parent conversation ended_ms retention roots size", "head"),
    "bodies": _Table("row", "body"),
    "effects": _Table("task_key key at_ms", "record"),
}

# No twin may be defined exactly like another index, because VACUUM would then copy one of them over both.
TWINS = """
CREATE INDEX IF NOT EXISTS twin_by_id ON tasks (id, number);
CREATE INDEX IF NOT EXISTS twin_by_key ON tasks (key, number DESC);
CREATE INDEX IF NOT EXISTS twin_by_parent ON tasks (parent, number DESC) WHERE parent IS NOT NULL;
CREATE INDEX IF NOT EXISTS twin_position ON position (federation, entry);
""" + "".join(
    f"CREATE INDEX IF NOT EXISTS twin_{name} ON {name} ({', '.join(table.indexed)});"
    for name, table in _TABLES.items()
)

# The two indexes for each selective field of a search.
_LOOKUPS = {
    "prefix": ("sqlite_autoindex_tasks_1", "twin_by_id"),
    "key": ("by_key", "twin_by_key"),
    "parent": ("by_parent", "twin_by_parent"),
    "conversation": ("by_conversation", "turns"),
}


def position(database: sqlite3.Connection, federation: bytes) -> int:
    query = "SELECT federation, entry FROM position {} ORDER BY 1, 2"
    rows = _agreed(database, query.format("NOT INDEXED"), query.format("INDEXED BY twin_position"), ())
    return next((int(entry) for owner, entry in rows if owner == federation), 0)


def last_number(database: sqlite3.Connection) -> int:
    query = "SELECT number FROM tasks INDEXED BY {} ORDER BY number DESC LIMIT 1"
    rows = _agreed(database, query.format("by_number"), query.format("twin_tasks"), ())
    return int(rows[0][0]) if rows else 0


def find_tasks(database: sqlite3.Connection, search: Search, limit: int = -1) -> list[Found]:
    """Return the matching tasks, newest first."""
    where, values = where_clause(search)
    index, narrowed = "listing", "TRUE"
    if (field := next((name for name in _LOOKUPS if name in values), None)) is not None:
        index, twin = _LOOKUPS[field]
        condition, _ = where_clause(Search(**{field: getattr(search, field)}))
        source = f"FROM tasks INDEXED BY {twin} WHERE {condition}"
        narrowed = f"number IN (SELECT number {source}) AND +row IN (SELECT row {source})"
    elif search.last_turn or search.origin is not None:
        index, where = "by_conversation", f"conversation IS NOT NULL AND {where}"
        narrowed = "number IN (SELECT number FROM tasks INDEXED BY turns WHERE conversation IS NOT NULL)"
    elif search.state not in (None, "DONE"):
        index = "by_state"
        narrowed = "number IN (SELECT number FROM tasks INDEXED BY failures WHERE state != 'DONE' AND state = :state)"
    join = "" if search.origin is None else "CROSS JOIN origins USING (number)"
    query = "SELECT row, number FROM tasks INDEXED BY {} {} WHERE {} ORDER BY number DESC, row DESC LIMIT :limit"
    twin_where = f"{narrowed} AND {where.replace('INDEXED BY by_key', 'INDEXED BY twin_by_key')}"
    queries = query.format(index, join, where), query.format("twin_tasks", join, twin_where)
    return [Found(row, (number,)) for row, number in _agreed(database, *queries, {**values, "limit": limit})]


def find_effects(database: sqlite3.Connection, task_key: str, key: str | None = None) -> dict[str, Found]:
    """Return a task key's effects by their keys, or only of the effect `key`."""
    where, values = ("task_key = ?", [task_key]) if key is None else ("task_key = ? AND key = ?", [task_key, key])
    query = f"SELECT key, rowid FROM effects INDEXED BY {{}} WHERE {where} ORDER BY key"
    found = _agreed(database, query.format("sqlite_autoindex_effects_1"), query.format("twin_effects"), values)
    return {name: Found(row, (task_key, name)) for name, row in found}


def find_sessions(database: sqlite3.Connection, prefix: str, after: str, limit: int) -> list[str]:
    queries = SESSION_KEYS.format("sqlite_autoindex_effects_1"), SESSION_KEYS.format("twin_effects")
    return [key for (key,) in _agreed(database, *queries, {"prefix": prefix, "after": after, "limit": limit})]


def value(database: sqlite3.Connection, name: str, wanted: Found) -> bytes:
    """Return the head, body or record in a row that must exist, without its checksum."""
    table = _TABLES[name]
    query = f"SELECT {', '.join(table.columns.split())}, {table.value} FROM {name} NOT INDEXED WHERE rowid = ?"
    found = database.execute(query, (wanted.row,)).fetchone()
    if found is None or found[: len(wanted.identity)] != wanted.identity:
        raise Mismatch(f"a row of its table {name} is missing")
    _verify_row(database, name, wanted.row, found)
    return bytes(found[-1][4:])


def rows(database: sqlite3.Connection, name: str, columns: Sequence[str]) -> Iterator[Row]:
    """Yield every row of a table. A missing row is detected only after the last one."""
    cursor = database.execute(f'SELECT * FROM "{name}"' if name not in _TABLES else f"SELECT *, rowid FROM {name}")
    if name not in _TABLES:
        yield from cursor
        return
    verified = (*_TABLES[name].columns.split(), _TABLES[name].value)
    places = [columns.index(column) for column in verified]
    for row, counted in zip_longest(cursor, database.execute(f"SELECT rowid FROM {name} INDEXED BY twin_{name}")):
        if row is None or counted is None:
            raise Mismatch(f"a row of its table {name} is missing")
        _verify_row(database, name, row[-1], [row[place] for place in places])
        yield row[:-1]


def verify_roots(database: sqlite3.Connection) -> None:
    """Verify that no two tables or indexes start at the same page. A write to one would then change the other."""
    if database.execute(
        "SELECT 1 FROM sqlite_master WHERE rootpage GROUP BY rootpage HAVING count(*) > 1"
    ).fetchall():
        raise Mismatch("two of its tables or indexes overlap")


def verify_last_row(database: sqlite3.Connection) -> None:
    """Verify the row ID after which a new task is stored. If it were too low, another task's body would be lost."""
    query = "SELECT max(row) FROM {} NOT INDEXED"
    _agreed(database, query.format("tasks"), query.format("bodies"), ())


def verify_tables(tables: Mapping[str, Sequence[str]]) -> None:
    """Verify the names of tables and columns. SQLite ignores their case, but the receiver of a copy does not."""
    for name, table in _TABLES.items():
        if not {*table.columns.split(), table.value}.issubset(tables.get(name, ())):
            raise Mismatch(f"its table {name} is missing or lacks a column")


def verify_values(name: str, columns: Sequence[str], copied: Sequence[Sequence[Any]]) -> None:
    """Verify the checksums in rows from another voter, whose release may not have done so."""
    if name in _TABLES and (column := _TABLES[name].value) in columns:
        place = columns.index(column)
        if not all(is_intact(row[place]) for row in copied):
            raise Mismatch(f"a row of its table {name} has a wrong checksum")


def verify_bodies(database: sqlite3.Connection) -> None:
    if database.execute("SELECT 1 FROM tasks WHERE row NOT IN (SELECT row FROM bodies)").fetchone():
        raise Mismatch("a row of its table bodies is missing")


def verify_file(database: sqlite3.Connection) -> None:
    """Verify the whole file. This reads all of it."""
    if database.execute("PRAGMA integrity_check(1)").fetchone() != ("ok",):
        raise Mismatch("it failed SQLite's integrity check")
    for name, table in _TABLES.items():
        if not all(is_intact(one) for (one,) in database.execute(f"SELECT {table.value} FROM {name}")):
            raise Mismatch(f"a row of its table {name} has a wrong checksum")
    verify_bodies(database)
    counted = "SELECT state, retention, count(*), sum(size) FROM tasks GROUP BY 1, 2 ORDER BY 1, 2"
    _agreed(database, counted, "SELECT * FROM totals WHERE tasks != 0 OR size != 0 ORDER BY 1, 2", ())


def _verify_row(database: sqlite3.Connection, name: str, row: int, found: Sequence[Any]) -> None:
    if not is_intact(found[-1]):
        raise Mismatch(f"a row of its table {name} has a wrong checksum")
    same = " AND ".join(f"{column} IS ?" for column in _TABLES[name].indexed)
    query = f"SELECT rowid FROM {name} INDEXED BY twin_{name} WHERE {same}"
    if database.execute(query, (*found[:-1], found[-1][:4])).fetchall() != [(row,)]:
        raise Mismatch(f"a row of its table {name} differs from its index")


def _agreed(
    database: sqlite3.Connection, query: str, twin: str, values: Sequence[object] | dict[str, object]
) -> list[Row]:
    found = database.execute(query, values).fetchall()
    if found != database.execute(twin, values).fetchall():
        raise Mismatch("two of its indexes disagree")
    return found
