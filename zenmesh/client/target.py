"""Locate the node to connect to: a local home, a URL, or the socket of the task that the program is running in."""

from __future__ import annotations

import os
import stat
import sys
from pathlib import Path

from zenmesh.client.transport import SocketTransport, TaskSocketTransport, Transport
from zenmesh.common.sockets import MAX_ADDRESS
from zenmesh.errors import NotRunning, UsageError

StrPath = str | os.PathLike[str]


def is_home(target: StrPath | None) -> bool:
    """Return True if `target`, or the default from the environment, refers to a local home."""
    return not _task_socket(target) and not _is_url(_named(target))


def home_named(target: StrPath | None) -> Path:
    """Return the home directory that `target` refers to. Requires `is_home(target)`."""
    return Path(os.path.expanduser(_named(target))).resolve()


def open_transport(target: StrPath | None, credentials: StrPath | None) -> Transport:
    """Create the transport for `target`, without connecting. Raises UsageError."""
    if socket := _task_socket(target):
        return TaskSocketTransport(lambda: _existing_task_socket(Path(_current_task_socket() or socket)))
    named = _named(target)
    if _is_url(named):
        credentials = credentials or os.environ.get("ZENMESH_CREDENTIALS")
        if not credentials:
            raise UsageError(
                f"{named} requires credentials: create a credentials file with `zenmesh access grant` on that host"
            )
        from zenmesh.client.remote import RemoteTransport

        return RemoteTransport(named, Path(credentials).expanduser())
    if credentials:
        raise UsageError(f"credentials can only be used with an https:// URL, got {named}")
    home = home_named(target)
    return SocketTransport(lambda: _control_socket(home), keep_alive=True)


def _named(target: StrPath | None) -> str:
    return os.fspath(target or os.environ.get("ZENMESH_URL") or os.environ.get("ZENMESH_HOME") or "~/.zenmesh")


def _is_url(named: str) -> bool:
    return named.startswith(("https://", "http://"))


def _task_socket(target: StrPath | None) -> str | None:
    return None if target else os.environ.get("ZENMESH_SOCKET")


def _current_task_socket() -> str | None:
    """Return the socket of the task that the caller belongs to. In a shared process, each task has its own."""
    current = sys.modules.get("zenmesh.agent.current")
    task = current and current.CURRENT_TASK.get()
    return task._socket if task else None


def _existing_task_socket(path: Path) -> Path:
    if not path.exists():
        raise UsageError(
            "no task socket is available: it exists only while the agent is running a task submitted with --ask,"
            " --memory-prefix, --topic-prefix or --subtask-depth (in Python: ask=, memory_prefix=, topic_prefix= or"
            " subtask_depth=)"
        )
    return path


def _control_socket(home: Path) -> Path:
    """Return the path of the node's control socket.

    If the home's path is too long for a socket address, the socket is elsewhere, and its path is read from
    `control.path`.
    """
    direct = home / "control.sock"
    if len(os.fsencode(direct)) <= MAX_ADDRESS:
        return direct
    try:
        path = Path((home / "control.path").read_text().partition("\npath: ")[2].splitlines()[0])
        found = path.parent.lstat()
    except (OSError, ValueError, IndexError):
        return direct
    mode = found.st_mode & ~stat.S_ISGID  # a directory inherits this bit, for example on a volume
    if (mode, found.st_uid) != (stat.S_IFDIR | 0o700, os.geteuid()):  # in /tmp, another user could create it
        raise NotRunning(
            f"refusing to connect: {path.parent} is not a private directory owned by you, so its socket may not"
            " belong to your node"
        )
    return path
