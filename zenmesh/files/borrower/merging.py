"""Compute the merge of a patch with the edits that the user has made in the meantime, without writing anything.

Git performs the merge (see `git_merge.py`). This module selects the files that git needs to see, and enforces the
file rules on git's output. A change that cannot interact with the user's edits is applied directly, without git.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Protocol

from zenmesh.common.manifest import MIB, Kind, shown
from zenmesh.files.git.diffing import renames_in
from zenmesh.files.git.git_merge import MAX_MERGE, Unmerged, merge_files
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import Conflict
from zenmesh.files.trees.paths import parents

Writes = dict[bytes, Blob | None]

_MAX_ATTRIBUTES = 100 * MIB  # git ignores a larger `.gitattributes`
_UNCHANGED = b"/.zenmesh-unchanged"  # an empty placeholder for a directory's files that are not passed to git
_EMPTY = Blob.of(Kind.FILE, b"")
_BINARY_WITHIN = 8000  # git looks for a NUL in this many bytes


class Tree(Protocol):
    """The user's current files."""

    def get(self, path: bytes) -> Blob | None:
        """Return the file or symlink at `path`, or None if it is missing or a directory."""

    def below(self, path: bytes) -> Iterable[bytes]:
        """Return the paths of everything below `path` that is not a directory."""


class Overlay:
    """A view of a tree with the changes in `writes` applied on top."""

    def __init__(self, tree: Tree, writes: Mapping[bytes, Blob | None]) -> None:
        self.writes = dict(writes)
        self._tree = tree
        self._below = defaultdict[bytes, list[bytes]](list)
        for path in filter(writes.get, writes):
            for parent in parents(path):
                self._below[parent].append(path)

    def get(self, path: bytes) -> Blob | None:
        return self.writes[path] if path in self.writes else self._tree.get(path)

    def below(self, path: bytes) -> Iterator[bytes]:
        yield from (other for other in self._tree.below(path) if other not in self.writes)
        yield from self._below.get(path, ())


class SentFiles:
    """The files that a task received."""

    def __init__(self, sent: SentTree) -> None:
        self._sent = sent

    def get(self, path: bytes) -> Blob | None:
        return Blob.stored(self._sent.entries.get(path), self._sent.contents)

    def below(self, path: bytes) -> Iterator[bytes]:
        return (entry.path for entry in self._sent.entries.below(path))


@dataclass(frozen=True, slots=True)
class Fork:
    """The common base of a merge. It lets the merge follow files and directories that the user has renamed.

    `moved` is a callback that returns the paths that the user may have added or deleted, relative to `base`.
    `refusals` is a callback that checks the files that the merge creates or moves, like `ChangeFilter.refusals`. Both
    are called only if needed.
    """

    base: Tree
    moved: Callable[[], Iterable[bytes]]
    refusals: Callable[[Writes], Mapping[bytes, str]]


