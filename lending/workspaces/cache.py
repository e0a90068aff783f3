"""The directories that a lender caches between tasks, and their eviction policy.

    kind of entry                        defined in             kept for   priority
    an interrupted attempt               `interrupted.py`       an hour    highest
    a workspace, a setup's result        `kept_workspaces.py`   7 days     highest
    a spare copy of such a result        `kept_workspaces.py`   7 days     medium
    a repository's unchanged files       `kept_trees.py`        an hour    lowest

At equal priority, the most recently used entry is kept first. An entry is kept if it fits within three limits: its
borrower's quota in its pool, half of the disk space that would be free without the cache, and the limit for its kind.

No agent sees these directories, and a task can run without any of them.
"""

from __future__ import annotations

import math
import os
import shutil
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Hashable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import ClassVar, NamedTuple, TypeVar

import trio

from lending.common.threads import in_thread
from lending.protocol.effects.agent_io import HISTORY_SHARE, Pool
from lending.workspaces.trash import Trash
from wire.errors import ZenmeshError
from zenmesh import files

LOOK_S = 5.0  # the interval between checks for expired entries and a disk that fills up

Work = Callable[[], Awaitable[object]]


class Limit(NamedTuple):
    """A cache space limit. Entries with equal `Limit` values count against the same limit."""

    of: Hashable
    entries: float = math.inf
    size: float = math.inf  # bytes
    free_share: int = 0  # if set, the entries may also use at most 1/`free_share` of the free disk space

    def allows(self, entries: int, size: int, free: int) -> bool:
        return entries <= self.entries and size <= self.size and size * self.free_share <= free


@dataclass(eq=False, kw_only=True)
class Entry(ABC):
    """One directory in the cache. Each kind of entry is a subclass."""

    rank: ClassVar[int] = 0  # a lower rank has higher priority
    kept_s: ClassVar[float]  # how long the entry is kept after its last use

    path: Path
    type: str  # the agent type of the entry's pool
    borrower: str
    size: int | None = None  # None until it is measured
    used: float = field(default_factory=time.time)
    lock: trio.Lock = field(default_factory=trio.Lock)

    @abstractmethod
    def owner(self) -> str:
        """Return the `RunTask.owner` of the run that created the entry, or "" if only its borrower is known."""

    def limit(self) -> Limit:
        """Return the space limit that applies to this kind of entry."""
        return Limit(None)

    def is_in_use(self) -> bool:
        """Whether the entry is in use, which defers its eviction."""
        return self.lock.locked()

    def has_expired(self) -> bool:
        return self.used <= time.time() - self.kept_s


Kind = TypeVar("Kind", bound=Entry)


