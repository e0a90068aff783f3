"""Crash-safe files that detect their own corruption.

All disk access goes through `FileSystem`. Crash safety depends only on the order in which its methods are called.
Tests substitute their own implementation to simulate a full disk, an fsync that does nothing, or a crash between any
two calls.

To replace a file, write a hidden temporary file beside it, fsync that, rename it over the old one and fsync the
directory. The path always refers to a complete file, either the old one or the new one. The temporary file is new and
has a random name, so no other writer in the directory can have it open.

A **sealed file** also detects bit rot:

    magic (8) ‖ version u16 ‖ name length u16 ‖ data length u64 ‖ name (UTF-8) ‖ data ‖ crc32 u32 of all before

All integers are big-endian. The stored name must match the file's name, so a swapped file counts as damage. CRC-32
detects every burst of up to 32 bits. It does not stop deliberate edits: important data is signed.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import logging
import math
import os
import secrets
import struct
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol
from urllib.parse import quote, unquote

from mesh.storage.slow_syncs import SLOW_S, SlowSyncs
from wire.errors import DiskFull, StoreError

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
MAX_FILE_NAME = 200  # bytes after escaping; file systems allow 255

SILENCE_S = 60.0  # minimum interval between slow disk warnings

_LOGGER = logging.getLogger("zenmesh.storage")
_MAGIC = b"zenmesh\n"
_VERSION = 1
_HEADER = struct.Struct(">8sHHQ")
_TRAILER = struct.Struct(">I")


class FileSystem(Protocol):
    """The disk operations of the store. Every call may raise `OSError`."""

    def salt(self, size: int) -> bytes:
        """Return `size` unpredictable bytes."""
        ...

    def names(self, directory: Path) -> list[str]:
        """Return the sorted names of the entries in `directory`."""
        ...

    def read(self, path: Path) -> bytes:
        """Return the whole content of the file."""
        ...

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        """Read up to `size` bytes from `offset`. The result is empty at the end of the file."""
        ...

    def status(self, path: Path) -> tuple[int, float]:
        """Return the file's disk usage in bytes, and its modification time."""
        ...

    def touch(self, path: Path, when: float) -> None:
        """Set the file's modification time. The change may be lost in a power failure."""
        ...

    def open_new(self, path: Path) -> int:
        """Create or truncate the file `path` (0600), and return a handle."""
        ...

    def open_neighbour(self, path: Path) -> tuple[int, Path]:
        """Create a randomly named file in the same directory as `path`, and return its handle and path.

        The file has mode 0600 from the moment it is created.
        """
        ...

    def open_append(self, path: Path) -> int:
        """Open the existing file `path` for appending, and return a handle."""
        ...

    def write(self, handle: int, data: bytes) -> None:
        """Write all of `data` to the file. A crash may leave the data partially written."""
        ...

    def overwrite(self, handle: int, data: bytes) -> None:
        """Write `data` at the start of a file from `open_new`. A crash may leave the data partially written."""
        ...

    def start_sync(self, handle: int) -> None:
        """Hint that `sync` will follow, so that the disk can start writing. This does not ensure durability."""
        ...

    def sync(self, handle: int) -> None:
        """Block until everything written to the file is durable."""
        ...

    def close(self, handle: int) -> None: ...

    def rename(self, old: Path, new: Path) -> None:
        """Rename `old` to `new` atomically, replacing any file at `new`."""
        ...

    def remove(self, path: Path) -> None: ...

    def make_directory(self, path: Path) -> None:
        """Create the directory `path` (0700) and its parents, if they do not exist."""
        ...

    def sync_directory(self, path: Path) -> None:
        """Block until the entries of the directory `path` are durable."""
        ...


