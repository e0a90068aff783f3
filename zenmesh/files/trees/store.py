"""Read manifests and file contents from a chunk store, without trusting their author."""

from __future__ import annotations

import heapq
import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from itertools import takewhile
from typing import Protocol

from zenmesh.common.manifest import (
    FILES,
    MAX_ENTRIES,
    MAX_SIZE,
    Entry,
    Kind,
    Listing,
    ManifestError,
    Root,
    hashes_of,
    in_order,
    order,
    position,
    read_page,
    read_root,
    shown,
    start_of_page,
)
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.memo import remembered

WRONG_SIZE = "the directory's size does not match its manifest"


class Chunks(Protocol):
    """The interface of a chunk store, which is either the node's own store or a connection to it.

    This package does not catch or wrap the store's errors.
    """

    def put(self, chunk: bytes) -> bytes: ...
    def settle(self) -> None: ...
    def get(self, name: bytes) -> bytes: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class Caps:
    """The limits on a directory's size and number of entries."""

    entries: int = MAX_ENTRIES
    size: int = MAX_SIZE  # bytes of all files

    def check(self, entries: int, size: int) -> None:
        if entries > self.entries or entries > MAX_ENTRIES:
            raise ManifestError(
                f"it contains {entries} entries, which exceeds the limit of {min(self.entries, MAX_ENTRIES)}"
            )
        if size > self.size or size > MAX_SIZE:
            raise ManifestError(f"it is {size} bytes, which exceeds the limit of {min(self.size, MAX_SIZE)}")


class Contents:
    """Reads file contents from a store, caching recent chunks because small files share them."""

    def __init__(self, store: Chunks) -> None:
        self._get = lru_cache(maxsize=4)(store.get)

    @property
    def loads(self) -> int:
        """The number of chunk reads from the store so far."""
        return self._get.cache_info().misses

    def of(self, entry: Entry) -> Iterator[bytes]:
        """Yield the bytes of a file. Raises ManifestError."""
        for name, offset, length in entry.chunks():
            piece = self._get(name)[offset : offset + length]
            if len(piece) != length:
                raise ManifestError(f"{shown(entry.path)} is shorter than its manifest entry specifies")
            yield piece


def root_of(name: bytes, store: Chunks) -> Root:
    """Read and return the root chunk of a stored directory's manifest. Raises ManifestError."""
    return remembered(("root", name), lambda: read_root(store.get(name)))


def page_of(name: bytes, store: Chunks) -> tuple[Entry, ...]:
    """Return the entries of one page. Raises ManifestError."""
    return remembered(name, lambda: read_page(store.get(name)))


def listed(listing: Listing, store: Chunks) -> Iterator[Entry]:
    """Yield the entries of a listing.

    Raises ManifestError if their count or total size differs from the declared value.
    """
    count = size = 0
    for entry in (entry for page in hashes_of(listing.pages) for entry in page_of(page, store)):
        count, size = count + 1, size + entry.size
        if count > listing.entries or size > listing.size:
            break
        yield entry
    if (count, size) != (listing.entries, listing.size):
        raise ManifestError(WRONG_SIZE)


def entries_of(root: bytes, store: Chunks, caps: Caps | None = None) -> Iterator[Entry]:
    """Yield the validated files, directories and symlinks of `root`, in order. Raises ManifestError."""
    common, extra, _ = root_of(root, store).listings
    (caps or Caps()).check(common.entries + extra.entries, common.size + extra.size)
    entries = heapq.merge(listed(common, store), listed(extra, store), key=order)
    return in_order(entry for entry in entries if entry.kind is not Kind.DELETED)


class Entries(Mapping[bytes, Entry]):
    """The entries of a locally packed directory, keyed by path.

    A lookup reads only a few pages. Raises ManifestError.
    """

    def __init__(self, root: bytes, store: Chunks) -> None:
        common, extra, _ = root_of(root, store).listings
        self._root, self._store = root, store
        self._names = hashes_of(common.pages)
        self._pages: dict[bytes, tuple[Entry, ...]] = {}  # those that were read
        self._starts: dict[bytes, bytes] = {}
        self.extra = [entry for entry in listed(extra, store) if entry.kind is not Kind.DELETED]
        self._read = {entry.path: entry for entry in self.extra}
        self._count = common.entries + len(self._read)

    def __getitem__(self, path: bytes) -> Entry:
        if path in self._read or not self._names:
            return self._read[path]
        self._page(self.page_for(path))
        return self._read[path]

    def __iter__(self) -> Iterator[bytes]:
        return (entry.path for entry in entries_of(self._root, self._store))

    def __len__(self) -> int:
        return self._count

    def page_for(self, path: bytes) -> bytes:
        """Return the hash of the page that contains or would contain `path`, or b"" if there are no pages."""
        after = bisect_right(self._names, order(Entry(path, Kind.FILE)), lo=1, key=self._start)
        return self._names[after - 1] if self._names else b""

    def below(self, directory: bytes) -> Iterator[Entry]:
        """Yield the files and symlinks below `directory`, or all of them if `directory` is b"".

        Pages are read on demand.
        """
        return (entry for entry in self.all_below(directory) if entry.kind is not Kind.DIRECTORY)

    def all_below(self, directory: bytes) -> Iterator[Entry]:
        """Like `below`, but including directories."""
        prefix = directory + b"/" if directory else b""
        start = position(prefix)
        first = bisect_right(self._names, start, lo=1, key=self._start) - 1 if self._names else 0
        pages = map(self._page, self._names[first:])
        entries = (page[at] for page in pages for at in range(bisect_left(page, start, key=order), len(page)))
        yield from takewhile(lambda entry: entry.path.startswith(prefix), entries)
        yield from (entry for entry in self.extra if entry.path.startswith(prefix))

    def _start(self, name: bytes) -> bytes:
        if name not in self._starts:
            self._starts[name] = remembered(("start", name), lambda: start_of_page(self._store.get(name)))
        return self._starts[name]

    def _page(self, name: bytes) -> tuple[Entry, ...]:
        if name not in self._pages:
            if not (entries := page_of(name, self._store)):
                raise ManifestError("a page of the manifest is empty")
            self._pages[name] = entries
            self._read.update((entry.path, entry) for entry in entries)
        return self._pages[name]


def deleted(root: bytes, store: Chunks) -> list[str]:
    """Return the paths that are deleted by the set of changes stored as `root`. Raises DirectoryError."""
    with as_directory_error():
        extra = listed(root_of(root, store).extra, store)
        return [os.fsdecode(entry.path) for entry in extra if entry.kind is Kind.DELETED]


def size_of(root: bytes, store: Chunks) -> int:
    """Return the total size of the files and git data in `root`, in bytes. Raises DirectoryError."""
    with as_directory_error():
        top = root_of(root, store)
        return top.size + top.git.size


def read_file(root: bytes, store: Chunks) -> Iterator[bytes]:
    """Yield the bytes of the only file in `root`. Raises DirectoryError."""
    with as_directory_error():
        entries = list(entries_of(root, store, Caps(entries=1)))
        if not entries or entries[0].kind not in FILES:
            raise ManifestError("expected exactly one file")
        yield from Contents(store).of(entries[0])
