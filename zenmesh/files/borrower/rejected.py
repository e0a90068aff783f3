"""Find rejected edits: those that were applied, and are now missing from the user's files.

A rejected edit returns only if the user applies it again. Branches and commits cannot show why an edit is missing, so
`git restore`, `git stash` and a branch switch all have the same effect.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress

from zenmesh.codes import Code, Serious
from zenmesh.files.borrower import journal, origins
from zenmesh.files.borrower.merging import Merge, Overlay, Writes
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import Conflict, DirectoryError, Tell, names_of


class RejectedEdits:
    """The rejected edits that a task's result contains, including those from earlier turns. Raises OSError.

    `task` is the ID under which the result is applied.

    - `files`: maps each affected path to the agent's version without the rejected edits.
    - `returning`: the paths in which merging `patch` would restore a rejected edit.
    """

    def __init__(self, patch: Patch, task: str) -> None:
        self.files: Writes = {}
        self.returning = set[bytes]()
        self._patch, self._task, self._tree = patch, task, BaseTree(patch.conversation.root, patch.store)
        self._tasks = defaultdict[bytes, list[str]](list)  # the tasks that wrote each path, newest first
        missing = set[bytes]()
        with working_tree(patch.conversation.place) as self._disk:
            for work, path, edit in self._applied():
                with suppress(Conflict, PermissionError):  # an apply reports the unreadable file
                    missing.update([path] * self._remove(work, path, edit))
        # If the edits only conflict with the user's file, the user has corrected them and not rejected them.
        self.files = {path: self.files[path] for path in missing}
        self.returning &= missing
        for new, old in patch.renames.items():
            if old in missing and new not in patch.applied:  # the new file is a copy of the rejected one
                self.files[new] = None
                self.returning |= {old, new}

    def tell(self, tell: Tell, turn: str, skip: Iterable[bytes] = ()) -> None:
        """Name the files, and the commands that restore them. `turn` is the ID of the task that returned `patch`."""
        groups = defaultdict[tuple[str, ...], list[bytes]](list)
        for path in sorted(self.files.keys() - skip):
            earlier = [one for one in reversed(self._tasks[path]) if one != self._task]
            groups[*dict.fromkeys(earlier + [turn] * (path in self._patch.edits))].append(path)
        for tasks, paths in groups.items():
            commands = ", then ".join(f"`zenmesh task apply {one[:8] or 'ID'}`" for one in tasks or [turn])
            text = f"the applied changes to {names_of(paths)} are missing from your files, so they are left out"
            tell(Serious(Code.LEFT_OUT, f"{text}. To restore them, run {commands}"))

    def _applied(self) -> Iterator[tuple[str, bytes, Edit]]:
        """Yield the task, path and edit of each applied change to the conversation's files, newest first."""
        patch = self._patch
        yield from ((self._task, path, patch.edits[path]) for path in patch.applied)
        paths = {*patch.edits, *self._tree.older}
        for file in reversed(journal.files_in(patch.conversation.place)) if paths else ():
            with suppress(DirectoryError), journal.read(file) as back:  # a damaged journal only affects its own undo
                if back and (origin := origins.recall(back.applied.sent)):  # an interrupted apply is not recorded
                    for path in origin.applied_among(back.applied.result, paths.intersection(back.edits)):
                        old, new = back.edits[path].result, back.edits[path].base
                        if back.applied.work != self._task or path not in patch.applied:
                            yield back.applied.work, path, Edit(old, old, new)

    def _remove(self, work: str, path: bytes, edit: Edit) -> bool:
        """Remove `edit` from `files` unless the user's file contains it. Return True if it merges into that file."""

        def merge(blob: Blob | None, change: Edit = edit) -> Merge:
            return Merge(Edits({path: change}), Overlay(self._disk, {path: blob}))

        own, is_own = self._patch.edits.get(path), work == self._task
        last = own.result if own and path in self._patch.applied else edit.result if is_own else self._tree.sent(path)
        version, on_disk = self.files.get(path, last), self._disk.get(path)
        if version == on_disk or (into_disk := merge(on_disk)).is_empty:
            return False
        if not is_own and (not merge(version).is_empty or merge(self._tree.base(path)).is_empty):
            return False  # the agent does not have this edit, or it is part of the user's own work
        reverted = merge(version, Edit(edit.result, edit.result, edit.base))
        self.files[path] = _copy_of(reverted.writes.get(path, version))
        self._tasks[path].append(work)
        if own and not merge(own.base).is_empty:
            self.returning.add(path)
        return not into_disk.conflicts


def _copy_of(blob: Blob | None) -> Blob | None:
    """Read a file into memory, so that it outlives the journal that contains it."""
    return blob and Blob.of(blob.kind, blob.read())
