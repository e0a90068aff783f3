"""Pack a repository without reading the files that have not changed since it was last sent.

The walk is split into sections, each with its own pages and chunks. The cache is keyed by a hash of each section's
paths, inodes, sizes and timestamps. The cache does not affect the root hash. Sections that git shows to be
unchanged are not even walked (see `last_walk.py`).
"""

from __future__ import annotations

import os
import time
import zlib
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from zenmesh.common.manifest import FILES, HASH_SIZE, MIB, Checkout, Entry, Kind, Listing, hashes_of, position
from zenmesh.common.structs import prepare
from zenmesh.common.waiting import pause
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.index_entries import read_entries
from zenmesh.files.borrower.last_walk import STAMP, Candidates, LastWalk, stamps_of
from zenmesh.files.borrower.modes import kinds_in_git
from zenmesh.files.trees.disk import RACY_NS, REPLACED, Found, parent_of
from zenmesh.files.trees.errors import Report
from zenmesh.files.trees.node import NodeChunks
from zenmesh.files.trees.packer import Packer
from zenmesh.files.trees.packing import Reader
from zenmesh.files.trees.store import Chunks

SECTION_ENTRIES, SECTION_SIZE = 512, 16 * MIB  # a section ends after about this much

Kinds = Mapping[bytes, Kind]
Walk = Callable[[Callable[[Found], bool] | None], Iterable[Found]]  # yields the chosen entries that pass the filter


class _Section(msgspec.Struct, array_like=True):
    listing: Listing
    chunks: bytes  # the hashes of its pages and contents


class _Cache(msgspec.Struct, array_like=True):
    sections: dict[bytes, _Section] = {}
    last: LastWalk | None = None


class _Walked(NamedTuple):
    """One section of a directory's file listing, as found by the current directory walk."""

    key: bytes
    end: bytes  # the sort key of its last path
    found: list[Found]  # empty if it was skipped


