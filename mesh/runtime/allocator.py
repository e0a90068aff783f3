"""Reduces the node's memory use and latency: returns freed memory to the system, and enables huge pages.

By default, glibc keeps one malloc arena per thread, and returns little of the memory used during startup. This module
configures a single arena, which is enough because the node's threads mostly wait for the disk. It also trims the heap
after startup, to release the memory freed after imports and key handling. Both steps are skipped if the C library
does not support them.

A node wakes for about a millisecond at a time, with cold CPU caches, and its objects are spread over thousands of
pages. Huge pages make address translation faster for this pattern. They require Linux 6.1.
"""

from __future__ import annotations

import ctypes
import gc
import mmap
import os
from array import array
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

import trio

TRIM_PERIOD_S = 30.0
_TRIM_THRESHOLD, _MMAP_THRESHOLD, _ARENA_MAX = -1, -3, -8  # M_… of <malloc.h>
_REUSED = 8 << 20  # bytes of free memory that may stay until the next trim
_YOUNG_OBJECTS = 25_000  # growth between collections; a busy node's tasks in flight must not trigger one
_COLLAPSE = 25  # MADV_COLLAPSE of <sys/mman.h>
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage")
_OWN = 1 << 63 | 1 << 56  # present, and exclusively mapped: see proc_pid_pagemap(5)
_FULL = 0.97  # the fraction of a huge page that must already be in use; Python leaves 1.6% of its arenas empty


def one_arena() -> None:
    """Make all threads share one malloc arena, which also holds chunk buffers. Call this before starting threads."""
    _call("mallopt", _ARENA_MAX, 1)
    _call("mallopt", _TRIM_THRESHOLD, _REUSED)  # otherwise most chunk copies would need new pages from the system
    _call("mallopt", _MMAP_THRESHOLD, _REUSED // 2)


def release_free_memory() -> None:
    """After startup, collect garbage and return free memory to the system."""
    gc.collect()
    gc.freeze()  # exclude the long-lived objects from later collections
    gc.set_threshold(_YOUNG_OBJECTS)
    _call("malloc_trim", 0)


async def keep_trimming() -> None:
    """Periodically return free memory to the system, so that the node does not stay at its peak size."""
    await trio.to_thread.run_sync(use_huge_pages)  # in a thread, because the kernel may have to compact memory first
    while True:
        await trio.sleep(TRIM_PERIOD_S)
        _call("malloc_trim", 0)


def use_huge_pages() -> None:
    """Back heavily used memory regions with huge pages, unless this machine disables transparent huge pages."""
    with suppress(OSError):
        if "[never]" in (_HUGE_PAGES / "enabled").read_text():
            return
        size = int((_HUGE_PAGES / "hpage_pmd_size").read_text())
        for begin, end in _anonymous_memory():
            for start in range(-(-begin // size) * size, end - size + 1, size):
                if _own_share(start, size) >= _FULL:
                    _call("madvise", ctypes.c_void_p(start), ctypes.c_size_t(size), _COLLAPSE)


def _anonymous_memory() -> Iterator[tuple[int, int]]:
    """Yield the start and end address of each anonymous mapping that may hold objects. See proc_pid_maps(5)."""
    for line in Path("/proc/self/maps").read_bytes().splitlines():
        addresses, mode, _, _, _, *name = line.split()
        if mode == b"rw-p" and name in ([], [b"[heap]"]):
            begin, end = addresses.split(b"-")
            yield int(begin, 16), int(end, 16)


def _own_share(start: int, size: int) -> float:
    """Return the fraction of the pages in a range that are resident and not shared with another process.

    This reads /proc/self/pagemap, because systemd's usual system call filter forbids mincore(2).
    """
    count = size // mmap.PAGESIZE
    with open("/proc/self/pagemap", "rb", 0) as file:
        pages = array("Q", os.pread(file.fileno(), 8 * count, start // mmap.PAGESIZE * 8))
    return sum(page & _OWN == _OWN for page in pages) / count


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)


def _call(name: str, *arguments: object) -> None:
    try:
        function = getattr(_libc(), name)
    except (OSError, AttributeError):
        return
    function(*arguments)
