"""Ties the subprocesses of a shared process to the tasks that started them.

A subprocess gets its task's environment variables, its output goes to that task's borrower, and it is killed if the
task is cancelled or moves.
"""

from __future__ import annotations

import inspect
import os
import signal
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import wraps
from pathlib import Path
from types import ModuleType
from typing import Any

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.errors import Interrupted
from zenmesh.agent.process.shared_connection import ExitCodes, TaskChannel, channel_of
from zenmesh.agent.task import Task

_SEARCH_ROUNDS = 10  # a process may fork before it is stopped


def follow_popen() -> None:
    """Patch `subprocess.Popen`, which asyncio and trio use too."""
    create = subprocess.Popen.__init__
    signature = inspect.signature(create)

    @wraps(create)
    def create_for_task(process: Any, *args: Any, **kwargs: Any) -> None:
        call = signature.bind(process, *args, **kwargs)
        with _starting(call.arguments, None) as started:
            create(*call.args, **call.kwargs)
            started[process.pid] = lambda: process.returncode

    subprocess.Popen.__init__ = create_for_task  # type: ignore[method-assign, assignment]


def follow_uvloop(uvloop: ModuleType) -> None:
    """Patch uvloop, which starts processes without `subprocess.Popen`."""

    def follow(create: Any) -> Any:
        @wraps(create)
        async def create_for_task(*args: Any, **options: Any) -> Any:
            with _starting(options, subprocess.PIPE) as started:
                transport, protocol = await create(*args, **options)
                started[transport.get_pid()] = transport.get_returncode
            return transport, protocol

        return create_for_task

    uvloop.Loop.subprocess_exec = follow(uvloop.Loop.subprocess_exec)
    uvloop.Loop.subprocess_shell = follow(uvloop.Loop.subprocess_shell)


@contextmanager
def _starting(options: dict[str, Any], default_output: int | None) -> Iterator[ExitCodes]:
    """Adjust the options of a subprocess for the current task. The block adds the process to the yielded mapping."""
    task, started = CURRENT_TASK.get(), ExitCodes()
    if task is None or (channel := channel_of(task)) is None:
        yield started
        return
    if task._attempt.is_interrupted and task._attempt.has_ended:
        raise Interrupted
    options["env"] = _environment(task, options.get("env"))
    inherited = [name for name in ("stdout", "stderr") if options.get(name, default_output) is None]
    pipe = _open_output_pipe(channel) if inherited else None
    options.update(dict.fromkeys(inherited, pipe))
    channel.has_subprocesses = True
    try:
        yield started
    finally:
        if pipe is not None:
            os.close(pipe)
    with channel.changes:
        channel.subprocesses = {pid: code for pid, code in channel.subprocesses.items() if code() is None} | started


def _environment(task: Task, given: Any) -> Any:
    """Return a subprocess's environment. One that is not a copy of this process's environment is left unchanged."""
    if given is not None and "ZENMESH_CONCURRENCY" not in given:
        return given
    own = {"ZENMESH_TASK": task.id, "ZENMESH_SOCKET": task._socket, "ZENMESH_AFTER": task._after_file}
    environment = {**(os.environ if given is None else given), **own}
    environment.pop("ZENMESH_CONCURRENCY", None)
    return environment


def _open_output_pipe(channel: TaskChannel) -> int:
    """Return the write end of a pipe whose contents become the task's output."""
    source, sink = os.pipe()

    def copy() -> None:
        try:
            while data := os.read(source, 64 * 1024):
                if not channel.write_output(data):
                    os.write(2, data)
        finally:
            os.close(source)
            with channel.changes:
                channel.open_pipes -= 1

    with channel.changes:
        threading.Thread(target=copy, daemon=True).start()
        channel.open_pipes += 1
    return sink


def kill_subprocesses(task: Task, channel: TaskChannel) -> None:
    """Kill the task's subprocesses and, on Linux, their descendants.

    All are stopped first, because killing a process would hide whose children its children were.
    """
    if not channel.has_subprocesses:
        return
    marker = os.fsencode(f"ZENMESH_SOCKET={task._socket}")
    found = {pid for pid, code in channel.subprocesses.items() if code() is None}
    _send_signal(found, signal.SIGSTOP)
    for _ in range(_SEARCH_ROUNDS):
        if not (new := _find_descendants(found, marker)):
            break
        _send_signal(new, signal.SIGSTOP)
        found |= new
    _send_signal(found, signal.SIGKILL)


def _send_signal(pids: set[int], number: int) -> None:
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)


def _find_descendants(known: set[int], marker: bytes) -> set[int]:
    """Return the other processes that descend from a known one, or whose environment contains `marker`."""
    found = set(known)
    for pid in sorted(int(path.name) for path in Path("/proc").glob("[0-9]*")):  # parents usually come first
        with suppress(OSError, IndexError):  # the process has exited, or is another user's
            parent = int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
            if parent in found or marker in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0"):
                found.add(pid)
    return found - known
