"""Determine which of a turn's edits are missing from the user's files. An edit is present if merging it is a no-op.

If merging an edit causes a conflict, the files alone cannot show whether the edit was ever applied. It counts as
present if it is known to have been applied or committed earlier, since the user must then have changed those lines
afterwards.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path

from zenmesh.common.manifest import shown
from zenmesh.files.borrower import origins
from zenmesh.files.borrower.forks import fork_on_disk
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.patch import Patch, Target
from zenmesh.files.borrower.switching import once_committed
from zenmesh.files.borrower.working_tree import WorkingTree, working_tree
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob, Edits
from zenmesh.files.trees.errors import Conflict, DirectoryError, as_directory_error
from zenmesh.files.trees.paths import parents
from zenmesh.files.trees.store import Chunks


class Pending:
    """Compares a patch with the working tree, to find the edits that are missing. Raises DirectoryError or OSError.

    Each attribute is a set of paths:

    - `paths`: the patch's edit is missing from the user's file.
    - `reworked`: the edit was applied or committed earlier, and the user has since changed the same lines.
    """

    def __init__(self, patch: Patch, tree: WorkingTree, include: Sequence[str] = ()) -> None:
        applied, own = patch.applied, Overlay(tree, {})
        differing = {path for path, edit in patch.edits.items() if not _has(tree, path, edit.result)}
        unreadable = {path for path in differing if not _is_readable(tree, path)}  # an apply reports the error
        self.paths, self.reworked = unreadable - applied, set[bytes]()
        if differing - unreadable:
            edits = patch.only((differing | (patch.edits.keys() - applied)) - unreadable)
            merge = Merge(edits, own, fork=fork_on_disk(patch.conversation, own, include))
            conflicts = edits_behind(merge.conflicts, edits, own)
            self.reworked = (conflicts & applied) | _committed(patch, conflicts - applied)
            self.paths |= (conflicts | edits_behind(merge.writes, edits, own)) - self.reworked


def lacking(patch: Patch) -> Edits:
    """Return the edits in `patch` that are missing from the user's files.

    If the user's directory no longer exists, return all of the edits.
    """
    if patch.conversation.survey is None:
        return patch
    with working_tree(patch.conversation.place) as tree:
        return patch.only(Pending(patch, tree).paths)


def seems_applied(sent: bytes, result: bytes, store: Chunks) -> bool | None:
    """Return whether a result is applied to the files, or None if it has no changes. Raises DirectoryError.

    This only compares whole files and does not run git, because listings call it for many conversations.
    """
    with as_directory_error():
        if not (edits := edits_of(SentTree(sent, store), result, store)):
            return None
        if (origin := origins.recall(sent)) is None:
            return False
        applied = origin.applied_among(result, edits)
        if not os.path.isdir(origin.directory):
            return len(applied) == len(edits)
        with working_tree(Path(origin.directory)) as tree:
            missing = {path for path, edit in edits.items() if not _has(tree, path, edit.result)}
            missing -= {path for path in missing & applied if not _has(tree, path, edits[path].base)}
        if missing and applied:  # an apply leaves some files out
            missing &= Patch.stored(sent, result, store, Target.FILES).edits.keys()
        return not missing


def edits_behind(paths: Collection[bytes], edits: Edits, ours: Overlay) -> set[bytes]:
    """Given the `paths` that a merge wrote or reported as conflicting, return the corresponding paths in `edits`.

    The result can differ from `paths` if the user has moved a file and the merge applied an edit at the new location.
    If an edit is a rename, both its old and new paths are returned.
    """
    found = edits.edits.keys() & paths
    if len(found) < len(paths):  # the merge has followed a file that the user has moved
        found |= {path for path, edit in edits.edits.items() if edit.result and ours.get(path) is None}
    return found.union(*(pair for pair in edits.renames.items() if not found.isdisjoint(pair)))


def named(patch: Patch, names: Sequence[str]) -> set[bytes]:
    """Return the edited paths that match `names`, which are files, directories or globs.

    Raises DirectoryError if a name matches nothing.
    """
    found = set[bytes]()
    for name in (os.fsencode(os.path.normpath(name)) for name in names):
        own = [path for path in patch.edits if name in (b".", path, *parents(path))]
        if not (own := own or [path for path in patch.edits if fnmatchcase(path, name)]):
            raise DirectoryError(f"nothing was applied: the agent has not changed {shown(name)}")
        found.update(own)
    return found.union(*(pair for pair in patch.renames.items() if not found.isdisjoint(pair)))


def _has(tree: WorkingTree, path: bytes, blob: Blob | None) -> bool:
    with suppress(PermissionError):  # a large file is opened only now
        return _is_readable(tree, path) and tree.get(path) == blob
    return False


def _is_readable(tree: WorkingTree, path: bytes) -> bool:
    with suppress(Conflict, PermissionError):
        tree.get(path)
        return True
    return False


def _committed(patch: Patch, paths: Collection[bytes]) -> set[bytes]:
    """Return the paths whose edits the user received through git, for example by merging the agent's branch."""
    versions = {path: blob for path in paths if (blob := patch.edits[path].result)}
    since = versions and patch.sent_commit
    return once_committed(patch.conversation.place, since, versions) if since else set()
