"""Record the files written for a repository task, and find those that the agent left untouched.

The agent is not trusted, so a file counts as untouched only if its inode, ctime and contents are unchanged. An agent
cannot forge a ctime, and any change to a file's mode, owner, extended attributes or hard links updates the ctime.

Contents can change without a ctime update in two ways: through `mmap` on some file systems, such as tmpfs, and
through the ioctls that exchange blocks between two files. Unless the caller rules out both, the contents are read
again.
"""

from __future__ import annotations

import mmap
import os
import stat
import time
from collections.abc import Callable
from contextlib import suppress
from hashlib import sha1
from pathlib import Path

import msgspec

from zenmesh.common.manifest import Entry, Kind
from zenmesh.common.structs import prepare
from zenmesh.files.git.git_writer import PACKS, index_stamp
from zenmesh.files.trees.disk import CREATE, READ, Found, opened, read_pieces, stamp, walk
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.paths import parents

_TICK_MS = 25  # maximum wait for the file system's clock to advance
_BLOCK = 4096  # the assumed disk overhead of each entry, in bytes


class Item(msgspec.Struct, array_like=True, gc=False):
    """A manifest entry, together with its file's `stat` result from when the file was written to disk."""

    entry: Entry
    digest: bytes = b""  # the git object ID of a file or symlink, or the SHA-1 of a file in `.git`
    stamp: int = 0
    index_stamp: bytes = b""
    untouched: bool = False  # a directory is untouched only if all its contents are

    def note(self, status: os.stat_result) -> None:
        """Record the `stat` result of the item's file, so that later changes to the file can be detected."""
        self.stamp, self.index_stamp = stamp(status), index_stamp(self.entry.kind, status)


class Inventory(msgspec.Struct):
    """The files, directories and symlinks in one task's directory, grouped by manifest page."""

    pages: dict[bytes, list[Item]] = {}
    packs: dict[bytes, list[Item]] = {}  # the pack with the blobs of each page, and its index

    @property
    def size(self) -> int:
        """The approximate disk usage of the tree, in bytes."""
        return sum(
            size_on_disk(len(items), sum([item.entry.size for item in items])) for items in self.pages.values()
        )

    def written(self) -> list[Item]:
        """Return the items that have been written to disk, including git's pack files."""
        return [item for group in (*self.pages.values(), *self.packs.values()) for item in group if item.index_stamp]

    def save(self, file: Path) -> None:
        """Write the inventory to a file, because keeping it in memory costs about 450 bytes per item.

        Raises OSError.
        """
        file.write_bytes(msgspec.msgpack.encode(self))

    @staticmethod
    def load(file: Path) -> Inventory:
        """Read an inventory that `save()` wrote to `file`. Raises OSError or msgspec.DecodeError."""
        return msgspec.msgpack.decode(file.read_bytes(), type=Inventory)


def size_on_disk(entries: int, size: int) -> int:
    """Estimate the disk usage of a repository and its git packs, given the total `size` of its files."""
    return 2 * size + _BLOCK * entries


def await_tick(directory: Path) -> bool:
    """Wait until the file system's clock advances, so that any later change to a file gives it a newer ctime.

    Return False if the clock does not advance in time.
    """
    with opened(directory) as top:
        os.utime(top)
        latest = os.fstat(top).st_ctime_ns
        for _ in range(_TICK_MS):
            os.utime(top)
            if os.fstat(top).st_ctime_ns > latest:
                return True
            time.sleep(0.001)
    return False


def notes_mapped_writes(directory: Path) -> bool:
    """Return True if writing through `mmap` updates a file's ctime on the file system of `directory`.

    This creates a probe file in `directory`. Agents must not have access to that directory.
    """
    with (
        suppress(OSError),
        opened(directory) as top,
        opened(b"probe", top, CREATE & ~os.O_WRONLY | os.O_RDWR) as file,
    ):
        os.unlink(b"probe", dir_fd=top)
        os.write(file, b"a")
        with mmap.mmap(file, 1) as mapped:
            letter = mapped[0]  # tmpfs maps a page writable on a read, and then never notices the write
            before = os.fstat(file).st_ctime_ns
            if await_tick(directory):
                mapped[0] = letter + 1
                return os.fstat(file).st_ctime_ns > before
    return False


def prune(directory: Path, inventory: Inventory, discard: Callable[[Path], None], by_ctime: bool = False) -> None:
    """Discard every file in `directory` that the agent has added or modified. Raises DirectoryError.

    The remaining files are marked as untouched in `inventory`. Agents must not have access to `directory`. If
    `by_ctime` is true, changes are detected from file metadata alone, without reading file contents.
    """
    items = {item.entry.path: item for item in inventory.written()}
    for item in items.values():
        item.untouched = False
    above_packs, changed = set(parents(PACKS)), set[bytes]()

    def stays_unread(path: bytes, status: os.stat_result) -> bool:
        if (item := items.get(path)) is not None:
            item.untouched = _has_status(item, status)
        return item is not None and item.untouched

    with as_directory_error(directory), opened(directory) as top:
        for found in walk(top, skip=stays_unread if by_ctime else None):
            known = items.get(found.path)
            if found.is_directory:  # it must be writable, or no file can be moved out of it
                stays = found.status.st_mode & stat.S_IRWXU == stat.S_IRWXU and not found.problem
                stays = stays and (known.entry.kind is Kind.DIRECTORY if known else found.path in above_packs)
                untouched = stays and known is not None and _is_untouched(known, found)
            else:
                untouched = stays = known is not None and _is_untouched(known, found)
            if known is not None:
                known.untouched = untouched
            if not stays:
                found.enter = False
                changed.update(parents(found.path))
                os.lstat(place := directory / os.fsdecode(found.path))  # raises if the path is too long to discard
                discard(place)
    changed.update(parent for path, item in items.items() if not item.untouched for parent in parents(path))
    for path in changed & items.keys():
        items[path].untouched = False


def _has_status(item: Item, status: os.stat_result) -> bool:
    return stamp(status) == item.stamp and index_stamp(item.entry.kind, status) == item.index_stamp


def _is_untouched(item: Item, found: Found) -> bool:
    if not _has_status(item, status := found.status):
        return False
    if not stat.S_ISREG(status.st_mode):
        return True
    digest = sha1(b"" if found.path.startswith(PACKS) else b"blob %d\0" % status.st_size, usedforsecurity=False)
    try:  # `with` would make this a third slower
        handle = os.open(found.name, READ, dir_fd=found.parent)
    except PermissionError:
        return False
    try:
        for piece in read_pieces(handle, status.st_size):
            digest.update(piece)
    finally:
        os.close(handle)
    return digest.digest() == item.digest


prepare(Inventory)
