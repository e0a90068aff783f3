"""Write a directory to the chunk store: its file contents, its manifest pages and its root chunk."""

from __future__ import annotations

from collections.abc import Iterable
from typing import IO

from msgspec.structs import astuple, replace

from zenmesh.common.manifest import (
    CHUNK,
    GIB,
    MAX_FILE,
    SMALL,
    VERSION,
    Entry,
    Kind,
    Listing,
    ManifestError,
    Root,
    encode,
    ends_page,
    ends_shared_chunk,
    shown,
)
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.store import Caps, Chunks

_ROW = 24  # the size that an entry's numeric fields count for in a page
_PENDING = 4096  # maximum number of entries waiting for a shared chunk to end


class ListingWriter:
    """Writes one sorted list of manifest entries to the chunk store. Entries must be added in sorted order."""

    def __init__(self, store: Chunks) -> None:
        self._store = store
        self._waiting: list[Entry] = []  # entries held back until the current shared chunk is stored
        self._shared = bytearray()  # contents of the small files among them
        self._page: list[Entry] = []
        self._page_size = 0
        self._pages: list[bytes] = []
        self._section = 0, 0, 0  # the entries, bytes and pages before this section
        self.entries = self.size = 0

    def add(self, entry: Entry, pieces: Iterable[bytes] | None = None) -> None:
        """Add an entry. `pieces` are the file's contents, if they are not in the store yet."""
        small = b""
        if pieces is not None:
            size, names, small = self._cut(entry.path, pieces)
            if len(self._shared) + len(small) > CHUNK:
                self._end_shared()
            entry = replace(entry, size=size, offset=len(self._shared) if small else 0, content=names)
            self._shared += small
        self.entries += 1
        self.size += entry.size
        self._waiting.append(entry)
        if not self._shared or len(self._waiting) >= _PENDING or ends_shared_chunk(entry.path, len(small)):
            self._end_shared()

    def finish(self) -> Listing:
        """Store the pending entries, and return the listing."""
        self._end_shared()
        self._end_page()
        return Listing(self.entries, self.size, b"".join(self._pages))

    def end_section(self) -> Listing:
        """End the current section of the list: store any pending entries, and return the section's listing."""
        self._end_shared()
        self._end_page()
        (entries, size, pages), self._section = self._section, (self.entries, self.size, len(self._pages))
        return Listing(self.entries - entries, self.size - size, b"".join(self._pages[pages:]))

    def add_section(self, section: Listing) -> None:
        """Add a section that `end_section` returned earlier. The store must still hold its chunks."""
        self.end_section()
        self._pages.append(section.pages)
        self.entries += section.entries
        self.size += section.size
        self.end_section()

    def _cut(self, path: bytes, pieces: Iterable[bytes]) -> tuple[int, bytes, bytes]:
        """Split a file into chunks, and return `(size, chunk_hashes, contents)`.

        A large file's chunks are stored immediately, and `contents` is empty. A small file is not stored yet:
        `chunk_hashes` is empty, and the caller adds `contents` to a chunk that several small files share.
        """
        size, names, rest = 0, [], b""
        for piece in pieces:
            size, rest = size + len(piece), rest + piece
            if size > MAX_FILE:
                raise ManifestError(f"{shown(path)} exceeds the file size limit of {MAX_FILE // GIB} GiB")
            if whole := len(rest) - len(rest) % CHUNK:
                names += [self._store.put(rest[at : at + CHUNK]) for at in range(0, whole, CHUNK)]
                rest = rest[whole:]
        if size < SMALL:
            return size, b"", rest
        return size, b"".join(names) + (self._store.put(rest) if rest else b""), b""

    def _end_shared(self) -> None:
        name = self._store.put(bytes(self._shared)) if self._shared else b""
        for entry in self._waiting:
            if entry.size and not entry.content:
                entry = replace(entry, content=name)
            self._page.append(entry)
            self._page_size += len(entry.path) + len(entry.content) + len(entry.target) + _ROW
            if ends_page(entry.path, self._page_size):
                self._end_page()
        self._waiting, self._shared = [], bytearray()

    def _end_page(self) -> None:
        if self._page:
            rows = [astuple(entry)[:5] if entry.mode is None and not entry.target else entry for entry in self._page]
            self._pages.append(self._store.put(encode([rows])))
            self._page, self._page_size = [], 0


class Packer:
    """Writes the manifest of one directory. Entries must be added in sorted order, but deletions may come last."""

    def __init__(self, store: Chunks, caps: Caps | None = None) -> None:
        self._store = store
        self._caps = caps or Caps()
        self._common = ListingWriter(store)
        self._extra = ListingWriter(store)

    def add(self, entry: Entry, pieces: Iterable[bytes] | None = None) -> None:
        """Add an entry with its contents.

        Raises ManifestError, without reading the contents, if the entry would exceed the size or entry count limits.
        """
        self._caps.check(self._common.entries + self._extra.entries + 1, self._common.size + entry.size)
        (self._extra if entry.is_extra else self._common).add(entry, pieces)

    def end_section(self) -> Listing:
        """End the current section and return it.

        Deletions, and symlinks that point outside the directory, are not part of any section.
        """
        return self._common.end_section()

    def add_section(self, section: Listing) -> None:
        """Add a section that `end_section()` returned earlier.

        Raises ManifestError if it exceeds the directory's limits.
        """
        self._common.add_section(section)
        self._caps.check(self._common.entries + self._extra.entries, self._common.size)

    def finish(self, **more: object) -> bytes:
        """Store everything durably, and return the root hash. `more` contains additional `Root` fields."""
        common = self._common.finish()
        plain = Root(VERSION, common.entries, common.size, common.pages)
        root = replace(plain, extra=self._extra.finish(), **more)
        chunk = encode(astuple(root)[:4] if root == plain else root)
        if len(chunk) > CHUNK:
            raise ManifestError("the manifest is too large")
        name = self._store.put(chunk)
        self._store.settle()
        return name


def pack_file(name: str, source: IO[bytes] | bytes, store: Chunks) -> bytes:
    """Store a directory with the single file `name`, and return its root. Raises DirectoryError."""
    packer = Packer(store)
    with as_directory_error(name):
        pieces = [source] if isinstance(source, bytes) else iter(lambda: source.read(CHUNK), b"")
        packer.add(Entry(name.encode(), Kind.FILE), pieces)
        return packer.finish()
