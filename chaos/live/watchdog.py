"""A watchdog process that cleans up after a live run is killed.

A run cleans up after itself on SIGINT and SIGTERM, but cannot do so after `kill -9`. The watchdog runs in its own
session and reads from a pipe whose other end only the run holds. When the pipe closes, the watchdog kills every
process whose command line contains the run's directory, and removes the namespaces and the directory. A run that
exits cleanly writes a message to the pipe first, which tells the watchdog to do nothing.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from chaos.live.netns import sweep
from zenmesh.common import launch

_DONE = b"done"


@contextlib.contextmanager
def kept_clean(directory: Path, *, keep: bool) -> Iterator[None]:
    """Use a watchdog process to clean up if this process dies inside the block.

    If `keep` is true, the watchdog does not delete `directory`.
    """
    command = launch.command(__name__, str(directory), str(os.getpid()), "keep" if keep else "remove")
    watchdog = subprocess.Popen(command, stdin=subprocess.PIPE, start_new_session=True)
    try:
        yield
    finally:
        with contextlib.suppress(BrokenPipeError):
            watchdog.communicate(_DONE)


def clean_up(directory: Path, run: int, *, keep: bool) -> None:
    """Kill the processes and remove the files and namespaces left behind by the run whose PID is `run`."""
    while left := _processes_naming(directory):
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    sweep(run)
    if not keep:
        shutil.rmtree(directory, ignore_errors=True)


def _processes_naming(directory: Path) -> list[int]:
    """Return the current user's processes whose command lines contain `directory`, excluding the calling process."""
    found = []
    name = str(directory).encode()
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it ended meanwhile
            ours = folder.stat().st_uid == os.geteuid() and int(folder.name) != os.getpid()
            if ours and name in (folder / "cmdline").read_bytes():
                found.append(int(folder.name))
    return found


def main() -> None:
    directory, run, what = sys.argv[1:]
    if sys.stdin.buffer.read() != _DONE:
        clean_up(Path(directory), int(run), keep=what == "keep")


if __name__ == "__main__":
    main()
