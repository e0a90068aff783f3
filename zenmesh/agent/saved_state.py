"""Stores the number of received messages with each value of `Task.save`, so that a resumed attempt repeats none.

An attempt that resumes from saved state skips the calls of `receive` before the save, so it cannot count them itself.
Two files cannot be replaced atomically. The counts are therefore written first, for both the old and the new value,
each with that value's hash.
"""

from __future__ import annotations

import json
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from zenmesh.agent.conversion.round_trip import check_state
from zenmesh.agent.steps.messages import Counts
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.forking import new_lock

SAVED_FILE = "zenmesh-saved.json"  # in the task's state directory
_COUNTS_FILE = "zenmesh-received.json"


def dump_saved(value: object) -> str:
    """Return the JSON text of a value for `Task.save`, which unlike a message may contain an infinity."""
    text = json.dumps(value)
    if (loaded := json.loads(text)) != value:
        check_state(value, loaded)
    return text


def is_own_file(name: str) -> bool:
    """Return True for a file of `Task.save`, even if that was interrupted while writing it."""
    return name.startswith((SAVED_FILE, _COUNTS_FILE))


class SavedState:
    """The files of `Task.save`. `owner` identifies the task, because a conversation's next turn inherits them."""

    def __init__(self, directories: Mapping[str, Path], owner: str) -> None:
        self._directories = directories
        self._owner = owner
        self._lock = new_lock()

    @property
    def _directory(self) -> Path:
        return self._directories["state"]

    def read(self) -> Any:
        """Return the saved value, or None."""
        try:
            return json.loads((self._directory / SAVED_FILE).read_bytes())
        except FileNotFoundError:
            return None

    def read_counts(self) -> Counts:
        """Return the counts that belong to the saved value."""
        return next(iter(self._read_current().values()), {})

    def write(self, text: str, counts: Counts) -> None:
        with self._lock:
            if counts:
                self._replace(_COUNTS_FILE, json.dumps({**self._read_current(), self._hash(text): counts}))
            self._replace(SAVED_FILE, text)

    def _read_current(self) -> dict[str, Counts]:
        try:
            by_hash = json.loads((self._directory / _COUNTS_FILE).read_bytes())
            current = self._hash((self._directory / SAVED_FILE).read_text())
        except FileNotFoundError:
            return {}
        return {current: by_hash[current]} if current in by_hash else {}

    def _hash(self, text: str) -> str:
        return hash_arguments((self._owner, text))

    def _replace(self, name: str, text: str) -> None:
        partial = self._directory / f"{name}.{threading.get_ident()}"
        partial.write_text(text)
        partial.replace(self._directory / name)
