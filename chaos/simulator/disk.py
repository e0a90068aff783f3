"""A simulated disk that can lose writes, fill up, flip bits and fail syncs. The real store runs on it.

It implements `mesh.storage.files.FileSystem` for one flat directory. It tracks the page cache and the platter
(durable storage) separately, for both file contents and directory entries. How much unsynced data survives depends on
the kind of crash:

    disk.after_kill()         only the process died: all writes are readable, but unsynced ones are still not durable
    disk.after_power_cut()    only synced data survives
    disk.after_tear(rng)      a random mix: any rename, and part of any append followed by garbage, may survive

A failed sync behaves as in the worst kernels (Rebello et al., "Can Applications Recover from fsync Failures?", ATC
2020). Nothing reaches the platter, the error is reported once, and the pages are marked clean. Those pages can still
be read, the next sync skips them and succeeds, and a power cut loses them.

`crash_at` sets a crash point. The call with that number raises `Crash`; if it is a write, half the data is written.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping
from copy import deepcopy
from dataclasses import dataclass, field
from pathlib import Path

from chaos.scenarios.actions import Left
from wire.rng import Rng

_NOISE = 8  # bytes of garbage at most behind a torn append


class Crash(BaseException):
    """Ends a simulated process. `except Exception` does not catch it."""


@dataclass(slots=True)
class Inode:
    """One simulated file.

    `data` is the file's content in the page cache, and `platter` is the content that would survive a power cut.
    `dirty` is the offset at which the next sync starts writing. If `emptied` is true, that sync first truncates
    `platter`.
    """

    data: bytearray = field(default_factory=bytearray)
    platter: bytearray = field(default_factory=bytearray)
    dirty: int = 0
    emptied: bool = False

    @property
    def safe(self) -> bool:
        """True if a power cut would leave the file unchanged."""
        return not self.emptied and self.platter == self.data

    def empty(self) -> None:
        self.data, self.dirty, self.emptied = bytearray(), 0, True

    def settle(self) -> None:
        """Write the file's unsynced data to durable storage.

        Data that an earlier sync failed to write is not written again. That part of the file is filled with zeros in
        durable storage.
        """
        if self.emptied:
            self.platter = bytearray()
        if self.dirty < len(self.data):
            self.platter += bytes(self.dirty - len(self.platter)) + self.data[self.dirty :]
        self.dirty, self.emptied = len(self.data), False

    def forget(self) -> None:
        """Mark the dirty data as clean without writing it."""
        self.dirty = len(self.data)

    def torn(self, rng: Rng) -> bytes:
        """Return the file after a torn write: part of the unsynced append, followed by garbage."""
        if self.emptied:
            return bytes(self.platter)
        extra = self.data[self.dirty :]
        kept = rng.randbelow(len(extra) + 1)
        tail = extra[:kept] + rng.bytes(min(rng.randbelow(_NOISE + 1), len(extra) - kept))
        hole = bytes(self.dirty - len(self.platter)) if tail else b""
        return bytes(self.platter + hole + tail)


@dataclass(slots=True)
class SimulatedDisk:
    """One flat directory with injected faults. `failing` maps a method name to the errno that it fails with."""

    rng: Rng = field(default_factory=lambda: Rng(0))
    entries: dict[str, Inode] = field(default_factory=dict)
    durable_entries: dict[str, Inode] = field(default_factory=dict)
    crash_at: int | None = None
    calls: int = 0
    capacity: int | None = None  # bytes
    failing: dict[str, int] = field(default_factory=dict)
    log: list[str] | None = None
    _handles: dict[int, Inode] = field(default_factory=dict)
    _renamed: dict[str, None] = field(default_factory=dict)  # names that the next sync of the directory writes
    _above: Path | None = None  # the parent directory, whose entries are not simulated

    @classmethod
    def from_files(cls, files: Mapping[str, bytes], rng: Rng) -> SimulatedDisk:
        """Return a healthy disk on which `files` are already durably stored."""
        entries = {name: Inode(bytearray(data), bytearray(data), len(data)) for name, data in files.items()}
        return cls(rng=rng, entries=entries, durable_entries=dict(entries))

    # what the store calls

    def salt(self, size: int) -> bytes:
        return self.rng.bytes(size)

    def names(self, directory: Path) -> list[str]:
        return sorted(self.entries)

    def read(self, path: Path) -> bytes:
        self._fail("read")
        if path.name not in self.entries:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        return bytes(self.entries[path.name].data)

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        self._fail("read_at")
        return self.read(path)[offset : offset + size]

    def status(self, path: Path) -> tuple[int, float]:
        return len(self.read(path)), 0.0

    def touch(self, path: Path, when: float) -> None:
        """Do nothing, because this disk does not store timestamps."""

    def open_new(self, path: Path) -> int:
        self._step("open_new")
        if path.name not in self.entries:
            self.entries[path.name] = Inode()
            self._renamed[path.name] = None
        self.entries[path.name].empty()
        return self._handle(self.entries[path.name])

    def open_neighbour(self, path: Path) -> tuple[int, Path]:
        name = path.with_name(f".{path.name}.tmp")
        return self.open_new(name), name

    def open_append(self, path: Path) -> int:
        return self._handle(self.entries[path.name])

    def write(self, handle: int, data: bytes) -> None:
        inode = self._handles[handle]
        if self.calls == self.crash_at:
            inode.data += data[: len(data) // 2]
        self._step("write")
        room = len(data) if self.capacity is None else max(0, self.capacity - self.used())
        inode.data += data[:room]
        if room < len(data):
            raise OSError(errno.ENOSPC, "no space left on device")

    def overwrite(self, handle: int, data: bytes) -> None:
        """Change only the page cache. A crash during this call is like one at the next call, so it is not a step."""
        self._fail("overwrite")
        self._handles[handle].data[: len(data)] = data

    def start_sync(self, handle: int) -> None:
        """Do nothing. The simulation already allows any part of the unsynced data to survive a crash."""

    def sync(self, handle: int) -> None:
        inode = self._handles[handle]
        try:
            self._step("sync")
        except OSError:
            inode.forget()
            raise
        inode.settle()

    def close(self, handle: int) -> None:
        del self._handles[handle]

    def rename(self, old: Path, new: Path) -> None:
        self._step("rename")
        self.entries[new.name] = self.entries.pop(old.name)
        self._renamed |= {old.name: None, new.name: None}

    def remove(self, path: Path) -> None:
        self._step("remove")
        del self.entries[path.name]
        self._renamed[path.name] = None

    def make_directory(self, path: Path) -> None:
        self._above = path.parent

    def sync_directory(self, path: Path) -> None:
        renamed = {} if path == self._above else self._renamed
        try:
            self._step("sync_directory")
        except OSError:
            renamed.clear()
            raise
        for name in renamed:
            self.durable_entries.pop(name, None)
            if name in self.entries:
                self.durable_entries[name] = self.entries[name]
        renamed.clear()

    def _step(self, call: str) -> None:
        if self.calls == self.crash_at:
            raise Crash
        self.calls += 1
        if self.log is not None:
            self.log.append(call)
        self._fail(call)

    def _fail(self, call: str) -> None:
        if call in self.failing:
            raise OSError(self.failing[call], "injected", call)

    def _handle(self, inode: Inode) -> int:
        handle = 1 + max(self._handles, default=2)
        self._handles[handle] = inode
        return handle

    # faults and inspection

    def used(self) -> int:
        return sum(len(inode.data) for inode in self.entries.values())

    def image(self) -> dict[str, bytes]:
        """Return the content of every file, including unsynced writes."""
        return {name: bytes(inode.data) for name, inode in self.entries.items()}

    def volatile(self) -> list[str]:
        """Return the names of the files that a power cut would remove or change."""
        durable = self.durable_entries
        return [name for name, inode in self.entries.items() if durable.get(name) is not inode or not inode.safe]

    def after_kill(self) -> SimulatedDisk:
        """Return the disk after a kill of the process. Unsynced writes are still readable, and still not durable."""
        entries, durable, renamed = deepcopy((self.entries, self.durable_entries, self._renamed))
        return SimulatedDisk(rng=self.rng, entries=entries, durable_entries=durable, _renamed=renamed)

    def after_power_cut(self) -> SimulatedDisk:
        """Return the disk after a power cut. Only synced data survives."""
        files = {name: bytes(inode.platter) for name, inode in self.durable_entries.items()}
        return SimulatedDisk.from_files(files, self.rng)

    def after_tear(self, rng: Rng) -> SimulatedDisk:
        """Return the disk as it would be after torn writes.

        Each unsynced change to a file name may or may not survive, and each unsynced append may survive only in part.
        """
        files = {}
        for name in sorted({**self.durable_entries, **self.entries}):
            inode = rng.choice([self.durable_entries, self.entries]).get(name)
            if inode is not None:
                files[name] = inode.torn(rng)
        return SimulatedDisk.from_files(files, self.rng)

    def after(self, left: Left, rng: Rng) -> SimulatedDisk:
        match left:
            case Left.KILL:
                return self.after_kill()
            case Left.POWER_CUT:
                return self.after_power_cut()
            case Left.TEAR:
                return self.after_tear(rng)

    def rot(self, rng: Rng) -> str | None:
        """Flip one random bit in a random file, both in the page cache and in durable storage.

        Returns the file's name, or None if all files are empty.
        """
        names = [name for name, inode in sorted(self.entries.items()) if inode.data]
        if not names:
            return None
        name = rng.choice(names)
        inode = self.entries[name]
        place, bit = rng.randbelow(len(inode.data)), 1 << rng.randbelow(8)
        inode.data[place] ^= bit
        if place < len(inode.platter) and not inode.emptied:
            inode.platter[place] ^= bit
        return name
