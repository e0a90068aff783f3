"""Finds a program's node: a home on this machine, a URL, or the socket of the task that it runs in."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from zenmesh.client.transport import TIMEOUT_S, SocketTransport, Transport
from zenmesh.common.sockets import MAX_ADDRESS
from zenmesh.errors import NotRunning, UsageError

StrPath = str | os.PathLike[str]


def is_home(target: StrPath | None) -> bool:
    """Return True if `target`, or the environment in its absence, names a home on this machine."""
    return not _task_socket(target) and not _is_url(_named(target))


def home_named(target: StrPath | None) -> Path:
    """Return the directory that `target` names, if `is_home` is true of it."""
    return Path(os.path.expanduser(_named(target))).resolve()


def open_transport(
    target: StrPath | None, credentials: StrPath | None, task_timeout_s: float = TIMEOUT_S
) -> Transport:
    """Return the transport to `target`, without a request. Raises UsageError."""
    if socket := _task_socket(target):
        return SocketTransport(lambda: _existing_task_socket(Path(socket)), task_timeout_s)
    named = _named(target)
    if _is_url(named):
        credentials = credentials or os.environ.get("ZENMESH_CREDENTIALS")
        if not credentials:
            raise UsageError(f"{named} needs credentials: the file that `zenmesh access grant` writes on that host")
        from zenmesh.client.remote import RemoteTransport

        return RemoteTransport(named, Path(credentials).expanduser())
    if credentials:
        raise UsageError(f"credentials need a URL that begins with https://, not {named}")
    home = home_named(target)
    return SocketTransport(lambda: _control_socket(home), keep_alive=True)


def _named(target: StrPath | None) -> str:
    return os.fspath(target or os.environ.get("ZENMESH_URL") or os.environ.get("ZENMESH_HOME") or "~/.zenmesh")


def _is_url(named: str) -> bool:
    return named.startswith(("https://", "http://"))


def _task_socket(target: StrPath | None) -> str | None:
    return None if target else os.environ.get("ZENMESH_SOCKET")


def _existing_task_socket(path: Path) -> Path:
    if not path.exists():
        raise UsageError(
            "this agent has no task socket now: it exists only during a task that was submitted with "
            "--ask, --memory-prefix or --subtask-depth"
        )
    return path


def _control_socket(home: Path) -> Path:
    """Return the socket's path. If the home's path is long, the node listens elsewhere: see `control.path`."""
    direct = home / "control.sock"
    if len(os.fsencode(direct)) <= MAX_ADDRESS:
        return direct
    try:
        path = Path((home / "control.path").read_text().partition("\npath: ")[2].splitlines()[0])
        found = path.parent.lstat()
    except (OSError, ValueError, IndexError):
        return direct
    mode = found.st_mode & ~stat.S_ISGID  # a directory inherits this bit, for example on a volume
    if (mode, found.st_uid) != (stat.S_IFDIR | 0o700, os.geteuid()):  # in /tmp, another user could make it
        raise NotRunning(f"{path.parent} is not your private directory, so its socket may not be your node's")
    return path
