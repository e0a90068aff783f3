"""The connection of a shared process, which runs many tasks concurrently. Every message names its task."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from functools import partial

from zenmesh.agent.attempt.directories import Directories
from zenmesh.agent.common.waiting import Changes
from zenmesh.agent.process.activity import ACTIVITY
from zenmesh.agent.process.connection import Connection, deliver, encode_message
from zenmesh.agent.task import Task
from zenmesh.forking import new_lock

_MAX_LINE = 64 * 1024  # bytes of output in one message
_BATCH_FROM = 8  # running tasks; with fewer, each token is written immediately
_LAST_OPERATIONS = ("result", "error", "suspend")

ExitCodes = dict[int, Callable[[], int | None]]  # by process ID; each returns None while its process is running


class SharedConnection(Connection):
    """Routes the node's messages to the tasks that they name."""

    def __init__(self) -> None:
        super().__init__()
        self.pid = os.getpid()
        self.running: dict[str, Task] = {}  # by ID

    def take_task(self) -> Task | None:
        """Remove the next task from the queue."""
        return self.tasks.popleft()

    def listen(self) -> None:
        """Read and handle the node's messages, until the node sends `drain` or closes standard input."""
        try:
            for message in map(json.loads, self._input):
                op = message["op"]
                if op == "start":
                    ACTIVITY.open(message["activity"])
                elif op == "task":
                    channel = TaskChannel(self, message["id"])
                    self.running[message["id"]] = new = Task(channel, message, resumed=message["resume"])
                    new._create_directories = partial(channel.create_directories, new._directories)
                    with self.changes:
                        self.tasks.append(new)
                elif op == "drain":
                    break
                elif (task := self.running.get(message.get("task"))) is not None:
                    deliver(task, message)
        finally:
            self.draining = True
            for task in list(self.running.values()):
                task._attempt.dismiss()
            with self.changes:
                self.tasks.append(None)


class TaskChannel:
    """One task's view of a `SharedConnection`. It has the part of `Connection` that a task uses.

    The task's last message closes the channel. A thread that outlives the task therefore cannot affect a later
    attempt, which has the same task ID.
    """

    def __init__(self, connection: SharedConnection, task_id: str) -> None:
        self.connection = connection
        self.changes = Changes()  # with one lock for the process, each change would wake every task
        self.is_closed = False
        self.subprocesses = ExitCodes()
        self.has_subprocesses = False  # also if the task was cancelled while one was starting
        self.open_pipes = 0  # the pipes from which the output of subprocesses is still being read
        self._id = task_id
        self._lock = new_lock()
        self._partial_line = b""

    @property
    def draining(self) -> bool:
        return self.connection.draining

    def send(self, op: str, **members: object) -> None:
        line = encode_message(op, {"task": self._id, **members})
        with self._lock:
            if self.is_closed:
                return
            if op in _LAST_OPERATIONS:
                self.flush_output()
                self.is_closed = True
                self.connection.running.pop(self._id, None)
            if op == "write" and len(self.connection.running) >= _BATCH_FROM:
                self.connection.writer.write_soon(line)
            else:
                self.connection.write_line(line)

    def create_directories(self, directories: Directories) -> None:
        """Create the task's directories, unless the task has ended: the node would no longer remove them."""
        with self._lock:
            if not self.is_closed:
                directories.create()

    def confirm_cancellation(self, task: Task) -> None:
        """Report that a cancelled task has stopped."""
        self.send("error", message="cancelled")

    def write_output(self, data: bytes) -> bool:
        """Send the complete lines of what the task has printed. Return False if the task has ended."""
        with self._lock:
            if self.is_closed:
                return False
            lines, newline, self._partial_line = (self._partial_line + data).rpartition(b"\n")
            if newline:
                self._send_output(lines + newline)
            if len(self._partial_line) > _MAX_LINE:
                self.flush_output()
            return True

    def flush_output(self) -> None:
        """Send the task's unfinished line, if there is one."""
        with self._lock:
            rest, self._partial_line = self._partial_line, b""
            self._send_output(rest)

    def _send_output(self, data: bytes) -> None:
        while data:
            end = data.rfind(b"\n", 0, _MAX_LINE) + 1 or _MAX_LINE
            self.send("output", kind="stderr", text=data[:end].decode(errors="replace"))
            data = data[end:]


def channel_of(task: Task | None) -> TaskChannel | None:
    """Return the channel of a task in a shared process. In a forked child, which must not use it, return None."""
    channel: object = task and task._attempt.pid == os.getpid() and task._attempt.node
    return channel if isinstance(channel, TaskChannel) else None
