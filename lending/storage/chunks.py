"""The chunk store: file contents in pieces, addressed by SHA-256. Identical chunks are stored once.

    store = ChunkStore(home / "chunks")
    name = store.put(data)
    store.settle()                  # now it survives a power cut
    store.get(name) == data
    missing(root, store)            # of the directory `root`

A chunk is a file named by its hash. It is written under a temporary name, fsynced and renamed, so it is complete or
absent. `settle` fsyncs many chunks together. Each read checks the hash. A corrupt chunk is removed and can be fetched
again.

Unreferenced chunks form a cache, and `drop` limits its size. The time of a chunk's last use is stored as the file's
modification time, so it survives a restart. `put` and `has` count as a use, but `get` does not. `delete` removes
chunks immediately, for when a user asks to delete the data.

One store serves one directory; all its methods may be called from any thread.
"""

from __future__ import annotations

import math
import shutil
import time
from collections.abc import Callable, Container, Iterable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from threading import Lock

from mesh.storage.files import POSIX, FileSystem, disk_errors, remove_temporaries
from wire.errors import DecodeError, DiskFull, ZenmeshError
from wire.manifest import chunks_of_page, read_root
from wire.types import MIB
from zenmesh.common.manifest import CHUNK, HASH_SIZE, MAX_SIZE, hashes_of
from zenmesh.files.trees.errors import DirectoryError

UNSETTLED = 32  # maximum number of chunks waiting for one fsync
FREE_SHARE = 10  # the cache uses at most 1/10 of the space that would be free without it
# A chunk is kept this long after its last use even if the cache is full, since its task may not be known yet. This
# uses the monotonic clock, so a suspend or a clock change does not end the grace period.
OWN_GRACE_S = 3600.0  # a command or agent stores all chunks before it references their directory
FETCHED_GRACE_S = 60.0  # a transfer references its directory first
QUIET_S = 1.0  # `delete` considers a writer finished after a pause this long
WRITING_S = 60.0  # if writers are still active, `delete` waits until a chunk has been unused for this long
KNOWN_BYTES, _PAGE_BYTES = 2 * MIB, 250  # cache size for the chunk names of manifest pages, and the overhead per page


class MissingChunk(DirectoryError):
    """A chunk is not in the store, or was damaged and removed."""

    def __init__(self, name: bytes) -> None:
        super().__init__(f"some of its data is missing on this node (chunk {name.hex()[:16]})")
        self.name = name

    def __reduce__(self) -> tuple[object, ...]:
        return MissingChunk, (self.name,)


class WrongChunk(ZenmeshError):
    """The data does not match the chunk's name."""


