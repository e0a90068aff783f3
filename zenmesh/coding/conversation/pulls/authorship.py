"""Distinguishes the agent's lines from the user's, by comparing commits with the turns of a conversation.

Only the letters and digits of a line are compared, so a formatting hook that changes spaces or quotes has no effect.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zenmesh.coding.change_requests.commit_files import CommitFiles
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.errors import ZenmeshError
from zenmesh.files.git import git
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.building import lines_of
from zenmesh.files.git.commits import digest_of
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import as_directory_error
from zenmesh.files.trees.store import Chunks

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

_FORM = re.compile(rb"[^\w\x80-\xff]")


class Change(NamedTuple):
    """The versions of one file before and after a commit.

    For a merge commit, there is one earlier version per parent.
    """

    before: Sequence[Blob | None]
    after: Blob | None

    @property
    def added(self) -> set[bytes]:
        return normalized_lines(self.after) - normalized_lines(*self.before)

    @property
    def removed(self) -> set[bytes]:
        return normalized_lines(*self.before[:1]) - normalized_lines(self.after)


class Authorship:
    """Tracks which changes the agent made in `turns`, and which uncommitted changes the user sent with each turn.

    Paths are relative to `top`. All methods raise DirectoryError.
    """

    def __init__(self, top: Path, turns: Iterable[TaskInfo], store: Chunks) -> None:
        self._top = top
        self._sent: list[BaseTree] = []
        self._heads: dict[str, CommitFiles | None] = {}  # the commits from which the turns were sent
        self._agents: dict[bytes, list[Change]] = defaultdict(list)
        for turn in turns:
            with suppress(ZenmeshError), as_directory_error():  # an old turn's files may have expired
                sent = BaseTree(bytes.fromhex(turn.get("sent_files") or "00"), store)
                self._sent.append(sent)
                result = bytes.fromhex(turn["files"]) if turn["files"] else None
                for path, edit in edits_of(sent.tree, result, store).items():
                    if edit.sent != edit.result:
                        self._agents[sent.tree.prefix + path].append(Change([edit.sent], edit.result))

    def added(self, path: bytes) -> set[bytes]:
        """Return the lines that the agent has added to a file."""
        with as_directory_error():
            return {line for change in self._agents.get(path, ()) for line in change.added}

    def removed(self, path: bytes) -> set[bytes]:
        """Return the lines that the agent has removed from a file."""
        with as_directory_error():
            return {line for change in self._agents.get(path, ()) for line in change.removed}

    def of_agent(self, commits: Sequence[str]) -> list[str]:
        """Return the subset of `commits` that contain the agent's work.

        A commit qualifies if it is newer than the first turn, changes only files that the agent changed, and contains
        lines that the agent wrote.
        """
        first = [sent.record.head for sent in self._sent[:1] if sent.record and sent.record.head]
        revisions = "".join(f"{one}\n" for one in commits).encode()
        options = "--ignore-missing", "--stdin", "--not", *first
        newer = git.run(self._top, "rev-list", *options, stdin=revisions).stdout.decode().split()
        return [commit for commit in commits if commit in newer and self._has_work(commit)]

    def has_work_in(self, commits: Sequence[dict[bytes, Change]]) -> bool:
        """Return True if `commits` contain at least half of the lines that the agent changed in some file."""
        for path in self._agents:
            if changes := [one[path] for one in commits if path in one]:
                own = self.added(path) | self.removed(path)
                if 2 * len(own & {line for one in changes for line in one.added | one.removed}) >= len(own):
                    return True
        return False

    def uncommitted(self, commits: Iterable[str]) -> set[str]:
        """Return the files in which `commits` contain the user's own edits.

        Only edits that were still uncommitted when a turn was sent are considered.
        """
        found = set[bytes]()
        with as_directory_error():
            for commit in commits:
                for path, change in changes_of(self._top, commit).items():
                    if path not in found and any(
                        self._has(change, user_edit, path) for user_edit in self._user_edits(path)
                    ):
                        found.add(path)
        return set(map(os.fsdecode, found))

    def _has_work(self, commit: str) -> bool:
        changes = changes_of(self._top, commit)
        if not changes.keys() <= self._agents.keys():
            return False
        filtered = git.filtered_among(self._top, changes)
        for path, change in changes.items():
            if path in filtered or not change.added or change.added & self.added(path):
                return True
        return not changes

    def _user_edits(self, path: bytes) -> Iterator[Change]:
        """For each turn, yield the uncommitted change that the user had in `path` when the turn was sent.

        If the file's contents match a version that the agent wrote, the change is not attributed to the user.
        """
        agents = [change.after for change in self._agents.get(path, ())]
        for sent in self._sent:
            inner = path.removeprefix(sent.tree.prefix)
            if sent.record is None or not path.startswith(sent.tree.prefix):
                continue
            committed = self._committed(sent.record.head, path)
            if committed is None or digest_of(inner) in sent.record.dirty:
                for version in (sent.base(inner), sent.own(inner)):
                    if version != committed and version not in agents:
                        yield Change([committed], version)

    def _committed(self, head: str, path: bytes) -> Blob | None:
        if head not in self._heads:
            repository = OwnRepository(self._top)
            self._heads[head] = CommitFiles(repository, head) if head and repository.commit_of(head) else None
        files = self._heads[head]
        return files.get(path) if files else None

    def _has(self, change: Change, user_edit: Change, path: bytes) -> bool:
        if path not in self._agents or git.filtered_among(self._top, [path]):
            return True
        if change.after == user_edit.after and not user_edit.added & self.added(
            path
        ):  # for example whitespace or a file mode
            return True
        added = change.added & (user_edit.added - self.added(path))
        removed = change.removed & (user_edit.removed - self.removed(path))
        return bool(added or removed)


def changes_of(top: Path, commit: str) -> dict[bytes, Change]:
    """Return the changes of a commit. For a merge, these are the files that differ from all parents."""
    options = "-r", "-z", "-c", "--root", "--no-commit-id", "--name-only"
    paths = git.names(git.run(top, "diff-tree", *options, commit).stdout)
    parents = git.run(top, "rev-parse", f"{commit}^@").stdout.decode().split()
    after = versions_in(top, commit, paths)
    before = [versions_in(top, parent, paths) for parent in parents]
    return {path: Change([files.get(path) for files in before], after.get(path)) for path in paths}


def normalized_lines(*versions: Blob | None) -> set[bytes]:
    """Return the set of lines in these files, each reduced to its letters and digits."""
    return {_FORM.sub(b"", line) for line in lines_of(*versions)} - {b""}
