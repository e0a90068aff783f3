"""Plans the merge of a patch with the edits that the user has made meanwhile. It writes nothing.

Git merges (`git_merge.py`). This module chooses the files that git needs to see, and keeps its outcome within the
rules for files. A change that the other side cannot affect is taken as it is, without git.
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
_UNCHANGED = b"/.zenmesh-unchanged"  # an empty file, in place of the files of a directory that git does not get
_EMPTY = Blob.of(Kind.FILE, b"")
_BINARY_WITHIN = 8000  # git looks for a NUL in this many bytes


class Tree(Protocol):
    """The user's files as they are now."""

    def get(self, path: bytes) -> Blob | None:
        """Return the file or link at `path`, or None if there is nothing or a directory."""

    def below(self, path: bytes) -> Iterable[bytes]:
        """Return the paths of everything below `path` that is not a directory."""


class Overlay:
    """A tree as it would be after `writes`."""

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
    """The files that a task got."""

    def __init__(self, sent: SentTree) -> None:
        self._sent = sent

    def get(self, path: bytes) -> Blob | None:
        return Blob.stored(self._sent.entries.get(path), self._sent.contents)

    def below(self, path: bytes) -> Iterator[bytes]:
        return (entry.path for entry in self._sent.entries.below(path))


@dataclass(frozen=True, slots=True)
class Fork:
    """The point where two sides parted. With it, a merge follows our renames and finds renamed directories.

    `moved` returns the paths that our side may have added to `base` or deleted from it. `refusals` judges the files
    that the merge makes or moves, as `Admission.refusals` does. Both are called only if needed.
    """

    base: Tree
    moved: Callable[[], Iterable[bytes]]
    refusals: Callable[[Writes], Mapping[bytes, str]]


