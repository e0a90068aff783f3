"""The manifest of a directory: the format of files in a chunk store and between nodes.

Everything is a chunk of up to 1 MiB, named by its SHA-256. One chunk, the root, names the pages of the manifest; the
pages name the chunks with the contents. So 32 bytes name a whole directory, and two directories share equal chunks.

    root = [version, entries, bytes, hashes of pages]           deterministic CBOR, as the pages
    page = [[path, kind, size, offset, content], …]             a part of the entries, in the order of their paths

`content` is the target of a symbolic link, or the hashes of a file's chunks, concatenated. Small files share
a chunk, and each begins at its `offset`. Paths are bytes, like names on disk, with `/` as separator.

Version 2 only appends fields, so one root serves old and new nodes. Entries gain a mode, a time and the exact target
of a link. Entries that version 1 would refuse (deletions, links that lead out) have pages of their own, `Root.extra`.

This module is pure. Clients read manifests too, so it lives here; `wire.manifest` is the node's view of it.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from enum import IntEnum
from hashlib import sha256
from typing import Annotated, NoReturn, TypeVar

import cbor2
import msgspec
from msgspec import Meta

from zenmesh.common.structs import prepare

KIB, MIB, GIB = 1 << 10, 1 << 20, 1 << 30
CHUNK = 1 * MIB  # bytes of content in one chunk at most
HASH_SIZE = 32
SMALL = 256 * KIB  # files below this size share chunks
MAX_FILE = 16 * GIB  # bytes of one file: its hashes must fit into a page
MAX_DEPTH = 200  # directories within each other
MAX_ENTRIES = 1_000_000  # of one directory
MAX_SIZE = 64 * GIB  # bytes of all its files
MAX_PATH = 4096  # bytes of a path, and of the target of a link
VERSION = 1  # in `Root.version`: the oldest version that can read the root

# Where a shared chunk or a page ends depends on the paths in it, so that one new file moves few of the later ends.
_PAGE = 128 * KIB  # bytes of entries after which a page ends at the latest
_PAGE_ENDS = 1024  # on average, one path in this many ends a page
_SHARED_ENDS = 512 * KIB  # a shared chunk ends after about this many bytes

# The CBOR heads of three arrays (a page, its entries, the first of them), and of a byte string: RFC 8949, section 3.
_BEFORE_FIRST_PATH = re.compile(rb"(?:[\x81-\x97]|\x98.|\x99..|\x9a....){3}([\x41-\x57]|\x58.|\x59..)", re.DOTALL)
_NO_NAMES = frozenset((b"", b".", b".."))

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
StructT = TypeVar("StructT", bound=msgspec.Struct)


class ManifestError(ValueError):
    """A root or a page breaks the rules of this format."""


class Kind(IntEnum):
    """The type of an entry."""

    DIRECTORY = 0
    FILE = 1
    PROGRAM = 2  # a file that can be executed
    LINK = 3
    DELETED = 4  # in a change: this path is gone


FILES = (Kind.FILE, Kind.PROGRAM)


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One file, directory or symbolic link."""

    path: bytes
    kind: Kind
    size: Natural = 0  # bytes of a file
    offset: Natural = 0  # of its first byte in its first chunk
    content: bytes = b""  # of a link: its target as `stays_inside` accepts it, or empty if it leads out
    mode: Annotated[int, Meta(ge=0, le=0o777)] | None = None
    mtime_ns: Natural | None = None
    target: bytes = b""  # the exact target of a link, if that is not `content`

    @property
    def is_extra(self) -> bool:
        """Whether version 1 would refuse this entry."""
        return self.kind is Kind.DELETED or (self.kind is Kind.LINK and not self.content)

    def chunks(self) -> Iterator[tuple[bytes, int, int]]:
        """Yield the hash of each chunk, with the offset and length of the file's part in it."""
        left, offset = self.size, self.offset
        for at in range(0, len(self.content), HASH_SIZE):
            length = min(left, CHUNK - offset)
            yield self.content[at : at + HASH_SIZE], offset, length
            left, offset = left - length, 0


class Page(msgspec.Struct, frozen=True, array_like=True):
    """One chunk of a manifest's entries."""

    entries: tuple[Entry, ...]


