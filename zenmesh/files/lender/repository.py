"""Write a task's files as a new git repository, reusing what is possible from an earlier task's tree.

Trees are never repaired in place. The new tree starts empty, and a file or directory is moved into it only if it is
untouched (see `inventory.py`) and the new manifest has an identical entry. Everything else is written from the chunk
store. Each manifest page has its own git pack, so `.git` never contains objects left over from an earlier task.
"""

from __future__ import annotations

import heapq
import os
from collections.abc import Callable, Iterator
from functools import partial
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from zenmesh.common.manifest import (
    FILES,
    Checkout,
    Entry,
    Kind,
    Listing,
    ManifestError,
    hashes_of,
    in_order,
    order,
    read_page,
    read_root,
    shown,
)
from zenmesh.files.git.git_writer import GitWriter, PackWriter
from zenmesh.files.lender.inventory import Inventory, Item
from zenmesh.files.trees.background import in_background
from zenmesh.files.trees.disk import opened, parent_of
from zenmesh.files.trees.paths import in_git, parents
from zenmesh.files.trees.store import WRONG_SIZE, Caps, Chunks
from zenmesh.files.trees.unpacking import contents_in_order, write_tree

Packs = dict[bytes, tuple[list[Item], list[bytes]]]  # per page: its pack and index, and each entry's object ID
PackJob = Callable[[dict[bytes, list[Entry]]], Packs]


class UsedTree(NamedTuple):
    """The directory of an earlier task, from which `prune()` has removed all modified files.

    It can be reused only once, because its files are moved out.
    """

    directory: Path
    inventory: Inventory


