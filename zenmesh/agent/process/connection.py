"""The worker's connection to its node: JSON lines on standard input and output."""

from __future__ import annotations

import inspect
import io
import json
import os
import select
import sys
from collections import deque
from contextlib import suppress
from functools import cache
from typing import Any, BinaryIO

from zenmesh.agent.common.waiting import Changes
from zenmesh.agent.conversion.round_trip import encode_model
from zenmesh.agent.process.line_writer import LineWriter
from zenmesh.agent.task import Task

_LAST_WRITE_S = 1.0  # how long a process that is exiting waits for its task's history to be stored

_encode = json.JSONEncoder(allow_nan=False, ensure_ascii=False, default=encode_model).encode


def encode_message(op: str, members: dict[str, object]) -> bytes:
    """Encode a message for the node as JSON.

    Invalid Unicode characters are replaced, except in a "result" message, where they raise an error.
    `value_json` is the JSON of `value`, if the caller already has it.
    """
    if isinstance(value := members.get("value_json"), bytes):
        others = {name: member for name, member in members.items() if name not in ("value", "value_json")}
        return b'%b, "value": %b}' % (encode_message(op, others)[:-1], value)
    return _encode({"op": op, **members}).encode(errors="strict" if op == "result" else "replace")


class _CooperativeInput(io.FileIO):
    """Waits for data in `select`. If gevent has turned threads into greenlets, a blocking read stops them all."""

    def readinto(self, buffer: Any) -> int | None:
        is_patched = not inspect.isbuiltin(select.select)
        if not is_patched and (size := super().readinto(buffer)) is not None:  # None: the pipe is non-blocking
            return size
        with suppress(ValueError):  # the descriptor is too high for `select`
            select.select([self.fileno()], [], [])
        return super().readinto(buffer)


@cache
def claim_standard_streams() -> tuple[BinaryIO, BinaryIO]:
    """Reserve standard input and output for the connection to the node, and return them.

    Other code and subprocesses then read from /dev/null and print to standard error, and cannot corrupt the protocol.
    """
    if os.isatty(0):
        sys.exit('this program is a zenmesh agent: add it to a pool with mode = "lines", and the node will start it')
    sys.stdout.flush()
    streams = io.BufferedReader(_CooperativeInput(os.dup(0))), os.fdopen(os.dup(1), "wb")
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    os.dup2(2, 1)
    return streams


def _has_child_process() -> bool:
    """Return True if this process has a child that it has not waited for. The child's status is not consumed."""
    if not hasattr(os, "waitid"):  # macOS, before Python 3.13
        return False
    try:
        os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
    except ChildProcessError:
        return False
    return True


def deliver(task: Task, message: dict[str, Any]) -> None:
    """Handle a message from the node about `task`. Unknown operations are ignored."""
    op = message["op"]
    if op == "effect":
        task._context.once.on_answer(message)
    elif op == "step":
        task._context.requests.on_answer(message)
    elif op == "cancel":
        task._attempt.is_out_of_quota |= message.get("quota") is True
        task._attempt.dismiss(is_cancelled=True, is_failure=message.get("failed") is True)


class Connection:
    """The connection to the node, over standard input and output."""

    def __init__(self) -> None:
        self._input, output = claim_standard_streams()
        self.writer = LineWriter(output)
        self._directory = ""
        with suppress(OSError):  # it has been deleted
            self._directory = os.getcwd()
        self.changes = Changes()
        self.tasks: deque[Task | None] = deque()  # None: there will be no more
        self.draining = False
        self._task: Task | None = None  # the latest task
        self._is_closed = False  # the node sends nothing more

    def send(self, op: str, **members: object) -> None:
        self.write_line(encode_message(op, members))

    def write_line(self, line: bytes) -> None:
        self.writer.write(line)

    def take_task(self) -> Task | None:
        """Remove the next task from the queue, and undo any `os.chdir` of the previous task.

        If there are no more tasks, first finish writing the last task's history, whose pages are sent one at a time.
        """
        if (task := self.tasks.popleft()) is not None:
            with suppress(OSError):
                os.chdir(self._directory)
        elif self._task is not None:
            store = self._task._context.replay.store
            self.changes.wait(lambda: self._is_closed or store.flush(), _LAST_WRITE_S)
        return task

    def confirm_cancellation(self, task: Task) -> None:
        """Report that a cancelled task has stopped, or make the agent exit if a subprocess may still be running.

        When the agent exits, the node kills its descendants, ends the task, and starts a new process.
        """
        if not _has_child_process():
            self.send("error", task=task.id, message="cancelled")
            return
        self.send("output", task=task.id, kind="text", text="[zenmesh] restarting the agent to stop its subprocesses")
        with self.changes:
            self.tasks.append(None)

    def listen(self) -> None:
        """Read and handle the node's messages, until the node closes standard input."""
        resumed = False
        try:
            for message in map(json.loads, self._input):
                op = message["op"]
                if op == "start":
                    resumed = message["resume"]
                elif op == "task":
                    self._task, resumed = Task(self, message, resumed=resumed or message.get("resume", False)), False
                    with self.changes:
                        self.tasks.append(self._task)
                elif op == "drain":
                    self._drain()
                elif (task := self._task) is not None and message.get("task", task.id) == task.id:
                    deliver(task, message)
        finally:
            self._drain()
            with self.changes:
                self._is_closed = True

    def _drain(self) -> None:
        if not self.draining:
            self.draining = True
            if self._task is not None:
                self._task._attempt.dismiss()
            with self.changes:
                self.tasks.append(None)