class Listing(msgspec.Struct, frozen=True, array_like=True):
    """A sorted list of entries, by the hashes of its pages."""

    entries: Natural = 0
    size: Natural = 0  # bytes of all files
    pages: bytes = b""


class Checkout(msgspec.Struct, frozen=True, array_like=True):
    """The position of a directory in its git repository."""

    prefix: bytes = b""  # from the top of the repository: empty, or with a final slash
    ignores: tuple[bytes, ...] = ()  # outside ignore rules, for each level from the top down to this directory
    submodules: tuple[bytes, ...] = ()  # subdirectories in which `ignores` do not apply
    submodule_ignores: tuple[bytes, ...] = ()  # the outside ignore rules of each submodule


class Root(msgspec.Struct, frozen=True, array_like=True):
    """The first chunk of a directory: its size, and the hashes of the pages."""

    version: Natural
    entries: Natural
    size: Natural  # bytes of all files
    pages: bytes
    extra: Listing = Listing()  # deletions, and links that lead out
    local: Listing = Listing()  # the sender's own versions, where the tree has unapplied changes
    origin: bytes = b""  # distinguishes equal trees that come from different directories
    checkout: Checkout | None = None
    rules: bytes = b""  # distinguishes equal trees that were selected by different rules
    git: Listing = Listing()  # history and commits (`zenmesh.files.git.commits`); old nodes ignore this field

    @property
    def listings(self) -> tuple[Listing, Listing, Listing]:
        """Return the main listing, which every version reads, followed by `extra` and `local`."""
        return Listing(self.entries, self.size, self.pages), self.extra, self.local

    @property
    def all_listings(self) -> tuple[Listing, ...]:
        return *self.listings, self.git

    def page_hashes(self) -> list[bytes]:
        """The hashes of all pages, in order."""
        return hashes_of(self.pages + self.extra.pages + self.local.pages + self.git.pages)


def encode(value: object) -> bytes:
    """Return structs, lists, numbers and bytes as deterministic CBOR."""
    return cbor2.dumps(msgspec.to_builtins(value, builtin_types=(bytes,)), canonical=True)


def _decode(chunk: bytes, kind: type[StructT]) -> StructT:
    try:
        value = cbor2.loads(chunk, max_depth=4, semantic_decoders=defaultdict(lambda: _refuse_tag))
        if cbor2.dumps(value, canonical=True) != chunk:
            raise ManifestError("not deterministic CBOR")
        return msgspec.convert(value, kind, builtin_types=(bytes,))
    except (cbor2.CBORError, msgspec.ValidationError) as error:
        raise ManifestError(f"not a {kind.__name__}: {error}") from error


def _refuse_tag(*_arguments: object) -> NoReturn:
    raise ManifestError("CBOR tags are not allowed here")


def hashes_of(joined: bytes) -> list[bytes]:
    return [joined[at : at + HASH_SIZE] for at in range(0, len(joined), HASH_SIZE)]


def read_root(chunk: bytes) -> Root:
    """The root in `chunk`; raises ManifestError."""
    root = _decode(chunk, Root)
    if root.version != VERSION:
        raise ManifestError(f"a directory of format {root.version}; this version reads {VERSION}: update it")
    for listing in root.all_listings:
        if len(listing.pages) % HASH_SIZE or len(listing.pages) // HASH_SIZE > listing.entries:
            raise ManifestError("not the root of a directory")
        check_size(listing.entries, listing.size)
    if root.checkout is not None:
        check_path(root.checkout.prefix + b"file")
        for path in root.checkout.submodules:
            check_path(path)
    return root


def check_size(entries: int, size: int) -> None:
    """Raise ManifestError for a directory that is too large to travel."""
    if entries > MAX_ENTRIES:
        raise ManifestError(f"it has {entries} entries; at most {MAX_ENTRIES} are allowed")
    if size > MAX_SIZE:
        raise ManifestError(f"it has {size / GIB:.1f} GiB; at most {MAX_SIZE // GIB} GiB are allowed")


def read_page(chunk: bytes) -> tuple[Entry, ...]:
    """Return the entries in `chunk`, each one validated. Raises ManifestError."""
    entries = _decode(chunk, Page).entries
    for entry in entries:
        _check(entry)
    return entries


