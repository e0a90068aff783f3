"""Performs the duties of PID 1 when zenmesh is a container's command.

The kernel discards any signal that PID 1 has no handler for, and makes PID 1 the parent of every orphaned process. So
the command runs in a child, while PID 1 only forwards signals to it and reaps the orphans.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress


def continue_in_child() -> None:
    """Fork, and return in the child. The parent exits with the child's status."""
    signals = signal.valid_signals()
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    if (child := os.fork()) == 0:
        _take_terminal()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        return
    while True:
        if (number := signal.sigwait(signals)) != signal.SIGCHLD:
            os.kill(child, number)
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child:
                code = os.waitstatus_to_exitcode(ended[1])
                os._exit(code if code >= 0 else 128 - code)


def _take_terminal() -> None:
    """Leave the parent's process group. Otherwise, Ctrl-C would arrive twice, which skips a node's clean stop."""
    group = os.getpgrp()
    os.setpgid(0, 0)
    for descriptor in range(3):
        with suppress(OSError):  # it is not a terminal
            if os.tcgetpgrp(descriptor) == group:
                os.tcsetpgrp(descriptor, os.getpid())