class Merge:
    """Merges a patch into the user's tree, `ours`.

    The `writes` attribute maps each path to its new file, or to None to delete it. `conflicts` maps each conflicting
    path to the reason for the conflict.

    By default, the user's side wins a conflict. If `label` is given, conflicting lines get git-style markers instead,
    with `label` as the name of the patch's side. If a path is in conflict and the user has no file there, the patch's
    version is written only if `label` is given.

    `fork` is the merge base, which is needed to follow the user's renames. Without it, only the paths in the patch
    are considered.
    """

    def __init__(self, patch: Edits, ours: Tree, label: str = "", fork: Fork | None = None) -> None:
        self._ours, self._label = ours, label
        started = {path: self._started(path, edit) for path, edit in patch.edits.items()}
        self._edits = {path: edit for path, edit in started.items() if edit.base != edit.result}
        self._base = fork.base if fork else Overlay(ours, {path: edit.base for path, edit in started.items()})
        self.writes: Writes = {path: edit.result for path, edit in self._edits.items()}
        self.conflicts: dict[bytes, str] = {}
        if contested := self._contested(fork, started):
            self._merge(contested)
        self.writes = {path: blob for path, blob in self.writes.items() if blob != ours.get(path)}
        if contested and fork:
            self._refuse(fork)
        self._check_places()
        for path, blob in self.writes.items():
            if blob and (own := ours.get(path) or ours.get(patch.renames.get(path, path))):
                self.writes[path] = replace(blob, mode=own.mode)

    @property
    def is_empty(self) -> bool:
        """Whether the user's files already contain all of the edits."""
        return not self.writes and not self.conflicts

    def _started(self, path: bytes, edit: Edit) -> Edit:
        """Choose the merge base for one file, and return `edit` with that base.

        The base is normally `edit.base`. If the user's file is identical to the version that the agent received
        (`edit.sent`), that version is used instead. The two are identical if, for example, the user has applied the
        previous turn.
        """
        return (
            replace(edit, base=edit.sent)
            if edit.sent is not edit.base and self._ours.get(path) == edit.sent
            else edit
        )

    def _contested(self, fork: Fork | None, patched: Collection[bytes]) -> dict[bytes, Edit]:
        """Return the paths that git must merge, with their edits.

        These are normally the paths that both sides have changed. If renames could affect the merge, all changed
        paths are returned.
        """
        ours, edits = self._ours, self._edits
        both = {path: edit for path, edit in edits.items() if not _is_settled(edit, ours.get(path))}
        has_deletion = any(edit.result is None or ours.get(path) is None for path, edit in both.items())
        if not has_deletion and not (fork and self._may_rename_a_directory()):
            return both
        moved = {path: self._untouched(path) for path in (fork.moved() if fork else ()) if path not in patched}
        deleted = {path: edit for path, edit in moved.items() if edit.base and self._lacks(path)}
        added = {path: edit for path, edit in moved.items() if not edit.base}
        if not deleted and all(map(ours.get, both)):  # we renamed nothing, so only new files' locations matter
            thinned = _directories_of(path for path, edit in edits.items() if edit.result is None)
            added = {path: edit for path, edit in added.items() if not thinned.isdisjoint(parents(path))}
        added = {path: edit for path, edit in added.items() if ours.get(path)}
        return edits | deleted | added if both or deleted or added else {}

    def _may_rename_a_directory(self) -> bool:
        """Return True if git's directory rename detection could move a file that the patch adds.

        This can only happen if one side of the merge has emptied a directory.
        """
        added = [path for path, edit in self._edits.items() if edit.base is None]
        deleted = {path for path, edit in self._edits.items() if edit.result is None}
        samples = (next(iter(self._base.below(directory)), None) for directory in _directories_of(added))
        return bool(added) and (
            any(sample and self._lacks(sample) for sample in samples)
            or any(_has_only(self._base, directory, deleted) for directory in _directories_of(deleted))
        )

    def _untouched(self, path: bytes) -> Edit:
        return Edit(blob := self._base.get(path), blob, blob)

    def _lacks(self, path: bytes) -> bool:
        with suppress(Conflict, PermissionError):  # an unreadable file still exists
            return self._ours.get(path) is None
        return False

    def _merge(self, edits: dict[bytes, Edit]) -> None:
        """Merge `edits` into the user's files with git, and record the merged files in `writes`.

        Git's output is ignored for conflicts that are resolved in favor of the user's version.
        """
        sides = [
            {path: edit.base for path, edit in edits.items() if edit.base},
            {path: blob for path in edits if (blob := self._ours.get(path))},
            {path: edit.result for path, edit in edits.items() if edit.result},
        ]
        # A directory that still contains other files must not look renamed.
        thinned = _directories_of(path for path in sides[0] if not all(path in side for side in sides))
        rest = {one + _UNCHANGED: _EMPTY for one in thinned if not _has_only(self._base, one, edits)}
        base, ours, theirs = (rest | side for side in sides)
        merged = merge_files(base, ours, theirs, self._attributes(edits), self._label)
        if unseen := [path for path in merged.writes if path not in edits and self._ours.get(path)]:
            return self._merge(edits | {path: self._untouched(path) for path in unseen})  # git has moved a file there
        self.writes = {path: blob for path, blob in self.writes.items() if path not in edits}
        for path, blob in merged.writes.items():
            if blob:
                self.writes[path] = theirs[path] if blob == theirs.get(path) else blob  # preserve the mode for undo
            elif path in sides[0]:  # keep a file that we added, even if git would move it with its directory
                self.writes[path] = None
        self.conflicts = {path: _why(versions) for path, versions in merged.unmerged.items()}
        return self._withhold([path for path, one in merged.unmerged.items() if not self._is_taken(path, one)])

    def _is_taken(self, path: bytes, versions: Unmerged) -> bool:
        """Return True if git's merge output for a conflicting path should be written.

        If both sides have a file at `path`, the output is written when it differs from the user's version. For other
        kinds of conflict, the output never overwrites one of the user's files.
        """
        if versions.has_two_files:
            return self.writes.get(path) not in (None, self._ours.get(path))
        only_moved = versions.base is None and path not in self._edits  # into a directory that we have renamed
        return (bool(self._label) or only_moved) and versions.ours is None and not versions.displaced

    def _attributes(self, paths: Collection[bytes]) -> dict[bytes, Blob]:
        """Return the user's `.gitattributes` files that apply to `paths`."""
        names = b".gitattributes", *(directory + b"/.gitattributes" for directory in _directories_of(paths))
        files = ((name, self._ours.get(name)) for name in names)
        return {name: one for name, one in files if one and one.kind is not Kind.LINK and one.size < _MAX_ATTRIBUTES}

    def _refuse(self, fork: Fork) -> None:
        """Check the files that the merge has created or moved, and record a conflict for each one that is not
        allowed.

        Files that come unchanged from the patch are skipped, because they were checked when the patch was built.
        """
        edits = self._edits
        new = {
            path: blob for path, blob in self.writes.items() if path not in edits or blob is not edits[path].result
        }
        refused = fork.refusals(new) if new else {}
        self.conflicts |= {path: f"the merge would write this file, but it {why}" for path, why in refused.items()}
        self._withhold(refused)

    def _check_places(self) -> None:
        """Record a conflict for each new file that cannot be created.

        A file cannot be created if its parent path is a file, or if a non-empty directory exists at its own path.
        """
        blocked = {}
        for path in [path for path, blob in self.writes.items() if blob and self._ours.get(path) is None]:
            others = (*parents(path), *self._ours.below(path))
            if other := next((one for one in others if self.writes.get(one, self._ours.get(one))), None):
                blocked[path] = f"its path conflicts with the file or symlink {shown(other)}"
        if blocked:
            self.conflicts |= blocked
            self._withhold(blocked)
            self._check_places()  # a file that now remains may also be in the way

    def _withhold(self, paths: Collection[bytes]) -> None:
        """Remove `paths` from the files that the merge will write.

        If one of them is the new name of a renamed file, the deletion of the old name is cancelled too, so that the
        file's contents are not lost.
        """
        renames = renames_in(self._edits) if paths else {}
        for path in paths:
            self.writes.pop(path, None)
            if path in renames and self.writes.get(renames[path]) is None:
                self.writes.pop(renames[path], None)


