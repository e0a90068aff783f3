"""Packs a repository without reading the files that have not changed since it was last sent.

The walk is cut into sections, each with pages and chunks of its own. The cache names them by a hash of the paths,
inodes, sizes and times in the section. The root is the same with and without the cache.
"""

from __future__ import annotations

import os
import time
import zlib
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from operator import attrgetter
from pathlib import Path

import msgspec
from msgspec.structs import replace

from zenmesh._manifest import FILES, HASH_SIZE, MIB, Checkout, Entry, Kind, Listing, hashes_of
from zenmesh._structs import prepare
from zenmesh._waiting import pause
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.comparison import Comparison
from zenmesh.files.borrower.modes import kinds_in_git
from zenmesh.files.trees.disk import REPLACED, Found, parent_of
from zenmesh.files.trees.errors import Report
from zenmesh.files.trees.node import NodeChunks
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.packing import Reader
from zenmesh.files.trees.store import Chunks

RACY_NS = 2 * 10**9  # a younger file can change without new timestamps, because some clocks tick only every 2 s
SECTION_ENTRIES, SECTION_SIZE = 512, 16 * MIB  # a section ends after about this much
_STAMP = attrgetter("st_mode", "st_ino", "st_size", "st_mtime_ns", "st_ctime_ns")


class _Section(msgspec.Struct, array_like=True):
    listing: Listing
    chunks: bytes  # the hashes of its pages and contents


def ends_section(path: bytes, size: int) -> bool:
    """Return True if a section ends after this entry. No other entry counts, so an edit affects only its section."""
    return zlib.crc32(path) * SECTION_SIZE < (SECTION_SIZE // SECTION_ENTRIES + size) << 32


def pack_repository(
    directory: Path,
    top: int,
    chosen: Iterable[Found],
    store: Chunks,
    report: Report,
    checkout: Checkout,
    comparison: Comparison | None = None,
    **more: object,
) -> bytes:
    """Store what a walk chooses below `directory`, which is open as `top`, and return the root.

    `comparison` becomes stale if a file may have changed since two seconds before it began.
    """
    origin = origins.name_of(directory)
    file = origins.state_directory() / "stat-cache" / origin.hex()
    new, settled = dict[bytes, _Section](), (comparison.began_ns if comparison else time.time_ns()) - RACY_NS
    kinds = kinds_in_git(directory)
    sections = {_key_of(section, kinds): section for section in _sections(chosen)}
    is_top_recent = os.fstat(top).st_ctime_ns >= settled  # no section shows a deletion there
    old = _load(file, sections, store) if isinstance(store, NodeChunks) else {}
    packer = Packer(noting := _NotingStore(store))
    reader = _SectionReader(directory, packer, report)
    reader.kinds = kinds
    try:
        for key, section in sections.items():
            if key in old:
                packer.add_section(old[key].listing)
                continue
            noting.names.clear()
            as_listed, listing = reader.read_section(top, section), packer.end_section()
            if as_listed and all(max(one.status.st_mtime_ns, one.status.st_ctime_ns) < settled for one in section):
                new[key] = _Section(listing, b"".join(noting.names))
            pause()
    finally:
        if new and isinstance(store, NodeChunks):  # also after a stop: `_load` asks which chunks have arrived
            data = msgspec.msgpack.encode(old | new)
            origins.write_note(file, sha256(data).digest() + data)
    if comparison and (is_top_recent or len(old) + len(new) < len(sections)):
        comparison.is_stale = True
    return packer.finish(origin=origin, checkout=checkout, **more)


def _key_of(section: list[Found], kinds: Mapping[bytes, Kind]) -> bytes:
    pause()  # a walk takes long, and its caller may have given up
    stamps = msgspec.msgpack.encode([(one.path, hash(_STAMP(one.status))) for one in section])
    return sha256(
        stamps + (msgspec.msgpack.encode([kinds.get(one.path) for one in section]) if kinds else b"")
    ).digest()


def _load(file: Path, keys: Container[bytes], store: NodeChunks) -> dict[bytes, _Section]:
    """Return the sections with these keys that the node still holds. A damaged cache is an empty one."""
    sections: dict[bytes, _Section] = {}
    with suppress(OSError, msgspec.DecodeError):
        data = file.read_bytes()
        if sha256(data[HASH_SIZE:]).digest() == data[:HASH_SIZE]:
            sections = msgspec.msgpack.decode(data[HASH_SIZE:], type=dict[bytes, _Section])
    sections = {key: section for key, section in sections.items() if key in keys}  # the question keeps their chunks
    missing = store.missing(b"".join(section.chunks for section in sections.values()))
    return {key: section for key, section in sections.items() if missing.isdisjoint(hashes_of(section.chunks))}


def _sections(chosen: Iterable[Found]) -> Iterator[list[Found]]:
    section = []
    for found in chosen:
        section.append(found)
        if ends_section(found.path, found.status.st_size if found.inner is None else 0):
            yield section
            section = []
    yield section


class _SectionReader(Reader):
    kinds: Mapping[bytes, Kind]  # they replace those of the disk
    _plain: list[tuple[bytes, int | None]]

    def read_section(self, top: int, section: list[Found]) -> bool:
        """Pack the entries of one section. Return False if one was left out, or replaced since the walk."""
        self._plain = []
        for above, group in groupby(section, lambda found: found.path[: -len(found.name)]):
            try:
                with parent_of(top, above) as (parent, _):
                    for found in group:
                        found.parent = parent
                        self.read(found)
            except OSError as error:
                if error.errno not in REPLACED:
                    raise
        return self._plain == [(found.path, found.status.st_mtime_ns) for found in section]

    def _add(self, entry: Entry, pieces: Iterable[bytes] | None = None) -> None:
        if (kind := self.kinds.get(entry.path)) is not None and entry.kind in FILES:
            entry = replace(entry, kind=kind, mode=0o755 if kind is Kind.PROGRAM else 0o644)
        self._packer.add(entry, pieces)
        if not entry.target:  # other links decide whether such a link leads out
            self._plain.append((entry.path, entry.mtime_ns))


class _NotingStore:
    def __init__(self, store: Chunks) -> None:
        self._store = store
        self.names: list[bytes] = []

    def put(self, chunk: bytes) -> bytes:
        self.names.append(self._store.put(chunk))
        return self.names[-1]

    def settle(self) -> None:
        self._store.settle()

    def get(self, name: bytes) -> bytes:
        return self._store.get(name)


prepare(_Section)
