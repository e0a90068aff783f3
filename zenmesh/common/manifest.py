"""Directory manifests: the format in which files are kept in a chunk store and sent between nodes.

Everything is a chunk of up to 1 MiB, addressed by its SHA-256. One chunk, the root, lists the manifest's pages, and
the pages list the content chunks. A 32-byte hash therefore identifies a whole directory, and directories share equal
chunks.

    root = [version, entries, bytes, hashes of pages]           deterministic CBOR, like the pages
    page = [[path, kind, size, offset, content], …]             a run of entries, sorted by path

`content` is a symlink's target, or the concatenated hashes of a file's chunks. Small files share a chunk, and each
starts at its `offset`. Paths are bytes, like file names on disk, with `/` as the separator.

Version 2 only appends fields, so the same root works for old and new nodes. Entries gain a mode, a modification time
and the exact symlink target. Entries that version 1 would reject (deletions, and symlinks that point outside the
directory) are stored in separate pages, `Root.extra`.

This module is pure. It lives here because clients also read manifests. The node imports it through `wire.manifest`.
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
CHUNK = 1 * MIB  # maximum bytes of content per chunk
HASH_SIZE = 32
SMALL = 256 * KIB  # files below this size share chunks
MAX_FILE = 16 * GIB  # bytes per file, limited because its hashes must fit in one page
MAX_DEPTH = 200  # levels of nested directories
MAX_ENTRIES = 1_000_000  # entries per manifest
MAX_SIZE = 64 * GIB  # total bytes per manifest
MAX_PATH = 4096  # bytes per path or symlink target
VERSION = 1  # in `Root.version`: the oldest version that can read the root

# The boundaries of shared chunks and pages are derived from the paths, so adding a file shifts few later ones.
_PAGE = 128 * KIB  # a page always ends once its entries reach this many bytes
_PAGE_ENDS = 1024  # on average, one path in this many ends a page
_SHARED_ENDS = 512 * KIB  # a shared chunk ends after about this many bytes

# The CBOR heads of three arrays (a page, its entries, the first of them), and of a byte string: RFC 8949, section 3.
_BEFORE_FIRST_PATH = re.compile(rb"(?:[\x81-\x97]|\x98.|\x99..|\x9a....){3}([\x41-\x57]|\x58.|\x59..)", re.DOTALL)
_NO_NAMES = frozenset((b"", b".", b".."))

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]
StructT = TypeVar("StructT", bound=msgspec.Struct)


class ManifestError(ValueError):
    """A root or a page violates the manifest format."""


class Kind(IntEnum):
    """The type of an entry."""

    DIRECTORY = 0
    FILE = 1
    PROGRAM = 2  # an executable file
    LINK = 3
    DELETED = 4  # in a set of changes: this path was deleted


FILES = (Kind.FILE, Kind.PROGRAM)


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One file, directory or symbolic link."""

    path: bytes
    kind: Kind
    size: Natural = 0  # file size in bytes
    offset: Natural = 0  # position of the file's first byte in its first chunk
    content: bytes = b""  # for a symlink: its target if `stays_inside` accepts it, or empty if it points outside
    mode: Annotated[int, Meta(ge=0, le=0o777)] | None = None
    mtime_ns: Natural | None = None
    target: bytes = b""  # a symlink's exact target, if it differs from `content`

    @property
    def is_extra(self) -> bool:
        """Whether this entry is invalid in manifest format version 1, and so belongs in `Root.extra`."""
        return self.kind is Kind.DELETED or (self.kind is Kind.LINK and not self.content)

    def chunks(self) -> Iterator[tuple[bytes, int, int]]:
        """For each of the file's chunks, yield its hash and the offset and length of the file's data within it."""
        left, offset = self.size, self.offset
        for at in range(0, len(self.content), HASH_SIZE):
            length = min(left, CHUNK - offset)
            yield self.content[at : at + HASH_SIZE], offset, length
            left, offset = left - length, 0


class Page(msgspec.Struct, frozen=True, array_like=True):
    """One chunk of a manifest's entries."""

    entries: tuple[Entry, ...]


class Listing(msgspec.Struct, frozen=True, array_like=True):
    """A sorted list of entries, stored as the hashes of its pages."""

    entries: Natural = 0
    size: Natural = 0  # bytes of all files
    pages: bytes = b""


class Checkout(msgspec.Struct, frozen=True, array_like=True):
    """The location of a directory within its git repository."""

    prefix: bytes = b""  # path from the repository root: empty, or ending in a slash
    ignores: tuple[bytes, ...] = ()  # external ignore rules, one per level from the repository root to this directory
    submodules: tuple[bytes, ...] = ()  # subdirectories in which `ignores` do not apply
    submodule_ignores: tuple[bytes, ...] = ()  # the external ignore rules of each submodule


class Root(msgspec.Struct, frozen=True, array_like=True):
    """The root chunk of a manifest: the directory's size and the hashes of its pages."""

    version: Natural
    entries: Natural
    size: Natural  # bytes of all files
    pages: bytes
    extra: Listing = Listing()  # deletions, and symlinks that point outside the directory
    local: Listing = Listing()  # the sender's own versions, where the tree has unapplied changes
    origin: bytes = b""  # distinguishes equal trees that come from different directories
    checkout: Checkout | None = None
    rules: bytes = b""  # distinguishes equal trees that were selected by different rules
    git: Listing = Listing()  # history and commits (`zenmesh.files.git.commits`)

    @property
    def listings(self) -> tuple[Listing, Listing, Listing]:
        """Return the root's three listings: the main listing, `extra` and `local`.

        Only the main listing is visible to readers of manifest format version 1.
        """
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
        raise ManifestError(f"invalid {kind.__name__}: {error}") from error


