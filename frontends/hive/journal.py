"""Records the outcome of each hive request in the node's home.

The journal is locked while it is open, which ensures that only one bridge runs per node.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from zenmesh import Busy, StorageError

Answer = dict[str, Any]

KEEP_S = 90 * 24 * 3600  # how long a deleted request is kept: the hive may still cancel or continue its task


class Journal:
    """A durable map from the ID of each hive request to the response that the bridge gave."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.touch(0o600)
        self._db = sqlite3.connect(path, isolation_level=None, timeout=0)
        try:
            self._execute("PRAGMA locking_mode = EXCLUSIVE")
            self._execute("BEGIN EXCLUSIVE")
            self._execute("CREATE TABLE IF NOT EXISTS answers (id TEXT PRIMARY KEY, answer TEXT NOT NULL)")
            self._execute("CREATE TABLE IF NOT EXISTS deleted (id TEXT PRIMARY KEY, since REAL NOT NULL)")
            self._execute("COMMIT")
        except BaseException:
            self.close()
            raise

    def get(self, id_: str) -> Answer | None:
        """Return the stored response to a request, or None if the request is new."""
        rows = self._execute("SELECT answer FROM answers WHERE id = ?", id_)
        return json.loads(rows[0][0]) if rows else None

    def put(self, id_: str, answer: Answer) -> None:
        """Store the response to a request. The response is on disk when this method returns."""
        self._execute("INSERT OR REPLACE INTO answers VALUES (?, ?)", id_, json.dumps(answer))

    def prune(self, stored: Iterable[str], now: float) -> None:
        """Delete each response whose request has been gone from the hive's memory for over `KEEP_S` seconds.

        `stored` lists the requests that are still in the hive's memory. Their responses must be kept, because the
        bridge would treat a request without a response as new and execute it again.
        """
        self._execute("INSERT OR IGNORE INTO deleted SELECT id, ? FROM answers", now)
        self._execute("DELETE FROM deleted WHERE id IN (SELECT value FROM json_each(?))", json.dumps(list(stored)))
        self._execute("DELETE FROM answers WHERE id IN (SELECT id FROM deleted WHERE since < ?)", now - KEEP_S)
        self._execute("DELETE FROM deleted WHERE since < ?", now - KEEP_S)

    def close(self) -> None:
        """Close the journal and release its lock, so that another bridge can start."""
        self._db.close()

    def _execute(self, statement: str, *values: str | float) -> list[Any]:
        try:
            return self._db.execute(statement, values).fetchall()
        except sqlite3.Error as error:
            if error.sqlite_errorcode == sqlite3.SQLITE_BUSY:
                raise Busy("a hive is already attached to this node: each hive requires its own node") from None
            raise StorageError(f"{self._path}: {error}") from None
