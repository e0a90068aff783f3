"""Reads the unfiltered edits that a task returned, and computes the hash that identifies the resulting tree."""

from __future__ import annotations

import os
from collections.abc import Mapping
from hashlib import sha256

from zenmesh.common.manifest import Entry, Kind
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob, Edit
from zenmesh.files.trees.paths import parents, safe_target
from zenmesh.files.trees.store import Chunks, deleted, entries_of, root_of


def edits_of(sent: SentTree, result: bytes | None, store: Chunks) -> dict[bytes, Edit]:
    """Return all of a conversation's edits up to `result`, without filtering them. Raises ManifestError."""
    after = {} if result is None else _changed(sent.entries, result, store)
    edits = {}
    for path in sorted(after.keys() | sent.local.keys()):
        old = sent.entries.get(path)
        entry = after.get(path, old)
        was, new = Blob.stored(old, sent.contents), Blob.stored(entry, sent.contents)
        base = sent.base(path) if path in sent.local else was
        if new == was and new == base:
            continue
        if entry is not None and entry.kind is Kind.LINK and (target := safe_target(entry, sent.prefix)):
            new = Blob.of(Kind.LINK, target)
        edits[path] = Edit(base, was, new)
    return edits


def may_have_edits(sent: bytes, result: bytes, store: Chunks) -> bool:
    """Return False if a result certainly has no edits.

    This reads only the root chunks, so it is much cheaper than `edits_of`. Raises ManifestError.
    """
    change = root_of(result, store)
    return bool(change.entries or change.extra.entries or root_of(sent, store).local.entries)


def tree_id(sent: bytes, edits: Mapping[bytes, Edit]) -> str:
    """Return a hash that identifies the tree produced by applying `edits` to the files in `sent`.

    Timestamps, commits and the way that the files are packed do not affect the hash.
    """
    digest = sha256(sent)
    for path, edit in sorted(edits.items()):
        if (blob := edit.result) != edit.sent:
            digest.update(b"%s\0%d%s" % (path, blob.kind if blob else Kind.DELETED, blob.digest if blob else b""))
    return digest.hexdigest()


def differing(one: Mapping[bytes, Edit], other: Mapping[bytes, Edit]) -> list[bytes]:
    """Return the paths that differ between two sets of edits. Both sets must be relative to the same files."""

    def result(edits: Mapping[bytes, Edit], path: bytes) -> Blob | None:
        return edits[path].result if path in edits else either[path].sent

    either = {**one, **other}
    return [path for path in sorted(either) if result(one, path) != result(other, path)]


def _changed(before: Mapping[bytes, Entry], result: bytes, store: Chunks) -> dict[bytes, Entry | None]:
    """Return the new entry for each path that the result touches, or None if it was deleted."""
    after: dict[bytes, Entry | None] = dict.fromkeys(map(os.fsencode, deleted(result, store)))
    replaced = set()
    for entry in entries_of(result, store):
        after[entry.path] = entry
        if entry.kind is not Kind.DIRECTORY and before.get(entry.path, entry).kind is Kind.DIRECTORY:
            replaced.add(entry.path)
    if replaced:
        after.update((path, None) for path in before if not replaced.isdisjoint(parents(path)))
    return after
