"""A voter's archive of finished shared tasks. Its interface is `lending.protocol.shared.archive_io`.

It is a task archive with three more tables: its position in the shared log, the pages of an incomplete copy, and the
erasures that are due. The file is created by the first update, so a node that never votes on shared tasks has none.

SQLite cannot purge the rows that an open export can still read. Tasks that are removed during an export are therefore
erased by the first update after it.

A copy is a stream of length-prefixed MessagePack arrays `[table, columns, rows]`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Any

from msgspec import DecodeError, msgpack
from msgspec.structs import replace

from lending.protocol.archive_io import ArchiveWritten
from lending.protocol.shared.archive_io import CopiedPage, SharedArchiveUpdated, UpdateSharedArchive
from lending.storage.task_archive import MemoryArchive, SqliteArchive
from wire.errors import StoreError

ROWS_AT_ONCE = 16  # a row can have several megabytes

_SCHEMA = """
CREATE TABLE IF NOT EXISTS position (federation BLOB NOT NULL, entry INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS pages (number INTEGER PRIMARY KEY, data BLOB NOT NULL);
CREATE TABLE IF NOT EXISTS erasures (entry INTEGER NOT NULL);
"""
_LOCAL = "position", "pages", "erasures", "totals"  # not copied; triggers maintain the totals
_ROWS = msgpack.Decoder(tuple[str, list[str], list[list[Any]]])


class Export:
    """Reads a copy of an archive from a connection that sees no later writes."""

    def __init__(
        self, database: sqlite3.Connection, federation: bytes, errors: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._database = database
        self._errors = errors
        self.position = _position(database, federation)
        self._parts = _dump(database)
        self._buffer = bytearray()
        self.is_open = True

    def read(self, size: int) -> bytes:
        with self._errors():
            while len(self._buffer) < size and (part := next(self._parts, None)) is not None:
                self._buffer += part
        data = bytes(self._buffer[:size])
        del self._buffer[:size]
        return data

    def close(self) -> None:
        self._database.close()
        self.is_open = False


class SharedArchive(SqliteArchive):
    """The archive of shared tasks, stored in one SQLite file."""

    _exports: tuple[Export, ...] = ()  # replaced, never modified, because `update` runs in another thread

    @classmethod
    def open(cls, path: Path) -> SharedArchive:
        archive = super().open(path) if path.exists() else cls(path)
        assert isinstance(archive, SharedArchive)
        return archive

    def _connect(self) -> sqlite3.Connection:
        database = super()._connect()
        database.executescript(_SCHEMA)
        return database

    def _exists(self) -> bool:
        return self._path.exists()

    def _snapshot(self) -> sqlite3.Connection:
        database = self._connect()
        database.execute("BEGIN")
        return database

    def position(self, federation: bytes) -> int:
        with self._errors():
            return _position(self._reader, federation) if self._exists() else 0

    def newest_ms(self) -> int:
        query = "SELECT max(ended_ms) FROM tasks UNION ALL SELECT max(at_ms) FROM effects"
        with self._errors():
            return max(int(at or 0) for (at,) in self._reader.execute(query))

    def transfer(self, old: bytes, new: bytes, position: int) -> None:
        """Make the tasks of the federation `old` belong to `new` too, at `position`. Raises StoreError."""
        with self._errors(), self._writer as database:
            kept = _position(database, old)
            _advance(database, UpdateSharedArchive(federation=new, position=position), clear=not kept)
            database.execute("INSERT INTO position VALUES (?, ?)", (old, kept))

    def export(self, federation: bytes) -> Export:
        with self._errors():
            export = Export(self._snapshot(), federation, self._errors)
        self._exports = (*(one for one in self._exports if one.is_open), export)
        return export

    def _is_exporting(self) -> bool:
        return any(one.is_open for one in self._exports)

    def update(self, order: UpdateSharedArchive) -> SharedArchiveUpdated:
        """Apply `order` in one durable transaction. This blocks. A disk error is returned, not raised."""
        written = ArchiveWritten()
        try:
            with self._errors(), self._writer as database:
                position = _position(database, order.federation)
                if order.page is not None:
                    _store_page(database, order.page)
                if order.position > position and (order.page is None or order.page.is_last):
                    _advance(database, order, clear=not position or order.page is not None)
                if order.page is not None and order.page.is_last:
                    database.execute("DELETE FROM pages")
                if order.write is not None and order.write.erase:
                    database.execute("INSERT INTO erasures VALUES (?)", (order.position,))
                if order.write is not None:  # it commits the position with its own changes
                    written = self.write(replace(order.write, erase=False))
            if order.page is None and not written.error:
                self._erase_if_due()
        except StoreError as error:
            written = ArchiveWritten(error=str(error))
        except DecodeError as error:
            written = ArchiveWritten(error=f"the copy from another voter is invalid: {error}")
        return SharedArchiveUpdated(written=written)

    def _erase_if_due(self) -> None:
        with self._errors(), self._writer as database:
            if not self._is_exporting() and database.execute("SELECT 1 FROM erasures").fetchall():
                self._erase()
                database.execute("DELETE FROM erasures")

    def _free_space(self) -> None:
        if not self._is_exporting():  # otherwise it would block until its timeout, and then fail
            super()._free_space()


class MemorySharedArchive(SharedArchive):
    """An in-memory `SharedArchive` for simulations. It can be copied and pickled."""

    def __init__(self, image: bytes = b"") -> None:
        super().__init__(Path("shared archive"))
        self._memory = MemoryArchive(image) if image else None

    def _connect(self) -> sqlite3.Connection:
        self._memory = self._memory or MemoryArchive()
        database = self._memory._connect()
        database.executescript(_SCHEMA)
        return database

    def _exists(self) -> bool:
        return self._memory is not None

    def _snapshot(self) -> sqlite3.Connection:
        database = sqlite3.connect(":memory:")
        self._reader.backup(database)
        return database

    def __reduce__(self) -> tuple[Any, ...]:
        return MemorySharedArchive, (self._reader.serialize() if self._exists() else b"",)


def _position(database: sqlite3.Connection, federation: bytes) -> int:
    rows = database.execute("SELECT entry FROM position WHERE federation = ?", (federation,)).fetchall()
    return int(rows[0][0]) if rows else 0


def _tables(database: sqlite3.Connection) -> dict[str, list[str]]:
    """Return the columns of each table that holds task data."""
    names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table' AND name NOT GLOB 'sqlite_*'")
    query = "SELECT name FROM pragma_table_info(?)"
    return {
        table: [column for (column,) in database.execute(query, (table,))]
        for (table,) in names.fetchall()
        if table not in _LOCAL
    }


def _store_page(database: sqlite3.Connection, page: CopiedPage) -> None:
    database.execute("DELETE FROM pages WHERE number >= ?", (page.number,))
    database.execute("INSERT INTO pages VALUES (?, ?)", (page.number, page.data))


def _advance(database: sqlite3.Connection, order: UpdateSharedArchive, *, clear: bool) -> None:
    for table in ("position", *(_tables(database) if clear else ())):
        database.execute(f'DELETE FROM "{table}"')
    database.execute("INSERT INTO position VALUES (?, ?)", (order.federation, order.position))
    if order.page is not None:
        with closing(database.execute("SELECT data FROM pages ORDER BY number")) as pages:
            _load(database, (data for (data,) in pages))


def _dump(database: sqlite3.Connection) -> Iterator[bytes]:
    for table, columns in _tables(database).items():
        cursor = database.execute(f'SELECT * FROM "{table}"')
        while rows := cursor.fetchmany(ROWS_AT_ONCE):
            part = msgpack.encode((table, columns, rows))
            yield len(part).to_bytes(4) + part


def _load(database: sqlite3.Connection, pages: Iterable[bytes]) -> None:
    """Insert the rows of a copy. Tables and columns that only a newer version has are skipped. Raises DecodeError."""
    known, buffer = _tables(database), bytearray()
    for page in pages:
        buffer += page
        while len(buffer) >= (end := 4 + int.from_bytes(buffer[:4])):
            table, columns, rows = _ROWS.decode(buffer[4:end])
            del buffer[:end]
            kept = [number for number, column in enumerate(columns) if column in known.get(table, ())]
            if any(len(row) != len(columns) for row in rows):
                raise DecodeError("a row has the wrong number of columns")
            if kept:
                names, marks = ", ".join(f'"{columns[number]}"' for number in kept), ", ".join("?" * len(kept))
                values = ([row[number] for number in kept] for row in rows)
                database.executemany(f'INSERT INTO "{table}" ({names}) VALUES ({marks})', values)
    if buffer:
        raise DecodeError("it is truncated")