def _refuse_tag(*_arguments: object) -> NoReturn:
    raise ManifestError("CBOR tags are not allowed here")


def hashes_of(joined: bytes) -> list[bytes]:
    return [joined[at : at + HASH_SIZE] for at in range(0, len(joined), HASH_SIZE)]


def read_root(chunk: bytes) -> Root:
    """Decode and validate a root chunk. Raises ManifestError."""
    root = _decode(chunk, Root)
    if root.version != VERSION:
        raise ManifestError(
            f"unsupported manifest version {root.version} (this release reads version {VERSION}): upgrade zenmesh"
        )
    for listing in root.all_listings:
        if len(listing.pages) % HASH_SIZE or len(listing.pages) // HASH_SIZE > listing.entries:
            raise ManifestError("invalid manifest root")
        check_size(listing.entries, listing.size)
    if root.checkout is not None:
        check_path(root.checkout.prefix + b"file")
        for path in root.checkout.submodules:
            check_path(path)
    return root


def check_size(entries: int, size: int) -> None:
    """Raise ManifestError if a directory is too large to send."""
    if entries > MAX_ENTRIES:
        raise ManifestError(f"it contains {entries} entries, which exceeds the limit of {MAX_ENTRIES}")
    if size > MAX_SIZE:
        raise ManifestError(f"it is {size / GIB:.1f} GiB, which exceeds the limit of {MAX_SIZE // GIB} GiB")


def read_page(chunk: bytes) -> tuple[Entry, ...]:
    """Return the entries in `chunk`, each one validated. Raises ManifestError."""
    entries = _decode(chunk, Page).entries
    for entry in entries:
        _check(entry)
    return entries


def start_of_page(chunk: bytes) -> bytes:
    """Return the sort key of a page's first entry without decoding the rest, for searching. Raises ManifestError."""
    if (heads := _BEFORE_FIRST_PATH.match(chunk)) is None:
        raise ManifestError("a page of the manifest is empty or corrupt")
    size = int.from_bytes(heads[1][1:]) or heads[1][0] - 0x40
    return order(Entry(chunk[heads.end() : heads.end() + size], Kind.FILE))


def chunks_of_page(chunk: bytes) -> list[bytes]:
    """Return the hashes of all content chunks that a page refers to. Raises ManifestError."""
    files = (entry for entry in read_page(chunk) if entry.kind in FILES)
    return [name for entry in files for name in hashes_of(entry.content)]


def in_order(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield a directory's entries, checking their order.

    Raises ManifestError if an entry is out of order, is a duplicate, or is not preceded by its parent directory.
    """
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
    """Return the sort key for a path.

    Each `/` is replaced by a zero byte, so that the separator sorts first.
    """
    return path.replace(b"/", b"\0")


def order(entry: Entry) -> bytes:
    """Return the key that entries are sorted by."""
    return position(entry.path)


def check_path(path: bytes) -> None:
    """Raise ManifestError unless `path` is a valid relative path that stays inside the directory."""
    parts = path.split(b"/")
    if 0 in path or not _NO_NAMES.isdisjoint(parts) or len(parts) > MAX_DEPTH or len(path) > MAX_PATH:
        raise ManifestError(f"{shown(path)} is not a valid path inside the directory")


def _check(entry: Entry) -> None:
    """Raise ManifestError for an entry that is unsafe or not canonically encoded."""
    check_path(entry.path)
    size, offset, content, target = entry.size, entry.offset, entry.content, entry.target
    if entry.kind in FILES:
        sound = size <= MAX_FILE and offset < (CHUNK if 0 < size < SMALL else 1) and not target
        sound = sound and len(content) == -(-(offset + size) // CHUNK) * HASH_SIZE
    elif entry.kind is Kind.LINK:
        if (content or not target) and not stays_inside(entry.path, content):
            raise ManifestError(
                f"the symlink {shown(entry.path)} points to {shown(content)}, which is outside the directory"
            )
        sound = not (size or offset or 0 in target) and max(len(content), len(target)) <= MAX_PATH
    else:
        sound = not (size or offset or content or target)
    if not sound:
        raise ManifestError(f"the manifest entry for {shown(entry.path)} is inconsistent")


def stays_inside(path: bytes, target: bytes) -> bool:
    """Return True if a symlink at `path` that points to `target` cannot lead outside the manifest's directory.

    `..` components are allowed only at the start of the target, so that other symlinks cannot affect the result. The
    number of `..` components must not exceed the symlink's depth in the directory.
    """
    if target in (b".", b"") or b"\0" in target:
        return target == b"."
    parts = target.split(b"/")
    ups = next((at for at, part in enumerate(parts) if part != b".."), len(parts))
    return ups <= path.count(b"/") and _NO_NAMES.isdisjoint(parts[ups:])


def shown(path: bytes) -> str:
    """Format a path for display: escape bytes that are not text, and shorten the path if it is very long."""
    text = (path if len(path) <= 300 else path[:150] + b"..." + path[-150:]).decode("utf-8", "backslashreplace")
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def ends_shared_chunk(path: bytes, size: int) -> bool:
    """Return True if this small file should be the last one packed into the current shared chunk.

    The result is pseudo-random, based on a hash of the path. The larger the file, the more likely it is to end the
    chunk.
    """
    return _draw(path) * _SHARED_ENDS < size << 32


def ends_page(path: bytes, size: int) -> bool:
    """Return True if the entry at `path` should be the last one on the current manifest page.

    `size` is the page's size so far, in bytes.
    """
    return size >= _PAGE or _draw(path) * _PAGE_ENDS < 1 << 32


def _draw(path: bytes) -> int:
    return int.from_bytes(sha256(path).digest()[:4], "big")


prepare(Root, Page)