class ChunkStore:
    """A content-addressed store of chunks in one directory."""

    def __init__(
        self,
        directory: Path,
        fs: FileSystem = POSIX,
        clock: Callable[[], float] = time.monotonic,
        spare: int = 0,
        *,
        read_only: bool = False,
        wall: Callable[[], float] = time.time,
    ) -> None:
        """Open the store. Raises StoreError if it cannot be opened.

        `spare` is the number of bytes of disk space that the store must leave free.
        """
        self._directory = directory
        self._fs = fs
        self._clock = clock
        self._wall = wall
        self._spare = spare
        self._lock = Lock()  # guards all changes to the directory
        self._handles: dict[bytes, int] = {}  # the open files of chunks that have not been fsynced yet
        self._pages: dict[bytes, tuple[int, bytes]] = {}
        self._known_bytes = 0
        self._used: dict[bytes, float] = {}  # chunk name -> time of last use
        self._fetched: set[bytes] = set()  # chunks received from other nodes that only transfers have used
        self._opened = clock()
        self._written = -math.inf  # the time of the last use by a command or an agent
        self._read_only = read_only
        if read_only:
            return
        with disk_errors(directory):
            fs.make_directory(directory)
            remove_temporaries(directory, fs)
            fs.sync_directory(directory)  # makes the renames of a killed process durable
            self._used = dict.fromkeys(filter(None, map(_name_of, fs.names(directory))), self._opened)

    def __reduce__(self) -> tuple[object, ...]:
        """Pickle the store as a read-only copy, because only one writable store may use a directory.

        The copy supports only `get`.
        """
        return partial(ChunkStore, read_only=True), (self._directory,)

    def __contains__(self, name: bytes) -> bool:
        """Return True if the store has the chunk, and mark it as used now."""
        return self.has(name)

    def __len__(self) -> int:
        return len(self._used)

    def has(self, name: bytes, *, fetched: bool = False) -> bool:
        """Return True if the store has the chunk, and mark it as used.

        Pass `fetched=True` when checking on behalf of a transfer from a peer, rather than for a local writer.
        """
        with self._lock:
            return self._touch(name, fetched)

    def put(self, chunk: bytes, name: bytes | None = None, *, fetched: bool = False) -> bytes:
        """Store `chunk` and return its name, which is its SHA-256 hash.

        The chunk is durable once `settle` returns. Set `fetched` if the chunk came from a peer.

        Raises:
            WrongChunk: the chunk's hash is not `name`. It is not stored.
            StoreError: the write failed.
        """
        assert not self._read_only, "cannot write a chunk to a read-only store"
        assert len(chunk) <= CHUNK, f"a chunk must be at most {CHUNK} bytes"
        found = sha256(chunk).digest()
        if name is not None and found != name:
            raise WrongChunk(f"the data received for chunk {name.hex()[:16]} does not match its hash")
        name = found
        with self._lock:
            if self._touch(name, fetched):
                return name
            if self._spare and shutil.disk_usage(self._directory).free < self._spare + len(chunk):
                raise DiskFull(self._directory, f"less than {self._spare >> 20} MiB of disk space is free")
            path = self._temporary(name)
            with disk_errors(path):
                handle = self._fs.open_new(path)
                self._handles[name] = handle
                try:
                    self._fs.write(handle, chunk)
                    self._fs.start_sync(handle)
                except OSError:
                    self._give_up([name])
                    raise
            self._used[name] = self._clock()
            if fetched:
                self._fetched.add(name)
            if len(self._handles) >= UNSETTLED:
                self._settle()
        return name

    def settle(self) -> None:
        """Make all stored chunks durable.

        If this raises StoreError, the chunks that were not yet durable are lost.
        """
        with self._lock:
            self._settle()

    def get(self, name: bytes) -> bytes:
        """Return a chunk, after verifying its hash. Raises MissingChunk and StoreError."""
        was_whole = name in self._used  # otherwise this may read a partially written chunk
        chunk = self._read(name)
        if chunk is None:
            raise MissingChunk(name)
        if sha256(chunk).digest() != name:
            with self._lock:
                if was_whole and name in self._used and name not in self._handles:
                    self._remove(name)
            raise MissingChunk(name)
        return chunk

    def named_by(self, page: bytes) -> tuple[int, list[bytes]]:
        """Return the number of chunk references in a manifest page, and the distinct chunks that it references.

        Results are cached, because successive agent turns in the same repository read nearly the same pages. Raises
        MissingChunk, StoreError, or DecodeError for an invalid page.
        """
        chunk = self.get(page)  # read even if cached, to detect damage
        if (known := self._pages.get(page)) is None:
            names = chunks_of_page(chunk)
            known = len(names), b"".join(dict.fromkeys(names))
            with self._lock:
                if self._pages.setdefault(page, known) is known:
                    self._known_bytes += _PAGE_BYTES + len(known[1])
                while self._known_bytes > KNOWN_BYTES:
                    self._known_bytes -= _PAGE_BYTES + len(self._pages.pop(next(iter(self._pages)))[1])
        return known[0], hashes_of(known[1])

    def drop(self, keep: Container[bytes], idle_s: float, room: float = math.inf) -> int:
        """Evict cached chunks that are not in `keep`, and return how many were removed. Raises StoreError.

        Chunks that have been unused for `idle_s` seconds are removed. The least recently used chunks are then removed
        until the rest fit in `room` bytes. Recently used chunks are exempt for a grace period. Chunks that exist when
        the store is opened get the same grace period.
        """
        now, wall, cached, dropped = self._clock(), self._wall(), [], 0
        with disk_errors(self._directory):
            for name, used in list(self._used.items()):
                if name not in keep:
                    with suppress(FileNotFoundError):  # not settled yet, or removed meanwhile
                        size, modified = self._fs.status(self._path(name))
                        # The clock may go back.
                        cached.append((max(now - used, abs(wall - modified)), name, size, used))
            if self._spare:
                free = shutil.disk_usage(self._directory).free - self._spare
                room = min(room, (free + sum(size for _, _, size, _ in cached)) // FREE_SHARE)
        for age, name, size, used in sorted(cached):
            room -= size
            with self._lock:
                grace_s = min(idle_s, FETCHED_GRACE_S if name in self._fetched else OWN_GRACE_S)
                if (age >= idle_s or room < 0) and self._used.get(name) == used and now - used >= grace_s:
                    self._remove(name)
                    dropped += 1
        return dropped

    def delete(self, names: Container[bytes], keep: Container[bytes]) -> bool:
        """Durably remove the chunks in `names`, and other unreferenced chunks too. Raises StoreError.

        Two kinds of chunk are kept:

        - Chunks in `keep`, which are still referenced.
        - Chunks outside `names` that a local writer used within the last `OWN_GRACE_S` seconds.

        If a chunk that would be removed was used very recently, a writer may be about to reference it. In that case,
        this removes nothing and returns False, and the caller must try again with an updated `keep`.
        """
        self.settle()
        with self._lock:
            now, found = self._clock(), {name: used for name, used in self._used.items() if name not in keep}
            recent_s = WRITING_S if now - self._written < QUIET_S else QUIET_S
            found = {
                name: used
                for name, used in found.items()
                if name in names or name in self._fetched or used == self._opened or now - used >= OWN_GRACE_S
            }
        if any(now - used < recent_s and used != self._opened for used in found.values()):
            return False
        for name, used in found.items():
            with self._lock:
                if self._used.get(name) == used and name not in self._handles:
                    self._remove(name)
        with disk_errors(self._directory):
            self._fs.sync_directory(self._directory)
        return True

    def _touch(self, name: bytes, fetched: bool) -> bool:
        if not fetched:
            self._written = self._clock()
            self._fetched.discard(name)
        if name not in self._used:
            return False
        # The chunk had no known owner, and a transfer does not give it one.
        if fetched and self._used[name] == self._opened:
            self._fetched.add(name)
        self._used[name] = self._clock()
        with suppress(OSError):  # not settled yet, so it is new anyway
            self._fs.touch(self._path(name), self._wall())
        return True

    def _read(self, name: bytes) -> bytes | None:
        path = self._path(name)
        with disk_errors(path):
            for place in (path, self._temporary(name), path):  # it may be renamed meanwhile
                try:
                    return self._fs.read(place)
                except FileNotFoundError:
                    continue
        with self._lock:
            if name not in self._handles:
                self._used.pop(name, None)
        return None

    def _settle(self) -> None:
        names = list(self._handles)
        if not names:
            return
        with disk_errors(self._directory):
            try:
                for name in names:
                    self._fs.sync(self._handles[name])
                    self._fs.close(self._handles.pop(name))
                    self._fs.rename(self._temporary(name), self._path(name))
                self._fs.sync_directory(self._directory)
            except OSError:
                self._give_up(names)
                raise

    def _give_up(self, names: list[bytes]) -> None:
        """Discard chunks after a failed write or fsync, since it is unknown whether they reached the disk."""
        for name in names:
            self._used.pop(name, None)
            handle = self._handles.pop(name, None)
            if handle is not None:
                self._fs.close(handle)
                self._fs.remove(self._temporary(name))

    def _remove(self, name: bytes) -> None:
        del self._used[name]
        self._fetched.discard(name)
        with disk_errors(self._path(name)):
            self._fs.remove(self._path(name))

    def _path(self, name: bytes) -> Path:
        return self._directory / name.hex()

    def _temporary(self, name: bytes) -> Path:
        return self._directory / f".{name.hex()}.tmp"


def missing(root: bytes, store: ChunkStore, most: int = 1024, limit: int = MAX_SIZE) -> list[bytes]:
    """Return the names of up to `most` chunks of the directory `root` that are missing from `store`.

    Missing manifest pages are returned before any file content.

    Raises StoreError, or DecodeError if `root` is not a directory or its files exceed `limit` bytes.
    """
    has = partial(store.has, fetched=True)
    try:
        if not has(root):
            return [root]
        top = read_root(store.get(root))
        if (size := top.size + top.git.size) > limit:
            raise DecodeError(f"its size, {size / MIB:,.1f} MiB, exceeds the limit of {limit / MIB:,.0f} MiB")
        pages = top.page_hashes()
        lacking = [page for page in pages if not has(page)]
        if lacking:
            return lacking[:most]
        found: dict[bytes, None] = {}
        # Up to two partial chunks per file.
        left = sum(2 * part.entries + part.size // CHUNK for part in top.all_listings)
        for page in pages:
            count, names = store.named_by(page)
            left -= count
            if left < 0:
                raise DecodeError("its manifest references more chunks than its size allows")
            found |= dict.fromkeys(name for name in names if not has(name))
            if len(found) >= most:
                break
        return list(found)[:most]
    except MissingChunk as error:  # it was damaged
        return [error.name]


def chunks_of(root: bytes, store: ChunkStore) -> set[bytes]:
    """Return the names of the chunks in the directory `root`. Raises StoreError.

    Manifest pages that are missing from the store are skipped.
    """
    return chunks_of_all([root], store)


def chunks_of_all(roots: Iterable[bytes], store: ChunkStore) -> set[bytes]:
    """Return the names of the chunks in all the directories in `roots`. Shared pages are read only once."""
    found, pages = set(roots), set[bytes]()
    for root in found:
        with suppress(MissingChunk, DecodeError):
            pages.update(read_root(store.get(root)).page_hashes())
    for page in pages:
        with suppress(MissingChunk, DecodeError):
            found.update(store.named_by(page)[1])
    return found | pages


def _name_of(file: str) -> bytes | None:
    """Parse a hex file name into a chunk name. Return None for other files."""
    try:
        name = bytes.fromhex(file)
    except ValueError:
        return None
    return name if len(name) == HASH_SIZE and file == name.hex() else None
