"""A voter's archive of finished shared tasks. Its interface is `lending.protocol.shared.archive_io`.

It is a task archive with two more tables: its position in the shared log, and the erasures that are due. The file is
created by the first update, so a node that never votes on shared tasks has none. All reads are verified
(`verified_reads`), and the first one that fails sets `damage`.

A copy from another voter is built in `shared.db.copy`, so it does not depend on the old file at all. Once it is
complete and durable, it is renamed to `shared.db.new`. From then on, even a restart finishes the replacement.

SQLite cannot purge the rows that an export or another program can still read. Removed tasks are therefore erased by
the first update after all such readers have finished.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from msgspec import DecodeError
from msgspec.structs import replace

from lending.protocol.effects.archive_io import STEP_PREFIX, ArchiveWritten, Search, Totals, WriteArchive
from lending.protocol.shared.archive_io import (
    CopiedPage,
    SharedArchiveChecked,
    SharedArchiveUpdated,
    UpdateSharedArchive,
)
from lending.storage import verified_reads
from lending.storage.archive_dump import dump, load, task_tables
from lending.storage.task_archive import IS_SESSION, VERSION, MemoryArchive, SqliteArchive
from lending.storage.verified_reads import TWINS, Found, Mismatch
from mesh.storage.files import POSIX, disk_errors
from wire.errors import CorruptLog, StoreError

_SCHEMA = f"""
PRAGMA cell_size_check = ON;
BEGIN;
CREATE TABLE IF NOT EXISTS position (federation BLOB NOT NULL, entry INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS erasures (entry INTEGER NOT NULL);
DROP TABLE IF EXISTS pages;
-- Sessions outlive steps. Without this index, every write would scan the sessions that are older than any step.
CREATE INDEX IF NOT EXISTS steps_by_age ON effects (at_ms) WHERE NOT {IS_SESSION};
{TWINS}
COMMIT;
"""
_WRONG_TYPE = TypeError, ValueError, AttributeError  # a flipped bit can change the type of a column's value
_COMPANIONS = "-wal", "-shm", "-journal"
_CHECKPOINT_WAIT_MS, _LOCK_WAIT_MS = 100, 5000

# A damaged file can cause almost any error, such as "no such column". These are the ones that have other causes.
_NOT_DAMAGE = (
    *(sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_INTERRUPT),
    *(sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PERM, sqlite3.SQLITE_NOMEM),
)


class Export:
    """Reads a copy of an archive from a connection that sees no later writes."""

    def __init__(
        self, database: sqlite3.Connection, position: int, errors: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._database = database
        self._errors = errors
        self.position = position
        self._parts = dump(database)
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
        with suppress(sqlite3.Error):  # an unfinished query would keep its snapshot after the connection is closed
            self._parts.close()
        self._database.close()
        self.is_open = False


class SharedArchive(SqliteArchive):
    """The archive of shared tasks, stored in one SQLite file."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        self.failed_reads = 0
        self._exports: tuple[Export, ...] = ()  # replaced, never modified, because `update` runs in another thread
        self._replacing = threading.RLock()  # keeps readers out while the file is replaced
        self._inode: int | None = None  # of the file that the connections have open
        self._reached = b"", 0  # the last federation and position that the file is known to have had
        self._generation = 0  # counts replacements and closes, which make a running check obsolete
        self._copy: SharedArchive | None = None
        self._unloaded = bytearray()  # the end of the copy's last page
        self._next_page = 0

    @classmethod
    def open(cls, path: Path) -> SharedArchive:
        archive = cls(path)
        archive.recover()
        return archive

    def recover(self) -> None:
        """Prepare the file after a start. One that cannot be opened is set aside, and the archive starts empty."""
        self.damage, self._reached = "", (b"", 0)
        self._discard_copy()
        self._finish_replacement()
        try:
            if self._exists():
                self.position(b"")
        except CorruptLog:
            self._set_aside()
            self.damage += f"; the file was renamed to {self._path.name}.damaged"

    def set_aside(self) -> None:
        """Rename the file, and continue with an empty archive."""
        self._set_aside()
        self.damage, self._reached = "", (b"", 0)

    def close(self) -> None:
        self._generation, self._inode = self._generation + 1, None
        if self._copy is not None:
            self._copy.close()
        super().close()

    # files

    def _connect(self) -> sqlite3.Connection:
        self._require_same_file()
        database = super()._connect()
        try:
            database.executescript(_SCHEMA)
        except BaseException:
            database.close()
            raise
        with disk_errors(self._path):
            self._inode = self._inode or self._path.stat().st_ino
        return database

    def _check_version(self, database: sqlite3.Connection) -> int:
        version, twin = (
            database.execute(f"PRAGMA {one}").fetchone()[0] for one in ("user_version", "application_id")
        )
        if version > VERSION and version != twin:
            raise Mismatch("the two copies of its format version differ")
        return super()._check_version(database)

    def _exists(self) -> bool:
        return self._inode is not None or self._path.exists()

    def _require_same_file(self) -> None:
        """Detect a deleted or replaced file. SQLite would keep using the old one, and lose it at the next restart."""
        with disk_errors(self._path):
            if self._inode is not None and not (self._path.exists() and self._path.stat().st_ino == self._inode):
                raise Mismatch("it was deleted or replaced")

    def _require_position(self, database: sqlite3.Connection) -> None:
        """Detect a file that was emptied, or overwritten with an older version, while the node was running."""
        federation, reached = self._reached
        if verified_reads.position(database, federation) < reached:
            raise Mismatch("it has lost recent changes")

    def _snapshot(self) -> sqlite3.Connection:
        database = sqlite3.connect(f"{self._path.absolute().as_uri()}?mode=rw", uri=True, check_same_thread=False)
        database.execute("BEGIN")
        return database

    def _beside(self, ending: str) -> Path:
        return self._path.with_name(self._path.name + ending)

    def _delete(self, *endings: str) -> None:
        with disk_errors(self._path):
            for ending in endings:
                self._beside(ending).unlink(missing_ok=True)

    def _set_aside(self) -> None:
        self.close()
        with disk_errors(self._path):
            for ending in ("", *_COMPANIONS):  # the database goes first: without its log, it could look intact
                if self._beside(ending).exists():
                    self._beside(ending).replace(self._beside(f"{ending}.damaged"))

    def _delete_set_aside(self) -> None:
        self._delete(*(f"{ending}.damaged" for ending in ("", *_COMPANIONS)))

    def _new_copy(self) -> SharedArchive:
        return SharedArchive(self._beside(".copy"))

    def _discard_copy(self) -> None:
        if self._copy is not None:
            self._copy.close()
        self._copy, self._unloaded, self._next_page = None, bytearray(), 0
        self._delete(*(f".copy{ending}" for ending in ("", *_COMPANIONS)))

    def _replace_with(self, copy: SharedArchive) -> None:
        if not copy._truncate_log():
            raise StoreError(copy._path, "another program is reading it")
        copy.close()
        with disk_errors(self._path):
            copy._path.replace(self._beside(".new"))
            POSIX.sync_directory(self._path.parent)
        self._finish_replacement()

    def _finish_replacement(self) -> None:
        with disk_errors(self._path):
            if not self._beside(".new").exists():
                return
            with self._replacing:
                self._delete("", *_COMPANIONS)  # before closing, which would otherwise write to the old file
                self.close()
                self._inode = self._beside(".new").stat().st_ino
                POSIX.sync_directory(self._path.parent)  # the old write-ahead log must never meet the new file
                self._beside(".new").replace(self._path)
                self.damage = ""
            POSIX.sync_directory(self._path.parent)
        self._delete_set_aside()

    # errors

    @contextmanager
    def _errors(self, generation: int | None = None) -> Iterator[None]:
        """Convert errors to StoreError, and note damage unless it is in the file of an earlier `generation`."""
        try:
            yield
        except UnicodeEncodeError as error:  # the fault is in the request, not in the file
            raise StoreError(self._path, "a key or filter contains invalid Unicode") from error
        except (sqlite3.Error, Mismatch, *_WRONG_TYPE) as error:
            if isinstance(error, sqlite3.Error) and not self._is_damage(error):
                raise StoreError(self._path, str(error)) from error
            # SQLite's other messages can quote the contents of a task.
            is_plain = isinstance(error, Mismatch) or getattr(error, "sqlite_errorcode", 0) > sqlite3.SQLITE_ERROR
            why = str(error) if is_plain else "it contains invalid data"
            if generation in (None, self._generation):
                self.damage = self.damage or why
            raise CorruptLog(self._path, f"this copy of the shared tasks is damaged: {why}") from error

    def _is_damage(self, error: sqlite3.Error) -> bool:
        code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR)
        if code == sqlite3.SQLITE_READONLY:  # a field of the file's header can make it read-only
            return all(os.access(one, os.W_OK) for one in self._path.parent.glob(f"{self._path.name}*"))
        is_unreadable = code in (sqlite3.SQLITE_IOERR_READ, sqlite3.SQLITE_IOERR_SHORT_READ)
        is_misuse = isinstance(error, sqlite3.ProgrammingError) or code & 0xFF == sqlite3.SQLITE_READONLY
        return is_unreadable or not (is_misuse or code & 0xFF in _NOT_DAMAGE)

    # reading

    @contextmanager
    def _reading(self) -> Iterator[sqlite3.Connection]:
        """Provide one snapshot for all the queries of a read."""
        try:
            with self._replacing, self._errors():
                self._reader.execute("BEGIN")
                try:
                    self._require_position(self._reader)
                    yield self._reader
                finally:
                    self._reader.rollback()
        except CorruptLog:
            self.failed_reads += 1
            raise

    def heads(self, search: Search, limit: int) -> list[bytes]:
        with self._reading() as database:
            found = verified_reads.find_tasks(database, search, limit)
            return [verified_reads.value(database, "tasks", row) for row in found]

    def body(self, id_: str) -> bytes | None:
        with self._reading() as database:
            found = verified_reads.find_tasks(database, Search(prefix=id_), 1)
            if not found:
                return None
            verified_reads.value(database, "tasks", found[0])
            return verified_reads.value(database, "bodies", Found(found[0].row))

    def effect(self, task_key: str, key: str) -> bytes | None:
        with self._reading() as database:
            found = verified_reads.find_effects(database, task_key, key)
            return verified_reads.value(database, "effects", found[key]) if found else None

    def effects(self, task_key: str) -> list[bytes]:
        with self._reading() as database:
            found = verified_reads.find_effects(database, task_key)
            once = (row for key, row in found.items() if not key.startswith(STEP_PREFIX))
            return [verified_reads.value(database, "effects", row) for row in once]

    def effect_sizes(self, task_key: str) -> dict[str, int]:
        with self._reading() as database:
            query = "SELECT length(record) FROM effects WHERE rowid = ? AND typeof(record) = 'blob'"
            found = verified_reads.find_effects(database, task_key)
            sizes = {key: size for key, one in found.items() for (size,) in database.execute(query, (one.row,))}
            if len(sizes) != len(found):
                raise Mismatch("a row of its table effects is missing")
            return sizes

    def session_keys(self, prefix: str, after: str, limit: int) -> list[str]:
        with self._reading() as database:
            return verified_reads.find_sessions(database, prefix, after, limit)

    def roots(self, since_ms: int, last_since_ms: int | None = None) -> list[bytes]:
        with self._reading():
            return super().roots(since_ms, last_since_ms)

    def totals(self) -> Totals:
        with self._reading() as database:
            return replace(super().totals(), last_number=verified_reads.last_number(database))

    def position(self, federation: bytes) -> int:
        if not self._exists():
            return 0
        with self._reading() as database:
            position = verified_reads.position(database, federation)
        self._reached = federation, position
        return position

    def newest_ms(self) -> int:
        query = "SELECT max(ended_ms) FROM tasks UNION ALL SELECT max(at_ms) FROM effects"
        with self._reading() as database:
            return max(int(at or 0) for (at,) in database.execute(query))

    def transfer(self, old: bytes, new: bytes, position: int) -> None:
        """Make the tasks of the federation `old` belong to `new` too, at `position`. Raises StoreError."""
        with self._errors(), self._writer as database:
            kept = verified_reads.position(database, old)
            _advance(database, new, position, clear=not kept)
            database.execute("INSERT INTO position VALUES (?, ?)", (old, kept))

    def export(self, federation: bytes) -> Export:
        with self._replacing, self._errors():
            self._require_same_file()
            database, generation = self._snapshot(), self._generation
            try:
                position = verified_reads.position(database, federation)
            except BaseException:
                database.close()
                raise
        export = Export(database, position, lambda: self._errors(generation))
        self._exports = (*(one for one in self._exports if one.is_open), export)
        return export

    def check(self) -> SharedArchiveChecked:
        """Verify the whole file, and set or clear `damage`. This blocks, but may run beside reads and updates."""
        generation, known = self._generation, self.damage
        with suppress(StoreError), self._errors(generation):
            with self._replacing:
                self._require_same_file()
                database = self._snapshot()
            with closing(database):
                database.set_progress_handler(lambda: generation != self._generation, 100_000)
                self._check_version(database)
                self._require_position(database)
                verified_reads.verify_tables(task_tables(database))
                verified_reads.verify_file(database)
            if known and generation == self._generation:  # the damaged task has been removed
                self.damage = ""
        return SharedArchiveChecked()

    # writing

    def update(self, order: UpdateSharedArchive) -> SharedArchiveUpdated:
        """Apply `order` in one durable transaction. This blocks. A disk error is returned, not raised."""
        try:
            self._finish_replacement()  # a disk error may have interrupted it
            if order.page is not None:
                self._store_page(order, order.page)
                return SharedArchiveUpdated(written=ArchiveWritten())
            written = self._apply(order)
            if not written.error and order.position > self._reached[1]:
                self._reached = order.federation, order.position
        except StoreError as error:
            return SharedArchiveUpdated(written=ArchiveWritten(error=str(error)))
        return SharedArchiveUpdated(written=written, is_erasure_due=not written.error and not self._erase_if_due())

    def _apply(self, order: UpdateSharedArchive) -> ArchiveWritten:
        if order.federation != self._reached[0]:
            self._reached = order.federation, 0
        with self._errors(), self._writer as database:
            self._require_same_file()
            self._require_position(database)
            position = verified_reads.position(database, order.federation)
            if order.position > position:
                _advance(database, order.federation, order.position, clear=not position)
            if order.write is None:
                return ArchiveWritten()
            _verify_targets(database, order.write)
            if order.write.erase:
                database.execute("INSERT INTO erasures VALUES (?)", (order.position,))
            return self.write(replace(order.write, erase=False))  # it commits the position with its own changes

    def _store_page(self, order: UpdateSharedArchive, page: CopiedPage) -> None:
        if not page.number:
            self._discard_copy()
        if page.number != self._next_page:
            raise StoreError(self._path, "the copy from another voter is invalid: a page is missing")
        if not (page.data or page.is_last):
            return
        copy = self._copy = self._copy or self._new_copy()
        self._unloaded += page.data
        self._next_page = -1  # until this page is stored
        try:
            with copy._errors(), copy._writer as database:
                load(database, self._unloaded)
                if page.is_last and self._unloaded:
                    raise Mismatch("it is truncated")
                if page.is_last:
                    verified_reads.verify_bodies(database)
                    database.execute("INSERT INTO position VALUES (?, ?)", (order.federation, order.position))
        except (CorruptLog, DecodeError) as error:
            raise StoreError(self._path, f"the copy from another voter is invalid: {copy.damage or error}") from error
        self._next_page = page.number + 1
        if page.is_last:
            self._replace_with(copy)
            self._reached = order.federation, order.position
            self._discard_copy()

    def _erase_if_due(self) -> bool:
        """Erase the removed tasks from the files. Return False if that has to wait."""
        with suppress(StoreError), self._errors(), self._writer as database:
            if database.execute("SELECT 1 FROM erasures").fetchall():
                if any(one.is_open for one in self._exports) or not self._truncate_log():
                    return False
                self._delete_set_aside()
                self._erase()
                database.execute("DELETE FROM erasures")
            return True
        return False

    def _truncate_log(self) -> bool:
        """Like the base class, but do not keep the following updates waiting for a reader."""
        database = self._writer
        with self._errors():
            _, frames, copied = database.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()
            database.execute(f"PRAGMA busy_timeout = {_CHECKPOINT_WAIT_MS}")
            try:
                return frames == copied and super()._truncate_log()
            finally:
                database.execute(f"PRAGMA busy_timeout = {_LOCK_WAIT_MS}")