class Merge:
    """Merges a patch into the user's tree `ours`. `writes` maps each path to its new file, or to None to delete it.

    `conflicts` gives the reason for each path in conflict. The user's side wins a conflict. If `label` names the
    patch, conflicting lines get git's markers instead, and a file in conflict is written where she has none.
    Without `fork`, only the paths of the patch are looked at.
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
        """Whether the user's files have all of the edits."""
        return not self.writes and not self.conflicts

    def _started(self, path: bytes, edit: Edit) -> Edit:
        """Return the edit from the version of an earlier turn or a killed apply, if the user has that version."""
        return (
            replace(edit, base=edit.sent)
            if edit.sent is not edit.base and self._ours.get(path) == edit.sent
            else edit
        )

    def _contested(self, fork: Fork | None, patched: Collection[bytes]) -> dict[bytes, Edit]:
        """Return the paths that git must see, each with their edit. They are all changed ones if renames matter."""
        ours, edits = self._ours, self._edits
        both = {path: edit for path, edit in edits.items() if not _is_settled(edit, ours.get(path))}
        has_deletion = any(edit.result is None or ours.get(path) is None for path, edit in both.items())
        if not has_deletion and not (fork and self._may_rename_a_directory()):
            return both
        moved = {path: self._untouched(path) for path in (fork.moved() if fork else ()) if path not in patched}
        deleted = {path: edit for path, edit in moved.items() if edit.base and self._lacks(path)}
        added = {path: edit for path, edit in moved.items() if not edit.base}
        if not deleted and all(map(ours.get, both)):  # we have renamed nothing, so only a new file's place matters
            thinned = _directories_of(path for path, edit in edits.items() if edit.result is None)
            added = {path: edit for path, edit in added.items() if not thinned.isdisjoint(parents(path))}
        added = {path: edit for path, edit in added.items() if ours.get(path)}
        return edits | deleted | added if both or deleted or added else {}

    def _may_rename_a_directory(self) -> bool:
        """Return True if the patch adds a file, and a side may have emptied a directory that this concerns."""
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
        with suppress(Conflict, PermissionError):  # a file that cannot be read is there
            return self._ours.get(path) is None
        return False

    def _merge(self, edits: dict[bytes, Edit]) -> None:
        """Let git merge these paths, and take its outcome as far as the user's side wins."""
        sides = [
            {path: edit.base for path, edit in edits.items() if edit.base},
            {path: blob for path in edits if (blob := self._ours.get(path))},
            {path: edit.result for path, edit in edits.items() if edit.result},
        ]
        # A directory that keeps other files must not look renamed.
        thinned = _directories_of(path for path in sides[0] if not all(path in side for side in sides))
        rest = {one + _UNCHANGED: _EMPTY for one in thinned if not _has_only(self._base, one, edits)}
        base, ours, theirs = (rest | side for side in sides)
        merged = merge_files(base, ours, theirs, self._attributes(edits), self._label)
        if unseen := [path for path in merged.writes if path not in edits and self._ours.get(path)]:
            return self._merge(edits | {path: self._untouched(path) for path in unseen})  # git has moved a file there
        self.writes = {path: blob for path, blob in self.writes.items() if path not in edits}
        for path, blob in merged.writes.items():
            if blob:
                self.writes[path] = theirs[path] if blob == theirs.get(path) else blob  # an undo knows the old mode
            elif path in sides[0]:  # a file that we have added stays, although git would move it with its directory
                self.writes[path] = None
        self.conflicts = {path: _why(versions) for path, versions in merged.unmerged.items()}
        return self._withhold([path for path, one in merged.unmerged.items() if not self._is_taken(path, one)])

    def _is_taken(self, path: bytes, versions: Unmerged) -> bool:
        """Return True if git's file for a conflict is written: it has the lines of both sides, or replaces none."""
        if versions.has_two_files:
            return self.writes.get(path) not in (None, self._ours.get(path))
        only_moved = versions.base is None and path not in self._edits  # into a directory that we have renamed
        return (bool(self._label) or only_moved) and versions.ours is None and not versions.displaced

    def _attributes(self, paths: Collection[bytes]) -> dict[bytes, Blob]:
        """Return our `.gitattributes` files that concern these paths."""
        names = b".gitattributes", *(directory + b"/.gitattributes" for directory in _directories_of(paths))
        files = ((name, self._ours.get(name)) for name in names)
        return {name: one for name, one in files if one and one.kind is not Kind.LINK and one.size < _MAX_ATTRIBUTES}

    def _refuse(self, fork: Fork) -> None:
        """Turn each write that the rules refuse into a conflict. The files of the patch have passed them already."""
        edits = self._edits
        new = {
            path: blob for path, blob in self.writes.items() if path not in edits or blob is not edits[path].result
        }
        refused = fork.refusals(new) if new else {}
        self.conflicts |= {path: f"the merge would write it, but it {why}" for path, why in refused.items()}
        self._withhold(refused)

    def _check_places(self) -> None:
        """Record a conflict for each new file that has a file among its parents, or files below its path."""
        blocked = {}
        for path in [path for path, blob in self.writes.items() if blob and self._ours.get(path) is None]:
            others = (*parents(path), *self._ours.below(path))
            if other := next((one for one in others if self.writes.get(one, self._ours.get(one))), None):
                blocked[path] = f"{shown(other)} is in the way"
        if blocked:
            self.conflicts |= blocked
            self._withhold(blocked)
            self._check_places()  # a file that stays may be in the way, too

    def _withhold(self, paths: Collection[bytes]) -> None:
        """Drop the writes of `paths`. A file that was renamed to one stays: it may have the only copy of an edit."""
        renames = renames_in(self._edits) if paths else {}
        for path in paths:
            self.writes.pop(path, None)
            if path in renames and self.writes.get(renames[path]) is None:
                self.writes.pop(renames[path], None)


def _is_settled(edit: Edit, ours: Blob | None) -> bool:
    """Return True if we have not touched a path, or have the same new file. A deletion may be a rename."""
    return ours == edit.base or (ours is not None and ours == edit.result)


def _directories_of(paths: Iterable[bytes]) -> set[bytes]:
    return {parent for path in paths for parent in parents(path)}


def _has_only(tree: Tree, directory: bytes, paths: Collection[bytes]) -> bool:
    return all(path in paths for path in tree.below(directory))


def _why(versions: Unmerged) -> str:
    """Return the reason for a conflict."""
    base, ours, theirs = versions.base, versions.ours, versions.theirs
    if versions.displaced and not (ours and theirs):
        return "you have a file there, and the agent a directory" if ours else "you have a directory there"
    if ours and theirs:
        if base is None:
            return "the agent added it, and you have another file there"
        if not versions.has_two_files:
            return "both of you changed it, and links cannot be merged"
        if any(one.size > MAX_MERGE or 0 in one.read()[:_BINARY_WITHIN] for one in (base, ours, theirs)):
            return "both of you changed it, and it is binary or too large to merge"
        return "both of you changed the same lines"
    if base and theirs:
        return f"you deleted it, and the agent {'renamed' if theirs == base else 'changed'} it"
    if base and ours:
        return f"you {'renamed' if ours == base else 'changed'} it, and the agent deleted it"
    if base:
        return "each of you renamed it to another name"
    if ours:
        return "you put it there, and the agent renamed it or its directory"
    return "the agent put it there, and you renamed it or its directory"
