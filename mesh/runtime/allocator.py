"""Returns freed memory to the operating system.

glibc keeps an arena per thread and returns little of what start-up used. One arena is enough for a process whose
threads mostly wait for the disk, and a trim after start gives back what imports and key handling left behind. On a C
library without these calls nothing happens.
"""

from __future__ import annotations

import ctypes
import gc
from functools import cache

import trio

TRIM_PERIOD_S = 30.0
_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8  # M_… of <malloc.h>
_REUSED = 8 << 20  # bytes of free memory that may stay until the next trim


def one_arena() -> None:
    """Let all threads share one arena, which also holds the buffers of chunks; call before threads start."""
    _call("mallopt", _ARENA_MAX, 1)
    _call("mallopt", _TRIM_THRESHOLD, _REUSED)  # else most copies of a chunk get new pages from the system
    _call("mallopt", _MMAP_THRESHOLD, _REUSED // 2)


def give_back() -> None:
    """Collect garbage, and return free memory to the system."""
    gc.collect()
    gc.freeze()  # exclude the long-lived objects from later collections
    _call("malloc_trim", 0)


async def keep_trimming() -> None:
    """Return free memory now and then. Otherwise a node stays as large as it was in its busiest moment."""
    while True:
        await trio.sleep(TRIM_PERIOD_S)
        _call("malloc_trim", 0)


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def _call(name: str, *arguments: int) -> None:
    try:
        function = getattr(_libc(), name)
    except (OSError, AttributeError):
        return
    function(*arguments)
