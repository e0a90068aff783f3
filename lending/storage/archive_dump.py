"""The format in which one voter sends its archive of shared tasks to another.

A copy is a stream of length-prefixed MessagePack arrays `[table, columns, rows]`. The sender verifies each row,
because the receiver builds new indexes, in which damage would no longer be detectable.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Generator
from itertools import islice
from typing import Any

from msgspec import DecodeError, msgpack

from lending.storage import verified_reads

ROWS_AT_ONCE = 16  # a row can have several megabytes

_LOCAL = "position", "pages", "erasures", "totals"  # not copied; triggers maintain the totals
_ROWS = msgpack.Decoder(tuple[str, list[str], list[list[Any]]])


def task_tables(database: sqlite3.Connection) -> dict[str, list[str]]:
    """Return the columns of each table that holds task data."""
    names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'")
    query = "SELECT name FROM pragma_table_info(?)"
    return {
        table: [column for (column,) in database.execute(query, (table,))]
        for (table,) in names.fetchall()
        if table not in _LOCAL
    }


def dump(database: sqlite3.Connection) -> Generator[bytes, None, None]:
    tables = task_tables(database)
    verified_reads.verify_tables(tables)
    for table, columns in tables.items():
        verified = verified_reads.rows(database, table, columns)
        while rows := list(islice(verified, ROWS_AT_ONCE)):
            part = msgpack.encode((table, columns, rows))
            yield len(part).to_bytes(4) + part


def load(database: sqlite3.Connection, buffer: bytearray) -> None:
    """Insert the complete parts at the start of `buffer`, and remove them from it. Raises DecodeError and Mismatch.

    Tables and columns that only a newer version has are skipped.
    """
    known = task_tables(database)
    while len(buffer) >= (end := 4 + int.from_bytes(buffer[:4])):
        table, columns, rows = _ROWS.decode(buffer[4:end])
        del buffer[:end]
        kept = [number for number, column in enumerate(columns) if column in known.get(table, ())]
        if any(len(row) != len(columns) for row in rows):
            raise DecodeError("a row has the wrong number of columns")
        verified_reads.verify_values(table, columns, rows)
        if kept:
            names, marks = ", ".join(f'"{columns[number]}"' for number in kept), ", ".join("?" * len(kept))
            values = ([row[number] for number in kept] for row in rows)
            database.executemany(f'INSERT INTO "{table}" ({names}) VALUES ({marks})', values)