def start_of_page(chunk: bytes) -> bytes:
    """Return the `order` of a page's first entry, for a search. The rest is not read. Raises ManifestError."""
    if (heads := _BEFORE_FIRST_PATH.match(chunk)) is None:
        raise ManifestError("a page of its list of files is empty or damaged")
    size = int.from_bytes(heads[1][1:]) or heads[1][0] - 0x40
    return order(Entry(chunk[heads.end() : heads.end() + size], Kind.FILE))


def chunks_of_page(chunk: bytes) -> list[bytes]:
    """The hashes of all contents that a page names; raises ManifestError."""
    files = (entry for entry in read_page(chunk) if entry.kind in FILES)
    return [name for entry in files for name in hashes_of(entry.content)]


def in_order(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield the entries of a whole directory. Raises ManifestError unless each comes once, after its parent."""
    last: list[bytes] = []
    parents = 0  # this many parts of `last` are directories
    for entry in entries:
        parts = entry.path.split(b"/")
        if parts <= last:
            raise ManifestError(f"{shown(entry.path)} is out of order")
        if parts[:-1] != last[: len(parts) - 1] or len(parts) - 1 > parents:
            raise ManifestError(f"{shown(entry.path)} has no parent directory")
        last, parents = parts, len(parts) - (entry.kind is not Kind.DIRECTORY)
        yield entry


def position(path: bytes) -> bytes:
    """Return the key that paths are sorted by: the path, with a separator that sorts before all other bytes."""
    return path.replace(b"/", b"\0")


def order(entry: Entry) -> bytes:
    """Return the key that entries are sorted by."""
    return position(entry.path)


def check_path(path: bytes) -> None:
    """Raise ManifestError unless `path` names something inside a directory."""
    parts = path.split(b"/")
    if 0 in path or not _NO_NAMES.isdisjoint(parts) or len(parts) > MAX_DEPTH or len(path) > MAX_PATH:
        raise ManifestError(f"{shown(path)} is not a path inside a directory")


def _check(entry: Entry) -> None:
    """Raise ManifestError for an entry that could do harm, or that has two encodings."""
    check_path(entry.path)
    size, offset, content, target = entry.size, entry.offset, entry.content, entry.target
    if entry.kind in FILES:
        sound = size <= MAX_FILE and offset < (CHUNK if 0 < size < SMALL else 1) and not target
        sound = sound and len(content) == -(-(offset + size) // CHUNK) * HASH_SIZE
    elif entry.kind is Kind.LINK:
        if (content or not target) and not stays_inside(entry.path, content):
            raise ManifestError(f"the link {shown(entry.path)} leads to {shown(content)}, outside the directory")
        sound = not (size or offset or 0 in target) and max(len(content), len(target)) <= MAX_PATH
    else:
        sound = not (size or offset or content or target)
    if not sound:
        raise ManifestError(f"{shown(entry.path)} does not have the contents that it claims")


def stays_inside(path: bytes, target: bytes) -> bool:
    """Whether a link at `path` with this target cannot lead out of the directory, whatever other links there are.

    The target may have `..` only at its start, and at most once for each directory above the link.
    """
    if target in (b".", b"") or b"\0" in target:
        return target == b"."
    parts = target.split(b"/")
    ups = next((at for at, part in enumerate(parts) if part != b".."), len(parts))
    return ups <= path.count(b"/") and _NO_NAMES.isdisjoint(parts[ups:])


def shown(path: bytes) -> str:
    """Format a path for display: escape bytes that are not text, and shorten a very long one."""
    text = (path if len(path) <= 300 else path[:150] + b"..." + path[-150:]).decode("utf-8", "backslashreplace")
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def ends_shared_chunk(path: bytes, size: int) -> bool:
    """Return True if a shared chunk ends after this file. That is more likely for a larger file."""
    return _draw(path) * _SHARED_ENDS < size << 32


def ends_page(path: bytes, size: int) -> bool:
    """Return True if a page ends after this entry, when it has `size` bytes."""
    return size >= _PAGE or _draw(path) * _PAGE_ENDS < 1 << 32


def _draw(path: bytes) -> int:
    return int.from_bytes(sha256(path).digest()[:4], "big")


prepare(Root, Page)