class RepositoryWriter:
    """Writes a repository into the empty directory `top`. Raises ManifestError or OSError.

    The `packer` callback runs `write_packs_in()` in another process. If no earlier tree is being reused, the current
    process writes the working tree while the packs are being written.
    """

    def __init__(self, top: int, store: Chunks, used: UsedTree | None = None, packer: PackJob | None = None) -> None:
        self._top = top
        self._packer = None if used else packer  # `_compare` needs the IDs from the packs
        self._store = store
        self._source = os.fsencode(used.directory) + b"/" if used else b""
        self._old = used.inventory if used else Inventory()
        self._new = Inventory()
        self._items: dict[bytes, Item] = {}  # in the order of the manifest

    def write(self, root: bytes, checkout: Checkout, caps: Caps) -> Inventory:
        """Write the files of `root`, and a single commit that contains them all."""
        common, extra, _ = read_root(self._store.get(root)).listings
        caps.check(common.entries + extra.entries, common.size + extra.size)
        items = list(heapq.merge(self._read(common), self._read(extra), key=lambda item: order(item.entry)))
        checked = in_order(item.entry for item in items)
        self._items = {entry.path: item for entry, item in zip(checked, items, strict=True)}
        with GitWriter(self._top, checkout) as git:
            missing = {
                page: [item.entry for item in part]
                for page, part in self._new.pages.items()
                if not (page in self._old.packs and all(file.untouched for file in self._old.packs[page]))
            }
            if self._packer is None:
                self._place_packs(_write_packs(self._top, self._store, missing))
                self._compare()
                self._write_files()
            else:
                packs = in_background(partial(self._packer, missing))
                try:
                    self._write_files()
                finally:  # the packer must not be writing during cleanup after a failure
                    self._place_packs(packs())
            files = [item for item in items if item.digest]
            blobs = {item.entry.path: (item.entry.kind, item.digest) for item in files}
            git.commit(blobs, {item.entry.path: item.index_stamp for item in files})
        return self._new

    def _read(self, listing: Listing) -> list[Item]:
        items, size = list[Item](), 0
        for page in hashes_of(listing.pages):
            part = self._old.pages.get(page)
            if part is None:
                part = [Item(entry) for entry in read_page(self._store.get(page))]
                if path := next(filter(in_git, (item.entry.path for item in part)), None):
                    raise ManifestError(f"a repository must not contain {shown(path)}")
            self._new.pages[page] = part
            items += part
            size += sum([item.entry.size for item in part])
            if len(items) > listing.entries or size > listing.size:
                break
        if (len(items), size) != (listing.entries, listing.size):
            raise ManifestError(WRONG_SIZE)
        return [item for item in items if item.entry.kind is not Kind.DELETED]

    def _write_files(self) -> None:
        write_tree(self._top, self._outermost(), contents_in_order(self._store), written=self._note, moved=self._move)

    def _place_packs(self, written: Packs) -> None:
        """Record the new packs, and move reusable packs from the earlier task's tree into the new repository."""
        for page, items in self._new.pages.items():
            if page in written:
                files, digests = written[page]
                for item, digest in zip(items, digests, strict=True):
                    item.digest = digest
            else:
                files = self._old.packs[page]
            for file in files:
                with parent_of(self._top, file.entry.path) as (parent, name):
                    if file.untouched:
                        os.rename(self._source + file.entry.path, name, dst_dir_fd=parent)
                    file.note(os.lstat(name, dir_fd=parent))
            self._new.packs[page] = files

    def _compare(self) -> None:
        """Compare the earlier task's tree with the new manifest, and update each item's `untouched` flag.

        An item can be reused only if the agent left it untouched and the new manifest describes the same file. A
        directory can be reused only if all of its contents can.
        """
        before, changed = _only_in(self._old, self._new), []
        for path, item in _only_in(self._new, self._old).items():
            old = before.pop(path, None)
            if old is not None and old.untouched and _on_disk(old) == _on_disk(item):
                item.stamp, item.index_stamp, item.untouched = old.stamp, old.index_stamp, True
            else:
                changed.append(path)
        for directory in {path.rpartition(b"/")[0] for path in chain(changed, before)}:
            for path in self._items.keys() & (directory, *parents(directory)):
                self._items[path].untouched = False

    def _outermost(self) -> Iterator[Entry]:
        """Yield the manifest entries to create, skipping the contents of directories that are reused as a whole."""
        moving = b"/"
        for path, item in self._items.items():
            if not path.startswith(moving):
                if item.untouched:
                    moving = path + b"/"
                yield item.entry

    def _move(self, entry: Entry, parent: int, name: bytes) -> bool:
        if untouched := self._items[entry.path].untouched:
            os.rename(self._source + entry.path, name, dst_dir_fd=parent)
        return untouched

    def _note(self, entry: Entry, status: os.stat_result) -> None:
        self._items[entry.path].note(status)


def _write_packs(top: int, store: Chunks, pages: dict[bytes, list[Entry]]) -> Packs:
    contents = contents_in_order(store)

    def add(pack: PackWriter, entry: Entry) -> bytes:
        if entry.kind is Kind.LINK:
            return pack.add(len(target := entry.target or entry.content), [target])
        return pack.add(entry.size, contents(entry)) if entry.kind in FILES else b""

    packs = {}
    for page, entries in pages.items():
        with PackWriter(top, page.hex()[:40]) as pack:
            digests = [add(pack, entry) for entry in entries]
        packs[page] = [Item(Entry(path, Kind.FILE), digest) for path, digest in pack.files.items()], digests
    return packs


def write_packs_in(directory: Path, store: Chunks, pages: dict[bytes, list[Entry]]) -> Packs:
    """Write one git pack per manifest page to the repository in `directory`. Raises ManifestError or OSError."""
    with opened(directory) as top:
        return _write_packs(top, store, pages)


def _only_in(one: Inventory, other: Inventory) -> dict[bytes, Item]:
    items = chain.from_iterable(items for page, items in one.pages.items() if page not in other.pages)
    return {item.entry.path: item for item in items if item.entry.kind is not Kind.DELETED}


def _on_disk(item: Item) -> tuple[object, ...]:
    return item.entry.kind, item.digest, item.entry.mode, item.entry.mtime_ns
