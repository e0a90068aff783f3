"""Lets a merge read and update a directory that is in the chunk store rather than on disk.

Only the manifest pages that a change affects are read and written.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping

from zenmesh.common.manifest import Entry, Kind, Listing, hashes_of, order
from zenmesh.files.borrower.stat_cache import ends_section
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.packer import ListingWriter, Packer
from zenmesh.files.trees.paths import parents
from zenmesh.files.trees.store import Chunks, Contents, Entries, entries_of, page_of, root_of

Writes = Mapping[bytes, Blob | None]


class StoredTree:
    """Reads and updates a directory in the chunk store. Raises ManifestError.

    `root` is the directory's root hash. The directory must have been packed locally.
    """

    def __init__(self, root: bytes, store: Chunks) -> None:
        self._name, self._root = root, root_of(root, store)
        self._store = store
        self._contents = Contents(store)
        self._entries = Entries(root, store)

    def get(self, path: bytes) -> Blob | None:
        return Blob.stored(self._entries.get(path), self._contents)

    def paths(self) -> set[bytes]:
        """Return the paths of all files and links."""
        return {entry.path for entry in entries_of(self._name, self._store) if entry.kind is not Kind.DIRECTORY}

    def below(self, path: bytes) -> Iterator[bytes]:
        return (entry.path for entry in self._entries.below(path))

    def changed(self, writes: Writes, bases: Mapping[bytes, Entry | None]) -> bytes:
        """Store a copy of the tree with `writes` applied, and return its root hash.

        The new tree's `Root.local` field records the previous version of each written file, which later patches use
        as their merge base. `bases` can override the recorded version for individual paths.
        """
        changes, root = self._changes(writes), self._root
        added = defaultdict[bytes, list[Entry]](list)  # by page
        for path, entry in changes.items():
            added[self._entries.page_for(path)] += [entry] if entry and not entry.is_extra else []
        old = {name: page_of(name, self._store) if name else () for name in added}
        repacked = [entry for page in old.values() for entry in page]
        packer, local = Packer(self._store), ListingWriter(self._store)
        # The other pages are not read, so they are counted together. The lender may still have them.
        packer.add_section(Listing(root.entries - len(repacked), root.size - sum(one.size for one in repacked)))
        for name in hashes_of(root.pages) or [b""]:
            if name in old:
                _pack([*(one for one in old[name] if one.path not in changes), *added[name]], writes, packer)
            else:
                packer.add_section(Listing(pages=name))
        links = [entry for entry in changes.values() if entry and entry.is_extra]
        _pack([*(one for one in self._entries.extra if one.path not in changes), *links], writes, packer)
        for path in sorted(writes):
            local.add(bases.get(path, self._entries.get(path)) or Entry(path, Kind.DELETED))
        return packer.finish(local=local.finish(), origin=root.origin, checkout=root.checkout, rules=root.rules)

    def _changes(self, writes: Writes) -> dict[bytes, Entry | None]:
        """Return the new manifest entry for each changed path, or None for a deleted path.

        A directory is deleted when its last entry is deleted.
        """
        above = {parent for path in writes for parent in parents(path)}
        files = {path: blob for path, blob in writes.items() if blob}
        replaced = (entry.path for path in files for entry in self._entries.all_below(path))
        changes: dict[bytes, Entry | None] = dict.fromkeys((*writes, *above, *replaced))
        used = {parent for path in files for parent in parents(path)}
        used.update(one for one in above if any(entry.path not in changes for entry in self._entries.all_below(one)))
        changes.update((path, Entry(path, Kind.DIRECTORY)) for path in used)
        for path, blob in files.items():
            changes[path] = Entry(path, blob.kind, target=blob.read() if blob.kind is Kind.LINK else b"")
        return changes


def _pack(entries: Iterable[Entry], writes: Writes, packer: Packer) -> None:
    for entry in sorted(entries, key=order):
        blob = writes.get(entry.path)
        packer.add(entry, blob.pieces() if blob and blob.kind is not Kind.LINK else None)
        if ends_section(entry.path, entry.size):
            packer.end_section()
