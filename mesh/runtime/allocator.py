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
_ARENA_MAX = -8  # M_ARENA_MAX of <malloc.h>


def one_arena() -> None:
    """Let all threads share one arena; call before threads start."""
    _call("mallopt", _ARENA_MAX, 1)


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
