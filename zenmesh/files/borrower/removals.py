"""Find uncommitted lines that the user removed between two turns, regardless of who wrote them.

Those lines must also be removed from the conversation's base files and from the agent's commits. Otherwise, the lines
would be sent to each later lender and would end up on the branch.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from pathlib import Path

from zenmesh.files.borrower.merging import Merge, Overlay, SentFiles
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import lines_of
from zenmesh.files.git.commits import digest_of
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.blobs import Blob, Edit, Edits


class Removals:
    """The lines that the user removed between two turns, `old` and `new`.

    `left` contains the agent's edits from the turn `old`. Only the files in `left` and in `paths` are compared.
    """

    def __init__(
        self, place: Path, old: BaseTree, left: Mapping[bytes, Edit], new: BaseTree, paths: Collection[bytes]
    ) -> None:
        self._old, self._new = old, new
        self._left = {path: old.sent(path) for path in paths} | {path: edit.result for path, edit in left.items()}
        edited = [path for path, blob in self._left.items() if blob and blob != new.sent(path)]
        gone = {path: lines for path in edited if (lines := lines_of(self._left[path]) - lines_of(new.sent(path)))}
        self._lines: dict[bytes, set[bytes]] = {}
        if gone and (record := old.record):
            committed = versions_in(place, record.head and git.commit_of(place, record.head), gone)
            for path, lines in gone.items():
                is_clean = path in committed and digest_of(path) not in record.dirty
                self._lines[path] = lines - lines_of(old.base(path) if is_clean else committed.get(path))

    def are_in(self, path: bytes, blob: Blob | None) -> bool:
        return bool((lines := self._lines.get(path)) and lines & lines_of(blob))

    def base(self, path: bytes) -> Blob | None:
        """Return a file as it is in the conversation's base, but without any lines that the user has since removed.

        The lines are removed by merging the user's edit into the stored version of the file.
        """
        if not self.are_in(path, base := self._old.base(path)):
            return base
        edited = self.merged(path, self._left[path], base, self._new.sent(path))
        return self._new.own(path) if self.are_in(path, edited) else edited

    def without(self, path: bytes, blob: Blob | None) -> Blob | None:
        """Return `blob` without the lines that the user has removed, or None if no lines remain."""
        if blob is None or not self.are_in(path, blob):
            return blob
        lines = [line for line in blob.read().splitlines(keepends=True) if line.strip() not in self._lines[path]]
        rest = Blob.of(blob.kind, b"".join(lines))
        return rest if lines and not self.are_in(path, rest) else None

    def merged(
        self, path: bytes, base: Blob | None, ours: Blob | None, theirs: Blob | None, label: str = ""
    ) -> Blob | None:
        """Merge one file with git, and return the result. If `label` is given, conflicts are written with markers."""
        tree = Overlay(SentFiles(self._new.tree), {path: ours})
        return Merge(Edits({path: Edit(base, base, theirs)}), tree, label).writes.get(path, ours)
