"""The user's prompt history for one directory, stored as JSON lines in the state directory."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from prompt_toolkit.history import History

from zenmesh.coding.conversation.prompts import file_of
from zenmesh.files.borrower import origins

KEPT = 1000


class PromptHistory(History):
    """Stores the prompt history in a file. Several chats may write concurrently, and I/O errors are ignored."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self._file = file_of(directory)

    def load_history_strings(self) -> Iterator[str]:
        try:
            lines = self._file.read_bytes().splitlines(keepends=True)
        except OSError:
            return
        if len(lines) > 2 * KEPT:
            origins.write_note(self._file, b"".join(lines[-KEPT:]))
        for line in reversed(lines[-KEPT:]):
            with suppress(ValueError):
                yield str(json.loads(line))

    def store_string(self, string: str) -> None:
        with suppress(OSError):
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            with open(self._file, "a", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                file.write(f"{json.dumps(string)}\n")
