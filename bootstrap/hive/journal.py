"""What became of each request, on disk in the node's home. Its lock allows one bridge for each node."""

from __future__ import annotations

import json
import sqlite3
from pathlib import Path
from typing import Any

from zenmesh import Busy, StorageError

Answer = dict[str, Any]


class Journal:
    """A durable map from the ids of requests to their answers."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.touch(0o600)
        self._db = sqlite3.connect(path, isolation_level=None, timeout=0)
        try:
            self._execute("PRAGMA locking_mode = EXCLUSIVE")
            self._execute("BEGIN EXCLUSIVE")
            self._execute("CREATE TABLE IF NOT EXISTS answers (id TEXT PRIMARY KEY, answer TEXT NOT NULL)")
            self._execute("COMMIT")
        except BaseException:
            self.close()
            raise

    def get(self, id_: str) -> Answer | None:
        """Return None for a new request."""
        rows = self._execute("SELECT answer FROM answers WHERE id = ?", id_)
        return json.loads(rows[0][0]) if rows else None

    def put(self, id_: str, answer: Answer) -> None:
        """Return once the answer is on disk."""
        self._execute("INSERT OR REPLACE INTO answers VALUES (?, ?)", id_, json.dumps(answer))

    def close(self) -> None:
        """Let another bridge start."""
        self._db.close()

    def _execute(self, statement: str, *values: str) -> list[Any]:
        try:
            return self._db.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
                raise Busy("a hive is attached to this node already: each hive needs a node of its own") from None
            raise StorageError(f"{self._path}: {error}") from None