def ends_section(path: bytes, size: int) -> bool:
    """Return True if this entry should be the last one in its section of the directory listing.

    The result depends only on this entry, so editing a file does not move the other section boundaries.
    """
    return zlib.crc32(path) * SECTION_SIZE < (SECTION_SIZE // SECTION_ENTRIES + size) << 32


def pack_walk(
    directory: Path,
    top: int,
    walk: Walk,
    store: Chunks,
    report: Report,
    checkout: Checkout,
    candidates: Candidates | None = None,
    rules: bytes = b"",
) -> bytes:
    """Store the entries that `walk` selects under `directory`, and return the root hash.

    `top` is an open descriptor for `directory`. `candidates` includes git's list of changed files, which is used to
    skip unchanged files. That list may miss a file that was modified while git was running, or in the two seconds
    before. If such a modification is possible, the list is marked as stale.
    """
    origin = origins.name_of(directory)
    file = origins.state_directory() / "stat-cache" / origin.hex()
    settled = (candidates.comparison.began_ns if candidates else time.time_ns()) - RACY_NS
    kinds = kinds_in_git(directory)
    cache, old, new = _Cache(), dict[bytes, _Section](), dict[bytes, _Section]()
    if isinstance(store, NodeChunks):
        cache = _load(file)
        sections, old, last = _walk_with_cache(top, walk, store, cache, candidates, rules, kinds)
        unread = (one for section in sections if section.key not in old for one in section.found)
        store.expect(lambda: sum(one.status.st_size for one in unread if one.inner is None))
    else:
        sections, last = _walked(walk(None), kinds), None
    is_top_recent = os.fstat(top).st_ctime_ns >= settled  # no section reflects a deletion at the top level
    packer = Packer(noting := _NotingStore(store))
    reader = _SectionReader(directory, packer, report)
    reader.kinds = kinds
    try:
        for key, _, section in sections:
            if key in old:
                packer.add_section(old[key].listing)
                continue
            noting.names.clear()
            as_listed, listing = reader.read_section(top, section), packer.end_section()
            if as_listed and all(max(one.status.st_mtime_ns, one.status.st_ctime_ns) < settled for one in section):
                new[key] = _Section(listing, b"".join(noting.names))
            pause()
    finally:  # even if interrupted: `_held` checks which chunks arrived
        if (new or last != cache.last) and isinstance(store, NodeChunks):
            data = msgspec.msgpack.encode(_Cache(old | new, last))
            origins.write_note(file, sha256(data).digest() + data)
    if candidates and (is_top_recent or len(old) + len(new) < len(sections)):
        candidates.comparison.is_stale = True
    return packer.finish(origin=origin, checkout=checkout, rules=rules)


def _walk_with_cache(
    top: int, walk: Walk, store: NodeChunks, cache: _Cache, candidates: Candidates | None, rules: bytes, kinds: Kinds
) -> tuple[list[_Walked], dict[bytes, _Section], LastWalk | None]:
    """Walk the directory, using the cache to skip unchanged sections of its listing.

    Return a tuple of three values: all sections, the cached data for the unchanged sections, and a record of this
    walk for the next walk to use.
    """
    candidates = None if kinds else candidates  # a disk without modes may have no ctimes either
    if candidates and (last := _still_true(cache.last, candidates, rules)):
        stamps = candidates.look_at(unvouched := candidates.unvouched(last.unwatched), top)
        same = _held(cache, {last.keys[number] for number in last.unchanged(stamps)}, store)
        sections = _walked_between(same, last, walk)
        count = sum(len(one.found) for one in sections) + sum(one.listing.entries for one in same.values())
        if sections and count == candidates.count(unvouched, stamps) and candidates.index(RACY_NS) == last.index:
            old = same | _held(cache, {one.key for one in sections} - same.keys(), store)
            return sections, old, _with_sections(replace(last, stamps=stamps), sections)
    sections = _walked(walk(None), kinds)
    old = _held(cache, {one.key for one in sections}, store)
    return sections, old, _note_of_all(candidates, rules, sections) if candidates else cache.last


def _still_true(last: LastWalk | None, candidates: Candidates, rules: bytes) -> LastWalk | None:
    """Return the parts of the last walk's record that are still valid for git's current index."""
    if last is None or last.rules != rules or (index := candidates.index(RACY_NS)) is None:
        return None
    if index == last.index:
        return last
    entries = read_entries(candidates.survey.place)
    return None if entries is None else last.following(index, entries)


def _walked(chosen: Iterable[Found], kinds: Kinds) -> list[_Walked]:
    return [_Walked(_key_of(one, kinds), position(one[-1].path) if one else b"", one) for one in _sections(chosen)]


def _walked_between(same: Container[bytes], last: LastWalk, walk: Walk) -> list[_Walked]:
    """Return all sections of the directory listing. Only sections that may have changed are read from disk.

    `last` is the record of the previous walk, and `same` contains the cache keys of the sections that are unchanged
    since then. If a changed section no longer ends where the following unchanged section begins, return []. The
    caller must then walk the whole directory.
    """
    changed = {number: list[Found]() for number, key in enumerate(last.keys) if key not in same}
    for found in walk(lambda one: any(number in changed for number in last.sections_below(one.path))):
        changed.get(last.section_of(found.path), []).append(found)
    sections, waiting = list[_Walked](), list[Found]()
    for number, (key, end) in enumerate(zip(last.keys, [*last.ends, b""], strict=True)):
        if number in changed:
            waiting += changed[number]
        else:
            *whole, rest = _walked(waiting, {})
            if rest.found:
                return []
            sections += [*whole, _Walked(key, end, [])]
            waiting = []
    return sections + (_walked(waiting, {}) if len(last.ends) in changed else [])


def _note_of_all(candidates: Candidates, rules: bytes, sections: list[_Walked]) -> LastWalk | None:
    """Return a record of a full walk, so that the next walk can skip unchanged sections.

    Return None if the walk is inconsistent with git's index, or if git can confirm fewer than half of the entries as
    unchanged.
    """
    if candidates.index(RACY_NS) is None or (entries := read_entries(candidates.survey.place)) is None:
        return None
    unvouched = candidates.unvouched(entries.unwatched)
    stamps = stamps_of(one for section in sections for one in section.found if one.path in unvouched)
    count, index = sum(len(section.found) for section in sections), candidates.index(RACY_NS)
    if index is None or count != candidates.count(unvouched, stamps) or 2 * len(unvouched) > count:
        return None
    return _with_sections(LastWalk(index, rules, entries.unwatched, stamps, [], [], entries.groups), sections)


def _with_sections(note: LastWalk, sections: list[_Walked]) -> LastWalk:
    return replace(note, keys=[one.key for one in sections], ends=[one.end for one in sections[:-1]])


def _key_of(section: list[Found], kinds: Kinds) -> bytes:
    pause()  # a walk is slow, and its caller may have been cancelled
    stamps = [(one.path, hash(STAMP(one.status))) for one in section]
    return sha256(msgspec.msgpack.encode((stamps, kinds and [kinds.get(one.path) for one in section]))).digest()


def _load(file: Path) -> _Cache:
    """Read the cache, treating a corrupt one as empty."""
    with suppress(OSError, msgspec.DecodeError):
        data = file.read_bytes()
        if sha256(data[HASH_SIZE:]).digest() == data[:HASH_SIZE]:
            return msgspec.msgpack.decode(data[HASH_SIZE:], type=_Cache)
    return _Cache()


def _held(cache: _Cache, keys: Container[bytes], store: NodeChunks) -> dict[bytes, _Section]:
    """Return the cached sections of the directory listing that match `keys` and whose chunks are still on the node.

    As a side effect, the node postpones the expiry of those chunks.
    """
    sections = {key: section for key, section in cache.sections.items() if key in keys}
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
    kinds: Kinds  # these override the kinds on disk
    _plain: list[tuple[bytes, int | None]]

    def read_section(self, top: int, section: list[Found]) -> bool:
        """Pack the entries in one section of a directory listing.

        Return False if any entry was skipped, or was replaced on disk after it was listed.
        """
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
        if not entry.target:  # whether such a symlink escapes depends on other symlinks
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


prepare(_Cache)