class MemorySharedArchive(SharedArchive):
    """An in-memory `SharedArchive` for simulations. It can be copied and pickled."""

    def __init__(self, image: bytes = b"") -> None:
        super().__init__(Path("shared archive"))
        self._memory: MemoryArchive | None = None
        self._image = b""
        self.overwrite(image)

    def image(self) -> bytes:
        """Return the contents of the file."""
        with suppress(sqlite3.Error, MemoryError):  # SQLite does not return a file whose schema is damaged
            return b"" if self._memory is None else self._memory._connect().serialize()
        return self._image

    def entry(self) -> int:
        """Return the position, whichever federation it belongs to."""
        with self._reading() as database:
            return int(database.execute("SELECT coalesce(max(entry), 0) FROM position").fetchone()[0])

    def identities(self) -> set[tuple[str, str]]:
        """Return what identifies each task, step and once-only record."""
        with self._reading() as database:
            return set(database.execute("SELECT key, id FROM tasks UNION SELECT task_key, key FROM effects"))

    def overwrite(self, image: bytes) -> None:
        """Replace the contents of the file without the archive's knowledge, as a faulty disk does."""
        self._memory, self._image = MemoryArchive(image) if image else None, image
        for name in ("_reader", "_writer"):
            vars(self).pop(name, None)

    def close(self) -> None:
        self._generation += 1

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

    def _delete(self, *endings: str) -> None:
        pass

    def _set_aside(self) -> None:
        self.overwrite(b"")

    def _new_copy(self) -> SharedArchive:
        return MemorySharedArchive()

    def _replace_with(self, copy: SharedArchive) -> None:
        assert isinstance(copy, MemorySharedArchive)
        self.overwrite(copy.image())
        self.close()
        self.damage = ""

    def _finish_replacement(self) -> None:
        pass

    def __reduce__(self) -> tuple[Any, ...]:
        return MemorySharedArchive, (self.image(),)


def _advance(database: sqlite3.Connection, federation: bytes, position: int, *, clear: bool) -> None:
    for table in ("position", *(task_tables(database) if clear else ())):
        database.execute(f'DELETE FROM "{table}"')
    database.execute("INSERT INTO position VALUES (?, ?)", (federation, position))


def _verify_targets(database: sqlite3.Connection, write: WriteArchive) -> None:
    """Verify the lookups that a write will make. A damaged index could direct it to the rows of another task."""
    verified_reads.verify_roots(database)
    if write.tasks:
        verified_reads.verify_last_row(database)
    for search in (*(Search(prefix=task.id) for task in write.tasks), *write.remove):
        verified_reads.find_tasks(database, search)
    for effect in write.effects:
        verified_reads.find_effects(database, effect.task_key, effect.key)
