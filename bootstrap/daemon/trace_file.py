"""The output file of `zenmesh run --trace`.

The trace is only a diagnostic aid, so a write error such as a full disk does not stop the node. If `logrotate` moves
the file, a new file is created when the next record is written.
"""

from __future__ import annotations

import io
import logging
import os
from pathlib import Path
from typing import Any

_LOGGER = logging.getLogger("zenmesh")


def open_trace(path: Path) -> io.TextIOWrapper:
    """Open a text file that appends to `path`. Raises OSError."""
    return io.TextIOWrapper(_Appended(path), encoding="utf-8", write_through=True)


class _Appended(io.RawIOBase):
    """Appends to the file at `path`, and recreates the file if it has been moved."""

    _handle = -1  # Python calls `close` even if opening the file failed

    def __init__(self, path: Path) -> None:
        self.name = str(path)
        self._path = path
        self._handle = self._opened()
        self._lost = False

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        """Append `data`. If the write fails, drop the data and warn once, instead of raising."""
        try:
            if not self._path.exists():
                replaced, self._handle = self._handle, self._opened()
                os.close(replaced)
            os.write(self._handle, data)
            self._lost = False
        except OSError as error:
            if not self._lost:
                _LOGGER.warning(
                    "%s: %s; dropping trace records until the file is writable again", self._path, error.strerror
                )
            self._lost = True
        return len(memoryview(data))

    def close(self) -> None:
        if not self.closed and self._handle >= 0:
            os.close(self._handle)
        super().close()

    def _opened(self) -> int:
        return os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
