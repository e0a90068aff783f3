"""Finds and kills the commands that an agent leaves running at the end of its turn.

Agents do not rely on a background command outliving the turn: either they poll until the command is done, or their
preset forces every command to run in the foreground. Anything left over, such as a server, is killed when the turn
ends, and the borrower is warned.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

MAX_NAMED = 3
MAX_ROUNDS = 20  # rounds of killing, because a command may start others meanwhile
MAX_COMMAND = 80  # characters

_spared: set[int] = set()


@contextmanager
def sparing(pid: int) -> Iterator[None]:
    """Exclude `pid` and its descendants from the search for leftover commands during this block.

    A service such as a database can start new process sessions at any time. Those sessions would otherwise be
    mistaken for commands that the agent left running.
    """
    _spared.add(pid)
    try:
        yield
    finally:
        _spared.discard(pid)


def leftovers(before: Collection[int]) -> str:
    """Return a warning that lists the background commands left running by a turn, or "" if there are none.

    `before` contains the IDs of the process sessions that existed before the turn. Commands in those sessions are not
    listed.
    """
    left = [command for session, command in running_commands().items() if session not in before]
    more = f" and {len(left) - MAX_NAMED} more" if left[MAX_NAMED:] else ""
    named = ", ".join(f"`{command}`" for command in left[:MAX_NAMED]) + more
    return named and f"background commands were stopped at the end of the turn: {named}"


def end_commands(before: Collection[int]) -> None:
    """Kill the processes that a turn left running, because the next turn may reuse the sandbox.

    `before` contains the IDs of the process sessions that existed before the turn. Processes in those sessions are
    not killed.
    """
    for _ in range(MAX_ROUNDS):
        if not (left := [pid for pid, session, _ in _processes() if session not in before]):
            return
        for pid in left:
            with suppress(OSError):
                os.kill(pid, signal.SIGKILL)


def running_commands() -> dict[int, str]:
    """Map the ID of each process session in the sandbox to the command line of its newest process.

    Agents run each shell command in a separate process session, so there is one entry per running command.
    """
    return {session: command for _, session, command in _processes()}


def _processes() -> Iterator[tuple[int, int, str]]:
    """Yield the ID, session and command of each process in the sandbox."""
    if not _is_in_sandbox():
        return
    for pid in sorted(int(name) for name in os.listdir("/proc") if name.isdigit()):
        with suppress(OSError):
            if _lives(pid) and not _is_spared(pid):
                yield pid, os.getsid(pid), _words(pid, "cmdline") or _words(pid, "comm") or f"process {pid}"


def _status(pid: int) -> list[bytes]:
    """Return the fields of /proc/PID/stat, starting with the process state (see proc_pid_stat(5))."""
    return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()


def _is_spared(pid: int) -> bool:
    while _spared and pid > 1 and pid not in _spared:
        pid = int(_status(pid)[1])
    return pid in _spared


def _lives(pid: int) -> bool:
    """Return True if any thread of the process is alive. Other threads may outlive the main thread."""
    return _status(pid)[:1] not in ([b"Z"], [b"X"], []) or len(os.listdir(f"/proc/{pid}/task")) > 1


def _words(pid: int, name: str) -> str:
    """Read the start of `/proc/PID/<name>`, and return it as one line of text.

    The result may be empty, because a process can overwrite its own name and command line.
    """
    with suppress(OSError), Path(f"/proc/{pid}/{name}").open("rb") as file:
        return " ".join(file.read(MAX_COMMAND).replace(b"\0", b" ").decode(errors="replace").split())
    return ""


def _is_in_sandbox() -> bool:
    """Return True inside bubblewrap, where /proc lists only the sandbox's processes.

    A parent PID of 1 also occurs outside a sandbox, so the parent's name is checked too.
    """
    with suppress(OSError):
        return os.getppid() == 1 and Path("/proc/1/comm").read_text() == "bwrap\n"
    return False
