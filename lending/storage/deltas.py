"""Encodes a directory as a delta against directories that the receiver has, and unpacks deltas into a chunk store.

A delta is only an optimization: after unpacking it, the receiver requests any chunks that are still missing. It is
therefore harmless if the sender omits some chunks, or is wrong about what the receiver has.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from hashlib import sha256
from itertools import zip_longest

from lending.storage.chunks import ChunkStore, MissingChunk, chunks_of_all
from wire.delta import (
    MAX_DICTIONARY,
    MAX_PACKED,
    MAX_PART_SLICES,
    MAX_PARTS,
    MAX_SLICES,
    Delta,
    DeltaPart,
    Slice,
    packed,
    unpacked,
)
from wire.errors import DecodeError
from wire.manifest import read_page, read_root, start_of_page
from wire.types import KIB
from zenmesh.common.manifest import CHUNK, FILES, Entry, Kind, Root, hashes_of, order

# The maximum bytes of chunks with no earlier version, which the receiver may already have from elsewhere.
MAX_PLAIN = 128 * KIB
MAX_LEFT_OUT = 8  # after this many chunks that do not fit, the directory is treated as new
ORIGINS = 3  # a result does not record which directory it changes, so this many recent origins are searched
_PAGES = 48  # the number of decoded pages to cache, which is more than one search reads
_UNSORTED_PAGES = 2  # pages of git data to search in each base


def pack_delta(root: bytes, bases: Sequence[bytes], store: ChunkStore) -> Delta | None:
    """Encode the directory `root` as a delta against the directories in `bases`, which are listed newest first.

    Return None if no useful delta can be built. Raises StoreError.
    """
    get, parts = lru_cache(maxsize=2)(store.get), list[DeltaPart]()
    size = plain = slices = left_out = 0
    earlier = _Earlier(store)
    with suppress(MissingChunk, DecodeError):  # a base may be deleted meanwhile
        for name, replaced, is_list in earlier.new_chunks(root, bases):
            chunk, fits = store.get(name), False
            if replaced or plain + len(chunk) <= MAX_PLAIN:
                part = DeltaPart(replaced, packed(chunk, _dictionary(replaced, get)))
                if fits := size + len(part.data) <= MAX_PACKED and slices + len(replaced) <= MAX_SLICES:
                    parts.append(part)
                    size, slices = size + len(part.data), slices + len(replaced)
                    plain += 0 if replaced else len(chunk)
            left_out += not fits
            if len(parts) == MAX_PARTS or left_out == MAX_LEFT_OUT or (is_list and not fits):
                break
    return Delta(root, tuple(earlier.used), tuple(parts)) if parts else None


def unpack_delta(delta: Delta, allowed: Collection[bytes], store: ChunkStore, limit: int) -> int:
    """Store the chunks in `delta`, and return their total size in bytes.

    A part of the delta is skipped if it refers to a base directory that is not in `allowed`. If the received
    directory's files total more than `limit` bytes, only the directory's root chunk is stored.

    Raises DecodeError if the delta exceeds a limit or contains a chunk that is not in the directory, and StoreError
    if a disk operation fails.
    """
    if sum(len(part.slices) for part in delta.parts) > MAX_SLICES:
        raise DecodeError(f"delta exceeds the limit of {MAX_SLICES} slices")
    readable = chunks_of_all([base for base in delta.bases if base in allowed], store)

    @lru_cache(maxsize=2)
    def get(name: bytes) -> bytes:
        if name not in readable:
            raise MissingChunk(name)
        return store.get(name)

    named, pages, size, has_gaps = {delta.root}, set[bytes](), 0, False
    for part in delta.parts:
        try:
            chunk = unpacked(part.data, _dictionary(part.slices, get))
        except MissingChunk:
            has_gaps = True
            continue
        if (name := sha256(chunk).digest()) not in named:
            if has_gaps:  # the part that names it may be missing
                continue
            raise DecodeError("delta contains a chunk that is not listed in the directory's manifest")
        store.put(chunk, fetched=True)
        size += len(chunk)
        try:
            if name == delta.root:
                top = read_root(chunk)
                if top.size + top.git.size > limit:
                    break
                named |= (pages := set(top.page_hashes()))
            elif name in pages:
                named.update(store.named_by(name)[1])
        except (DecodeError, MissingChunk):  # the search for missing chunks reports the error
            break
    return size


def _dictionary(slices: Sequence[Slice], get: Callable[[bytes], bytes]) -> bytes:
    if sum(max(0, one.end - one.start) for one in slices) > MAX_DICTIONARY:
        raise DecodeError(f"delta's compression dictionary exceeds the limit of {MAX_DICTIONARY} bytes")
    return b"".join([get(one.name)[one.start : one.end] for one in slices])


class _Earlier:
    """Finds the earlier versions of files in the base directories, reading only the relevant manifest pages."""

    def __init__(self, store: ChunkStore) -> None:
        self.used: dict[bytes, None] = {}  # the bases in which something was found
        self._store = store
        self._bases: dict[bytes, Root] = {}
        self._known: set[bytes] = set()  # chunks that the receiver has or will receive
        # A renamed file, or a version in git's data, can only be matched by size.
        self._by_size: dict[int, Entry] = {}
        self._page = lru_cache(_PAGES)(lambda name: {one.path: one for one in read_page(store.get(name))})
        self._start = cache(lambda name: start_of_page(store.get(name)))
        self._hashes = cache(hashes_of)

    def new_chunks(self, root: bytes, bases: Sequence[bytes]) -> Iterator[tuple[bytes, tuple[Slice, ...], bool]]:
        """Yield (name, slices, is_list) for each chunk in `root` that the bases appear to lack.

        `slices` are the parts of earlier chunks that this chunk replaces. `is_list` is true if the chunk lists other
        chunks rather than holding file content, that is, if it is the root chunk or a manifest page.
        """
        top = read_root(self._store.get(root))
        self._choose(top.origin, [base for base in bases if base != root])
        if not self._bases:
            return
        pages, unsorted = dict.fromkeys(top.page_hashes()), hashes_of(top.git.pages)
        shared = {name: len(pages.keys() & base.page_hashes()) for name, base in self._bases.items()}
        nearest = [name for name, count in Counter(shared).most_common(1) if count]
        self.used |= dict.fromkeys(nearest)
        yield root, _whole(nearest), True
        for page in pages:
            if page not in self._known:
                old_pages, contents = self._compare(read_page(self._store.get(page)), is_git=page in unsorted)
                yield page, _whole(old_pages), True
                for name, slices in contents.items():
                    if name not in self._known:
                        self._known.add(name)
                        yield name, _joined(slices), False

    def _choose(self, origin: bytes, bases: Sequence[bytes]) -> None:
        """Select the base directories in which to look for earlier versions of files.

        A directory's origin identifies the local directory that it was sent from. The newest base with the given
        `origin` is selected. If there is no such base, the newest base of each recent origin is selected, up to a
        limit of `ORIGINS`. Bases that have no origin are always selected as well.
        """
        roots, newest = {}, dict[bytes, bytes]()
        for name in bases:
            with suppress(MissingChunk, DecodeError):
                roots[name] = root = read_root(self._store.get(name))
                self._known.update(root.page_hashes())
                if root.origin:
                    newest.setdefault(root.origin, name)
        chosen = [newest[origin]] if origin in newest else list(newest.values())[:ORIGINS]
        self._bases = {name: root for name, root in roots.items() if name in chosen or not root.origin}

    def _compare(self, entries: Sequence[Entry], *, is_git: bool) -> tuple[list[bytes], dict[bytes, list[Slice]]]:
        """Match a manifest page's `entries` with their earlier versions in the base directories.

        Return the base manifest pages that list those files, and a map from each new chunk to the byte ranges of old
        chunks that it replaces.
        """
        found = {entry.path: place for entry in entries if (place := self._find(entry.path, is_git=is_git))}
        pages = [page for page, _ in Counter(page for page, _ in found.values()).most_common(2)]
        others = [old for page in pages for old in self._page(page).values() if old.path not in found]
        gone = {old.size: old for old in others if old.kind in FILES}
        contents = defaultdict[bytes, list[Slice]](list)
        for entry in (entry for entry in entries if entry.kind in FILES):
            old = found[entry.path][1] if entry.path in found else self._by_size.get(entry.size, gone.get(entry.size))
            if old is None or old.kind not in FILES:
                old = Entry(entry.path, Kind.FILE)
            elif entry.path in found and (old.size, old.mtime_ns) != (entry.size, entry.mtime_ns):
                self._by_size[old.size] = self._by_size[entry.size] = old
            self._known.update(hashes_of(old.content))
            slices = [[Slice(name, start, start + length)] for name, start, length in old.chunks()]
            names = hashes_of(entry.content)
            for name, replaced in zip_longest(names, slices[: len(names)]):
                contents[name] += replaced or ()
        return pages, contents

    def _find(self, path: bytes, *, is_git: bool) -> tuple[bytes, Entry] | None:
        """Return the manifest page and entry for `path` in the newest base directory that has this path, or None."""
        key = order(Entry(path, Kind.FILE))
        for name, base in list(self._bases.items()):
            try:
                if is_git:
                    pages = self._hashes(base.git.pages)[-_UNSORTED_PAGES:]
                else:
                    after = bisect_right(pages := self._hashes(base.pages), key, lo=1, key=self._start)
                    pages = pages[after - 1 : after]
                for page in pages:
                    if (entry := self._page(page).get(path)) is not None:
                        self.used[name] = None
                        return page, entry
            except (MissingChunk, DecodeError):  # part of this base has been evicted from the cache
                del self._bases[name]
        return None


def _whole(names: Iterable[bytes]) -> tuple[Slice, ...]:
    return tuple(Slice(name, 0, CHUNK) for name in names)


def _joined(slices: Iterable[Slice]) -> tuple[Slice, ...]:
    """Merge adjacent slices, and return as many as fit in one `DeltaPart`."""
    joined, room = list[Slice](), MAX_DICTIONARY
    for one in dict.fromkeys(slices):
        if (room := room - (one.end - one.start)) < 0:
            break
        if joined and (joined[-1].name, joined[-1].end) == (one.name, one.start):
            one = Slice(one.name, joined.pop().start, one.end)
        joined.append(one)
    return tuple(joined[:MAX_PART_SLICES])
