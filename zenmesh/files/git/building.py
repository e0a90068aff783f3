"""Recreate an agent's commits, for a branch, a plan, a best-of task, a review or `/commit`.

The user reviews only a single diff, from the first tree to the last. `CommitFilter` keeps the intermediate commits
from adding content that this diff does not show.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from zenmesh.common.manifest import MIB, shown
from zenmesh.common.text import counted
from zenmesh.files.git.commit_writer import CommitWriter, Entries, subject_of
from zenmesh.files.git.commits import BASE
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import Tell, names_of

MAX_COMPARED = 8 * MIB  # a larger file counts as one line

Read = Callable[[bytes], Blob | None]


class Step(NamedTuple):
    """A description of one commit to create.

    Each parent is `BASE` (the starting commit), the ID of an earlier `Step`, or the ID of an existing commit.
    `changes` are relative to the first parent.
    """

    id: str
    parents: tuple[str, ...]
    message: str
    changes: Mapping[bytes, Blob | None]
    may_be_empty: bool = False
    entries: Entries | None = None  # entries from the user's history, in addition to `changes`
    author: str = ""  # author and date, if it replays one of the user's commits


class CommitFilter:
    """Keeps intermediate commits from adding content that is not visible in the overall diff.

    The `first` and `last` callbacks return a file's version before and after that diff. Pass the commits through the
    filter oldest first. It applies two rules:

    - A change to a path that is not in the diff is dropped.
    - A file version with lines that are not in the diff is reported. If `strict` is true or the path is in `folded`,
      it is also replaced by the file's final version, as with `git commit --fixup`.
    """

    def __init__(
        self, first: Read, last: Read, *, strict: bool, is_public: Callable[[bytes, Blob], bool] = lambda *_: False
    ) -> None:
        self._first, self._last, self._strict, self._is_public = first, last, strict, is_public
        self.dropped, self.folded, self._unseen = set[bytes](), set[bytes](), set[bytes]()

    def passed(self, changes: Mapping[bytes, Blob | None]) -> dict[bytes, Blob | None]:
        """Filter one commit's `changes`, and return the changes to keep."""
        kept = {}
        for path, blob in changes.items():
            first, last = self._first(path), self._last(path)
            is_shown = blob in (last, first) or (first != last and lines_of(blob) <= lines_of(first, last))
            if not (is_shown or (blob and self._is_public(path, blob))):
                if first == last:
                    self.dropped.add(path)
                    continue
                self._unseen.add(path)
            kept[path] = last if self._is_folded(path) else blob
        return kept

    def tell(self, tell: Tell) -> None:
        folded = set(filter(self._is_folded, self._unseen))
        if self.dropped:
            tell(
                f"removed changes from the agent's commits because they are not in the diff: {names_of(self.dropped)}"
            )
        if folded:
            tell(
                f"the commits use the final version of {names_of(folded)}, because the diff does not show the"
                " earlier versions"
            )
        if kept := self._unseen - folded:
            tell(f"the agent's commits contain earlier versions of {names_of(kept)}, which the diff does not show")

    def _is_folded(self, path: bytes) -> bool:
        return path in self._unseen and (self._strict or path in self.folded)


def build(
    writer: CommitWriter, base: str, steps: Iterable[Step], commit: Callable[[Step, str, Sequence[str]], str]
) -> dict[str, str]:
    """Create a commit for each step on top of the commit `base`, and return a map from steps to commits.

    Empty steps are skipped. The `commit` callback creates each commit, given the step, its tree and its parents.
    """
    made = {BASE: base}
    for step in steps:
        parents = list(dict.fromkeys(made.get(parent, parent) for parent in step.parents or (BASE,)))
        tree = writer.tree(parents[0], step.changes, step.entries)
        is_needed = step.may_be_empty or len(parents) > 1 or tree != writer.tree_of(parents[0])
        made[step.id] = commit(step, tree, parents) if is_needed else parents[0]
    return made


def lines_of(*versions: Blob | None) -> set[bytes]:
    """Return the set of lines in these files, stripped of surrounding whitespace."""
    found = set[bytes]()
    for blob in filter(None, versions):
        found.update(map(bytes.strip, blob.read().splitlines()) if blob.size <= MAX_COMPARED else [blob.digest])
    return found - {b""}


def summary_of(paths: Collection[bytes]) -> str:
    """Generate a commit subject from the changed paths, for a change without a description."""
    first, *others = sorted(shown(os.path.basename(path)) for path in paths) or ["nothing"]
    return subject_of(
        " and ".join([f"Update {first}", *([counted(len(others), "more file")] if others[1:] else others)])
    )
