"""Reads and writes a hive's files safely while the hive's own programs are using them."""

from __future__ import annotations

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import TypeVar

import msgspec

from zenmesh import Busy, UsageError

T = TypeVar("T")
_LOCK_WAIT_S = 2


class UnknownSchema(UsageError):
    """A hive file has an unrecognized format, so the bridge does not write to it."""

    def __init__(self, path: Path, problem: object) -> None:
        super().__init__(f"unknown schema in {path}: {problem}. zenmesh supports claude-flow 2 and ruflo 3")


@contextmanager
def database(path: Path) -> Iterator[sqlite3.Connection]:
    """Open an existing SQLite database for one short transaction.

    The database is always opened read-write, because a read-only connection leaves SQLite's `-wal` file behind when
    it closes. On installations without its native SQLite addon, ruflo cannot work while that file exists.
    """
    try:
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True, timeout=_LOCK_WAIT_S)) as db, db:
            db.text_factory = lambda raw: raw.decode(errors="replace")
            yield db
    except sqlite3.OperationalError as error:
        raise Busy(f"{path}: {error}") from None
    except sqlite3.DatabaseError as error:
        raise UnknownSchema(path, error) from None


def has_table(db: sqlite3.Connection, path: Path, table: str, columns: str) -> bool:
    """Return False if there is no such table. Raises UnknownSchema if it lacks one of `columns`."""
    found = [name for (name,) in db.execute("SELECT name FROM pragma_table_info(?)", (table,))]
    if found and (missing := [name for name in columns.split() if name not in found]):
        raise UnknownSchema(path, f"table {table} is missing the column(s) {', '.join(missing)}")
    return bool(found)


def read_bytes(path: Path) -> bytes | None:
    """Return a file's content, or None if there is no such file."""
    return path.read_bytes() if path.is_file() else None


def parse(path: Path, raw: bytes | None, kind: type[T]) -> T:
    """Decode a JSON file. A missing file counts as `{}`."""
    try:
        return msgspec.json.decode("{}" if raw is None else raw.decode("utf-8-sig"), type=kind)
    except msgspec.ValidationError as error:
        raise UnknownSchema(path, error) from None
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise Busy(f"{path} is being written, or is damaged: {error}") from None


def read_json(path: Path, kind: type[T]) -> T:
    return parse(path, read_bytes(path), kind)


def replace_if_unchanged(path: Path, old: bytes | None, new: bytes) -> None:
    """Replace a file's contents with `new`, but only if they are still equal to `old`.

    claude-flow rewrites the file in place without taking a lock, and those writes must not be lost. This function
    therefore keeps a hard link to the old file while it swaps in the new one. If claude-flow wrote to the old file
    during the swap, the old file is restored.
    """
    path = path.resolve()
    path.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=path.parent, prefix=".zenmesh-") as scratch:
        ours, theirs = Path(scratch, "new"), Path(scratch, "old")
        with ours.open("wb") as file:
            file.write(new)
            file.flush()
            os.fsync(file.fileno())
        if old is None:
            os.link(ours, path)  # fails if it exists by now
            return
        shutil.copymode(path, ours)
        os.link(path, theirs)
        if theirs.read_bytes() == old:
            ours.replace(path)
            if theirs.read_bytes() != old:
                theirs.replace(path)