class PosixFileSystem:
    """The real file system. Logs a warning if the disk is so slow that peers may consider this node offline."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._silent_until = -math.inf
        self._slow = SlowSyncs()

    def slow_sync_s(self) -> float | None:
        """If the disk is slow, return the duration in seconds of the longest recent sync. Otherwise return None."""
        return self._slow.longest(self._clock())

    def salt(self, size: int) -> bytes:
        return os.urandom(size)

    def names(self, directory: Path) -> list[str]:
        return sorted(os.listdir(directory))

    def read(self, path: Path) -> bytes:
        return path.read_bytes()

    def read_at(self, path: Path, offset: int, size: int) -> bytes:
        with path.open("rb") as file:
            return os.pread(file.fileno(), size, offset)

    def status(self, path: Path) -> tuple[int, float]:
        status = os.stat(path)
        return max(status.st_size, 512 * status.st_blocks), status.st_mtime

    def touch(self, path: Path, when: float) -> None:
        os.utime(path, (when, when))

    def open_new(self, path: Path) -> int:
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, FILE_MODE)

    def open_neighbour(self, path: Path) -> tuple[int, Path]:
        name = path.with_name(f".{path.name}.{secrets.token_hex(8)}.tmp")
        return os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, FILE_MODE), name

    def open_append(self, path: Path) -> int:
        return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_NOFOLLOW)

    def write(self, handle: int, data: bytes) -> None:
        view = memoryview(data)
        while view:
            view = view[os.write(handle, view) :]

    def overwrite(self, handle: int, data: bytes) -> None:
        os.pwrite(handle, data, 0)

    def start_sync(self, handle: int) -> None:
        if hasattr(os, "posix_fadvise"):  # Linux starts to write the dirty pages, and keeps them in its cache
            with contextlib.suppress(OSError):
                os.posix_fadvise(handle, 0, 0, os.POSIX_FADV_DONTNEED)

    def sync(self, handle: int) -> None:
        begun = self._clock()
        self._sync(handle)
        now = self._clock()
        if now - begun < SLOW_S:
            return
        self._slow.add(now, now - begun)
        if now >= self._silent_until:
            self._silent_until = now + SILENCE_S
            _LOGGER.warning(
                "a disk write took %.1f s, during which this node could not respond to its peers", now - begun
            )

    def _sync(self, handle: int) -> None:
        if hasattr(fcntl, "F_FULLFSYNC"):  # macOS: fsync leaves data in the drive's cache
            with contextlib.suppress(OSError):  # the file system may not support it
                fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
                return
        os.fsync(handle)

    def close(self, handle: int) -> None:
        os.close(handle)

    def rename(self, old: Path, new: Path) -> None:
        os.replace(old, new)

    def remove(self, path: Path) -> None:
        os.unlink(path)

    def make_directory(self, path: Path) -> None:
        path.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)

    def sync_directory(self, path: Path) -> None:
        handle = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(handle)
        finally:
            os.close(handle)


POSIX = PosixFileSystem()


@dataclass(frozen=True, slots=True)
class Damage:
    """A corrupt region of a file: its location and a description of what was lost."""

    path: str
    offset: int
    detail: str


@contextlib.contextmanager
def disk_errors(path: Path) -> Iterator[None]:
    """Convert any `OSError` in the `with` block to a `DiskFull` or `StoreError` whose message includes `path`."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise DiskFull(path, "no space left on the disk: free some space and try again") from error
        raise StoreError(path, error.strerror or str(error)) from error


def replace_file(path: Path, parts: Iterable[bytes], fs: FileSystem = POSIX, *, settle: bool = True) -> None:
    """Atomically replace the file at `path` with the concatenation of `parts`.

    If `settle` is true, the replacement is durable on return. Otherwise the caller must sync the directory, and until
    then a power failure may bring back the complete old file. If this raises OSError, the old file is still there.
    """
    handle, temporary = fs.open_neighbour(path)
    try:
        try:
            for part in parts:
                fs.write(handle, part)
            fs.sync(handle)
        finally:
            fs.close(handle)
        fs.rename(temporary, path)
    except (Exception, KeyboardInterrupt):
        with contextlib.suppress(OSError):
            fs.remove(temporary)  # retries would otherwise fill the disk further, and the file may contain keys
        raise
    if settle:
        fs.sync_directory(path.parent)


def remove_temporaries(directory: Path, fs: FileSystem = POSIX) -> None:
    """Remove the temporary files that interrupted calls of `replace_file` left in `directory`."""
    for name in fs.names(directory):
        if name.startswith(".") and name.endswith(".tmp"):
            fs.remove(directory / name)


def file_name(name: str, suffix: str) -> str:
    """Return a safe file name for `name`. Characters other than letters, digits and `_.-~` are percent-encoded.

    Raises:
        ValueError: the name is empty or too long.
    """
    escaped = quote(name, safe="") + suffix
    if not name or len(escaped) > MAX_FILE_NAME:
        raise ValueError(
            f"{name!r} is not a valid file name: it must be 1 to {MAX_FILE_NAME - len(suffix)} bytes after escaping"
        )
    return escaped


def name_of(file: str, suffix: str) -> str:
    """Decode a file name back into the original name. This is the inverse of `file_name()`."""
    return unquote(file.removesuffix(suffix))


def sealed_header(name: str, length: int) -> bytes:
    """Return the header of the sealed file `name` with `length` data bytes."""
    raw_name = name.encode()
    return _HEADER.pack(_MAGIC, _VERSION, len(raw_name), length) + raw_name


def seal(name: str, data: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the (header, data, checksum) of a sealed file as separate parts, so that `data` is not copied."""
    header = sealed_header(name, len(data))
    return header, data, _TRAILER.pack(zlib.crc32(data, zlib.crc32(header)))


def unseal(name: str, raw: bytes) -> bytes:
    """Check the sealed file `raw`, and return its data.

    Raises:
        ValueError: the file is damaged; the message says how.
    """
    end = len(raw) - _TRAILER.size
    start = len(sealed_header(name, 0))
    if end < start:
        raise ValueError(f"the file is too short ({len(raw)} bytes)")
    if zlib.crc32(memoryview(raw)[:end]) != _TRAILER.unpack_from(raw, end)[0]:
        raise ValueError("the checksum does not match")
    if not raw.startswith(sealed_header(name, end - start)):
        raise ValueError("the file is intact, but its version or name does not match")
    return raw[start:end]
