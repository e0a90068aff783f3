"""Records which task a shared process's event loop is running, in a file that the node can read.

If the process crashes or its loop is blocked, the node then knows which task to separate from the others. The file is
memory-mapped, so recording a step needs no system call. It contains a step counter of 8 bytes, and then the task ID,
padded with NUL bytes.
"""

from __future__ import annotations

import mmap
import struct
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from zenmesh.agent.current import CURRENT_TASK

if TYPE_CHECKING:
    from zenmesh.agent.task import Task

_RECORD = struct.Struct("Q128s")


class Activity:
    """The task whose code the event loop is running."""

    def __init__(self) -> None:
        self.task: Task | None = None
        self.loop: object = None  # the asyncio loop that serves the tasks
        self._memory: mmap.mmap | bytearray = bytearray(_RECORD.size)
        self._steps = 0

    def open(self, path: str) -> None:
        """Start writing to the file that the node has created."""
        with suppress(OSError, ValueError), open(path, "r+b") as file:  # the node also works without it
            self._memory = mmap.mmap(file.fileno(), _RECORD.size)

    def record(self, task: Task | None) -> None:
        self.task = task
        self._steps += 1
        _RECORD.pack_into(self._memory, 0, self._steps, b"" if task is None else task.id.encode())

    # the methods of a trio instrument

    def before_task_step(self, step: Any) -> None:
        self.record(step.context.get(CURRENT_TASK))

    def after_task_step(self, step: Any) -> None:
        self.record(None)


ACTIVITY = Activity()
