"""This process's resource usage, as the kernel reports it."""

from __future__ import annotations

import os
import resource
import sys

_PAGE = os.sysconf("SC_PAGE_SIZE")


def resident_bytes() -> int:
    """Return the current resident set size, or its peak on a system without /proc."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * _PAGE
    except OSError:
        most = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return most if sys.platform == "darwin" else most * 1024


def cpu_seconds() -> float:
    """Return the user and system CPU time that this process has used."""
    times = os.times()
    return times.user + times.system


def open_files() -> int:
    """Return the number of open file descriptors, or 0 on a system without /proc."""
    try:
        return len(os.listdir("/proc/self/fd")) - 1  # minus the descriptor that the listing uses
    except OSError:
        return 0