class Cache:
    """Manages a node's cache entries, which are on the same disk as `directory`.

    The synchronous methods may be called from any thread, except for `later`.
    """

    def __init__(self, directory: Path, trash: Trash, pools: Iterable[Pool] = ()) -> None:
        self._directory = directory
        self._trash = trash
        self._entries: dict[Path, Entry] = {}
        self._moving = threading.RLock()  # an entry and its directory are added and removed together
        self._changed = trio.Event()
        self._loop: trio.lowlevel.TrioToken | None = None
        self._later, self._due = trio.open_memory_channel[Work](math.inf)
        self.configure(pools)

    def configure(self, pools: Iterable[Pool]) -> None:
        """Set the quotas from `pools`. Entries of pools that no longer exist are evicted."""
        self._quotas = {pool.type: (pool.keep_mib - pool.keep_mib // HISTORY_SHARE) << 20 for pool in pools}
        self._notify()

    def quota(self, type_: str) -> int:
        """Return each borrower's cache quota in a pool, in bytes."""
        return self._quotas.get(type_, 0)

    def free(self) -> int:
        """Return the free disk space, in bytes."""
        with suppress(OSError):  # the lender may have removed the directory
            return shutil.disk_usage(self._directory).free
        return 0

    # finding entries

    def get(self, path: Path) -> Entry | None:
        """Return the entry at `path`, if there is one."""
        return self._entries.get(path)

    def all(self, kind: type[Kind]) -> list[Kind]:
        """Return the entries of one kind, in insertion order."""
        return [entry for entry in self._all() if isinstance(entry, kind)]

    def _all(self) -> list[Entry]:
        with self._moving:
            return list(self._entries.values())

    # adding and using entries

    def add(self, entry: Entry) -> None:
        """Register an entry whose directory is already in place."""
        with self._moving:
            self._entries[entry.path] = entry
        self._notify()

    def put(self, entry: Entry, directory: Path) -> None:
        """Move `directory` to `entry.path`, replacing any existing entry there. Raises OSError and ZenmeshError."""
        with self._moving:
            self._entries.pop(entry.path, None)
            self._trash.take(entry.path)
            entry.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            directory.rename(entry.path)
            self.add(entry)
            self.touch(entry)

    def take(self, path: Path, target: Path) -> bool:
        """Move the cache entry at `path` to `target`. Return False if it does not exist or cannot be moved."""
        with self._moving:
            if (entry := self.get(path)) is None:
                return False
            try:
                path.rename(target)
            except OSError:
                return False
            finally:
                self.drop(entry)
            return True

    def touch(self, entry: Entry) -> None:
        """Set the last-used time of `entry` to now. This timestamp persists across restarts."""
        entry.used = time.time()
        with suppress(OSError):
            os.utime(entry.path)

    @asynccontextmanager
    async def using(self, entry: Entry) -> AsyncIterator[bool]:
        """Lock a cache entry so that it is not evicted during the block. Yield True if the entry still exists."""
        try:
            async with entry.lock:
                yield self.get(entry.path) is entry
        finally:
            self._notify()

    async def measure(self, entry: Entry) -> int:
        """Return the disk usage of `entry` in bytes, measuring it if it is not known yet."""
        if entry.size is None:
            entry.size = await in_thread(size_of, entry.path)
        return entry.size

    def later(self, work: Work) -> None:
        """Queue `work` for the `serve` loop to run in the background. Call this only from the trio thread."""
        self._later.send_nowait(work)

    # removing entries

    def drop(self, entry: Entry) -> None:
        """Move `entry` to the trash, unless it was already removed."""
        with self._moving, suppress(OSError, ZenmeshError):
            if self.get(entry.path) is entry:
                del self._entries[entry.path]
                self._trash.take(entry.path)

    def clear(self) -> None:
        """Remove all entries that are not in use."""
        for entry in self._all():
            if not entry.lock.locked():
                self.drop(entry)

    async def remove(self, is_meant: Callable[[Entry], bool]) -> None:
        """Remove all entries that match the predicate `is_meant`, including any added while this method runs."""
        while found := list(filter(is_meant, self._all())):
            for entry in found:
                async with self.using(entry):
                    self.drop(entry)

    async def delete(self, covers: Callable[[str], bool]) -> None:
        """Remove the entries whose owner matches the predicate `covers`."""
        await self.remove(lambda entry: covers(entry.borrower) and covers(entry.owner() or entry.borrower))

    def evict(self) -> None:
        """Remove the entries that have expired or do not fit. An entry in use is removed once it is released."""
        entries, free = self._all(), self.free()
        disk = Limit("disk", size=(sum(entry.size or 0 for entry in entries) + free) // 2)
        counts, sizes = defaultdict[Limit, int](int), defaultdict[Limit, int](int)
        for entry in sorted(entries, key=lambda entry: (entry.rank, -entry.used)):
            quota, size = self.quota(entry.type), entry.size or 0
            limits = disk, Limit(("quota", entry.type, entry.borrower), size=quota), entry.limit()
            fits = quota and all(limit.allows(counts[limit] + 1, sizes[limit] + size, free) for limit in limits)
            if fits and not entry.has_expired():
                for limit in limits:
                    counts[limit] += 1
                    sizes[limit] += size
            elif not entry.is_in_use():
                self.drop(entry)

    # in the background

    async def serve(self) -> None:
        """Measure new entries, enforce the limits, and run the work queued with `later`, until cancelled."""
        self._loop = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_limits)
            async for work in self._due:
                nursery.start_soon(work)

    async def _keep_limits(self) -> None:
        while True:
            self._changed = trio.Event()
            for entry in self._all():
                await self.measure(entry)
            self.evict()
            with trio.move_on_after(LOOK_S if self._entries else math.inf):
                await self._changed.wait()

    def _notify(self) -> None:
        if self._loop is not None:
            with suppress(trio.RunFinishedError):
                self._loop.run_sync_soon(lambda: self._changed.set())


def size_of(directory: Path) -> int:
    """Return the disk usage of a cached directory, in bytes.

    If the directory cannot be measured, return a huge number so that it is evicted. The measurement can also fail
    because a task has just moved the directory out of the cache. The huge number then has no effect.
    """
    try:
        return files.disk_usage(directory)
    except (OSError, ZenmeshError):
        return 1 << 62
