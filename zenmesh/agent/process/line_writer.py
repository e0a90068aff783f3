"""Writes a worker's messages to its node, and batches the tokens of busy streams into one system call."""

from __future__ import annotations

import os
import threading
from contextlib import suppress
from time import monotonic, sleep
from typing import BinaryIO

from zenmesh.forking import new_lock, reset_after_fork

BATCH_S = 0.02


class LineWriter:
    """Writes lines in order. Any thread may use it."""

    def __init__(self, output: BinaryIO) -> None:
        self._output = output
        self._lock = new_lock()
        self._held: list[bytes] = []
        self._written_at = 0.0  # when the last batch was written
        self._has_held = threading.Event()
        self._pid = os.getpid()
        self._thread: threading.Thread | None = None
        reset_after_fork(self, LineWriter._leave_parent)

    def write(self, line: bytes) -> None:
        """Write a line immediately, after those that are held."""
        with self._lock:
            self._held.append(line)
            self._flush()

    def write_soon(self, line: bytes) -> None:
        """Write a line immediately after a pause, and otherwise within `BATCH_S`.

        A thread writes the held lines, so they are not delayed if the task then blocks its event loop.
        """
        with self._lock:
            self._held.append(line)
            if len(self._held) > 1:
                return
            if not 0 <= monotonic() - self._written_at < BATCH_S or os.getpid() != self._pid:
                self._written_at = monotonic()
                self._flush()
                return
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="zenmesh streams", daemon=True)
                self._thread.start()
            self._has_held.set()

    def _run(self) -> None:
        with suppress(OSError, ValueError):  # the node has closed the pipe
            while self._has_held.wait():
                self._has_held.clear()
                sleep(min(BATCH_S, max(0, self._written_at + BATCH_S - monotonic())))
                with self._lock:
                    self._written_at = monotonic()
                    self._flush()

    def _leave_parent(self) -> None:
        """Drop the lines that the parent will write, and the buffer, whose own lock may be held."""
        self._held, self._inherited = [], self._output  # if it were collected, it would flush and close the pipe
        with suppress(OSError, ValueError):  # it is closed
            self._output = os.fdopen(self._output.fileno(), "wb", closefd=False)

    def _flush(self) -> None:
        if lines := self._held:
            self._held = []
            self._output.write(b"\n".join([*lines, b""]))
            self._output.flush()
