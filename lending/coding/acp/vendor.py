"""Spawns the process of a vendor's agent. Some presets are *preloaded*: they start before their task arrives.

A preloaded agent reads nothing from its project or home until it receives its first message. The adapter starts the
agent before importing its other modules, so this module keeps its imports minimal.
"""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import tempfile
import termios
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress

PRELOAD = "ZENMESH_PRELOAD"  # the environment variable that holds the upcoming task's directory
LOAD_S = 10.0
_POLL_S = 0.01


class Spawned:
    """An agent's process, in a process group of its own. The constructor may raise OSError."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self.environment = environment
        self.log = tempfile.TemporaryFile()  # noqa: SIM115  # agents print much that matters only when they fail
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self.log,
            bufsize=0,
            cwd=environment["PWD"],
            env=environment,
            process_group=0,
        )

    def await_load(self) -> bool:
        """Wait until the agent starts reading stdin. On timeout, kill the agent and return False.

        To detect this, a single space is written to the agent's stdin. The agent's JSON parser ignores the space.
        """
        assert self.process.stdin is not None, "stdin must be a pipe"
        deadline = time.monotonic() + LOAD_S
        with suppress(BrokenPipeError):
            self.process.stdin.write(b" ")
            while self.process.poll() is None and time.monotonic() < deadline:
                if not any(fcntl.ioctl(self.process.stdin, termios.FIONREAD, bytes(4))):
                    return True
                time.sleep(_POLL_S)
        self.kill()
        return False

    def kill(self) -> None:
        """Kill the process and its descendants. Use this only if the process has not received any message."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        with self.process, self.log:
            pass  # this closes their files, and waits for the exit


def preload() -> Spawned | None:
    """Start the agent named on the adapter's command line, if the node requested preloading.

    A failure to start is ignored, because the first turn tries again and reports the error.
    """
    if not (work := os.environ.pop(PRELOAD, "")):
        return None
    os.write(1, b'{"op": "loading"}\n')  # tells the node that the sandbox's mounts are in place
    with suppress(OSError):
        return Spawned(sys.argv[sys.argv.index("--") + 1 :], {**os.environ, "PWD": work})
    return None