def _is_settled(edit: Edit, ours: Blob | None) -> bool:
    """Return True if `edit` needs no merge, because the user's file (`ours`) equals its old or its new version.

    A file that both sides deleted still needs a merge, since either deletion may be part of a rename.
    """
    return ours == edit.base or (ours is not None and ours == edit.result)


def _directories_of(paths: Iterable[bytes]) -> set[bytes]:
    return {parent for path in paths for parent in parents(path)}


def _has_only(tree: Tree, directory: bytes, paths: Collection[bytes]) -> bool:
    return all(path in paths for path in tree.below(directory))


def _why(versions: Unmerged) -> str:
    """Return the reason for a conflict."""
    base, ours, theirs = versions.base, versions.ours, versions.theirs
    if versions.displaced and not (ours and theirs):
        return (
            "you have a file at this path, but the agent has a directory"
            if ours
            else "you have a directory at this path"
        )
    if ours and theirs:
        if base is None:
            return "you and the agent added different files at this path"
        if not versions.has_two_files:
            return "you and the agent both changed it, and symlinks cannot be merged"
        if any(one.size > MAX_MERGE or 0 in one.read()[:_BINARY_WITHIN] for one in (base, ours, theirs)):
            return "you and the agent both changed it, and it is binary or too large to merge"
        return "you and the agent changed the same lines"
    if base and theirs:
        return f"you deleted it, and the agent {'renamed' if theirs == base else 'changed'} it"
    if base and ours:
        return f"you {'renamed' if ours == base else 'changed'} it, and the agent deleted it"
    if base:
        return "you and the agent renamed it differently"
    if ours:
        return "you put a file at this path, and the agent renamed it or its directory"
    return "the agent put a file at this path, and you renamed it or its directory"
