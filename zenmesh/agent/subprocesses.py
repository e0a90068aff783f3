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
from contextlib import suppress
from functools import wraps
from pathlib import Path
from typing import Any

from zenmesh.agent.current import CURRENT_TASK
from zenmesh.agent.errors import Interrupted
from zenmesh.agent.shared import TaskChannel, channel_of
from zenmesh.agent.task import Task

_KILL_ROUNDS = 10  # a process may fork while it is being killed


def follow_subprocesses() -> None:
    """Patch `subprocess.Popen`, which asyncio and trio use too."""
    create = subprocess.Popen.__init__
    signature = inspect.signature(create)

    @wraps(create)
    def create_for_task(process: Any, *args: Any, **kwargs: Any) -> None:
        task = CURRENT_TASK.get()
        if task is None or (channel := channel_of(task)) is None:
            return create(process, *args, **kwargs)
        if task._attempt.is_interrupted and task._attempt.has_ended:
            raise Interrupted
        call = signature.bind(process, *args, **kwargs)
        call.arguments["env"] = _environment(task, call.arguments.get("env"))
        inherited = [name for name in ("stdout", "stderr") if call.arguments.get(name) is None]
        pipe = _open_output_pipe(channel) if inherited else None
        try:
            call.arguments.update(dict.fromkeys(inherited, pipe))
            create(*call.args, **call.kwargs)
        finally:
            if pipe is not None:
                os.close(pipe)
        with channel.changes:
            channel.subprocesses = [*(one for one in channel.subprocesses if one.returncode is None), process]
        return None

    subprocess.Popen.__init__ = create_for_task  # type: ignore[method-assign, assignment]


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
    """Kill the task's subprocesses. On Linux, also kill their descendants, which have inherited its socket's path."""
    if not channel.subprocesses:
        return
    marker = os.fsencode(f"ZENMESH_SOCKET={task._socket}")
    found = [process.pid for process in channel.subprocesses if process.returncode is None]
    for _ in range(_KILL_ROUNDS):
        for pid in found:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)
        if not (found := [int(path.name) for path in Path("/proc").glob("[0-9]*") if _has_variable(path, marker)]):
            return


def _has_variable(process: Path, variable: bytes) -> bool:
    try:
        return variable in (process / "environ").read_bytes().split(b"\0")
    except OSError:
        return False
