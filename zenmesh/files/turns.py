"""The files for the next turn of a conversation: the agent's work so far, with the borrower's edits since.

If the last turn was applied, that is her working tree. Otherwise the two are merged, and `Root.local` keeps her own
versions of the files that differ. So the patch of any turn starts from what she really had, and includes the earlier
turns that she has not applied.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from zenmesh._manifest import Entry, Kind, order, read_root
from zenmesh.files import exposure, origins
from zenmesh.files.applying import place_of
from zenmesh.files.borrowing import send_directory, send_repository
from zenmesh.files.errors import Report, Tell, explained
from zenmesh.files.merging import Merge
from zenmesh.files.packer import ListingWriter, Packer
from zenmesh.files.patch import Blob, Patch
from zenmesh.files.paths import parents
from zenmesh.files.stat_cache import ends_section
from zenmesh.files.store import Chunks, Contents, entries_of


def send_next_turn(
    sent: bytes,
    result: bytes | None,
    store: Chunks,
    tell: Tell,
    directory: Path | None = None,
    exclude: Sequence[str] = (),
) -> bytes:
    """Store the files for the turn after the one that got `sent` and gave `result`. Raises DirectoryError.

    The excludes of earlier turns stay in force. Where both sides changed the same lines, the borrower's win.
    """
    origin = origins.recall(sent)
    exclude = [*(old for old in (origin.exclude if origin else ()) if old not in exclude), *exclude]
    with Report(tell) as report, explained():
        checkout = read_root(store.get(sent)).checkout
        place = place_of(checkout, directory, origin)
        send = send_repository if checkout else send_directory
        if origin and result and origin.directory == str(place) and result.hex() in origin.applied:
            return send(place, store, tell, exclude)
        patch = Patch(sent, result, store, report)
        for path in exposure.exposed_by(patch, place):
            if (pattern := exposure.pattern_of(path)) not in exclude:
                report(path, "was ignored until the agent changed a .gitignore: left out")
                exclude.append(pattern)
        current = send(place, store, tell, exclude)
        if not patch.edits:
            return current
        tree = _StoredTree(current, store)
        merge = Merge(patch, tree)
        for path, why in merge.conflicts.items():
            report(path, f"goes to the agent with your edit: {why}")
        if not merge.writes:
            return current
        root = tree.changed(merge.writes)
    origins.remember(root, origins.Origin(str(place), exclude))
    return root


class _StoredTree:
    """A directory in the store, as one side of a merge."""

    def __init__(self, root: bytes, store: Chunks) -> None:
        self._root = read_root(store.get(root))
        self._store = store
        self._contents = Contents(store)
        self._entries = {entry.path: entry for entry in entries_of(root, store)}

    def get(self, path: bytes) -> Blob | None:
        return Blob.stored(self._entries.get(path), self._contents)

    def below(self, path: bytes) -> list[bytes]:
        if path not in self._entries or self.get(path):
            return []
        return [other for other in self._entries if other.startswith(path + b"/") and self.get(other)]

    def changed(self, writes: Mapping[bytes, Blob | None]) -> bytes:
        """Store the tree with these files written or deleted, and return its root."""
        emptied = {parent for path in writes for parent in parents(path)}
        entries = {
            path: entry
            for path, entry in self._entries.items()
            if path not in writes and path not in emptied and not any(map(writes.get, parents(path)))
        }
        for path, blob in writes.items():
            if blob is not None:
                entries[path] = Entry(path, blob.kind, target=blob.read() if blob.kind is Kind.LINK else b"")
        for parent in {parent for path in entries for parent in parents(path)}:
            entries.setdefault(parent, Entry(parent, Kind.DIRECTORY))
        packer, local = Packer(self._store), ListingWriter(self._store)
        for entry in sorted(entries.values(), key=order):
            blob = writes.get(entry.path)
            packer.add(entry, blob.pieces() if blob and blob.kind is not Kind.LINK else None)
            if ends_section(entry.path, entry.size):  # the same pages as before, which the lender may have kept
                packer.end_section()
        for path in sorted(writes):
            local.add(self._entries.get(path, Entry(path, Kind.DELETED)))
        return packer.finish(local=local.finish(), origin=self._root.origin, checkout=self._root.checkout)
