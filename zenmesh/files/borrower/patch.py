"""Compute which of an agent's changes may be applied to the user's files, and the resulting tree.

Size measurements, diffs, reviews, checks, applies, branches and later steps all get their files from `Patch` and do
no filtering of their own. They therefore all see the same files, and `Patch` can report how those files differ from
the checked files.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Container, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import cached_property
from pathlib import Path
from typing import Literal

from zenmesh.codes import Code, Coded, Serious
from zenmesh.common.manifest import ManifestError, shown
from zenmesh.files.borrower.admission import ANY, TAKEN_BY_INCLUDE, ChangeFilter
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.other_work import name_other_work
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commit_writer import why_git_refuses
from zenmesh.files.git.commits import GitData, Work
from zenmesh.files.git.diffing import lines_of, missing_from, patch_of, renames_in, truncation_warning
from zenmesh.files.git.returned import edits_of, may_have_edits, tree_id
from zenmesh.files.git.rules import Refusal, matcher
from zenmesh.files.git.unreadable import warnings_of
from zenmesh.files.trees.blobs import Blob, Edit, Edits
from zenmesh.files.trees.errors import Report, Tell, as_directory_error, left_out
from zenmesh.files.trees.memo import remembering
from zenmesh.files.trees.store import Chunks

INCLUDE_TAKES_IT = ". Use `--include PATTERN` to apply it"


@dataclass(frozen=True, slots=True)
class Change:
    """A change to one file.

    `path` is relative to the directory that was sent. For a rename, `old_path` is the previous path. The agent
    chooses these paths, so treat them as untrusted input.
    """

    path: str
    status: Literal["added", "modified", "deleted", "renamed", "conflict"]
    old_path: str | None = None


class Target(Enum):
    """The kind of destination that a result is applied to."""

    FILES = auto()  # a working tree: new files that the rules ignore are rejected
    COMMITS = auto()  # a branch or later step: ignored files are accepted if the agent committed them
    BOTH = auto()  # a best-of or review proposal: only changes that both other targets accept


class Patch(Edits):
    """The agent's changes relative to the user's files, limited to the changes that are allowed for `target`.

    Each rejected edit is stored in `left_out` and passed to the `report` callback. If the project's check passed,
    `checked` is the ID of the tree that it ran on. An edit that is not in that tree is rejected, unless its path
    matches a pattern in `include`.
    """

    def __init__(
        self,
        sent: bytes,
        result: bytes | None,
        store: Chunks,
        report: Callable[[bytes, str], None],
        conversation: Conversation | None = None,
        include: Sequence[str] = (),
        *,
        target: Target = Target.FILES,
        checked: str | None = None,
    ) -> None:
        self.conversation = conversation or Conversation(sent, store, required=False)
        self.prefix = self.conversation.sent.prefix
        self._sent, self._result, self.store, self._checked = sent, result, store, checked
        self._returned = edits_of(self.conversation.sent, result, store)
        refusals = self._refusals(target, include)
        super().__init__({path: edit for path, edit in self._returned.items() if path not in refusals})
        self.left_out = {path: self._returned[path] for path in sorted(refusals)}
        self._tell_left_out(refusals, report)

    @classmethod
    def stored(
        cls,
        sent: bytes,
        result: bytes | None,
        store: Chunks,
        target: Target,
        report: Callable[[bytes, str], None] = lambda path, what: None,
        checked: str | None = None,
    ) -> Patch:
        """Build a patch from stored data only, using the ignore rules that were sent with the files.

        This is meant for nodes, which cannot read the user's directory.
        """
        conversation = Conversation(sent, store, local=False)
        return cls(sent, result, store, report, conversation, target=target, checked=checked)

    @property
    def tree(self) -> dict[bytes, Edit]:
        """The resulting tree, as edits to the sent files. Rejected paths keep the user's version."""
        return self.edits | {path: replace(edit, result=edit.base) for path, edit in self.left_out.items()}

    @cached_property
    def checked_tree(self) -> Mapping[bytes, Edit] | None:
        """The tree on which the check passed, as edits to the sent files, or None if it is unknown.

        The tree depends on where the check ran. On the lender, the check sees all of the agent's changes. On the
        user's node, it sees only the changes that `ChangeFilter` allows.
        """
        if not self._checked:
            return None
        if tree_id(self._sent, self._returned) == self._checked:
            return self._returned
        proposed = Patch.stored(self._sent, self._result, self.store, Target.BOTH).tree
        return proposed if tree_id(self._sent, proposed) == self._checked else None

    @cached_property
    def renames(self) -> dict[bytes, bytes]:
        """A mapping from each renamed file's new path to its old path."""
        return renames_in(self.edits)

    @cached_property
    def applied(self) -> set[bytes]:
        """The paths whose edits have been applied at some point.

        Use `Pending` to find out whether they are still applied.
        """
        conversation, result = self.conversation, self._result
        if result and conversation.survey and conversation.origin and conversation.was_applied(result):
            return conversation.origin.applied_among(result, self.edits)
        return set()

    @property
    def sent_commit(self) -> str:
        """The user's HEAD commit when the files were sent, or ""."""
        record = GitData(self._sent, self.store).sent()
        return record.head if record else ""

    def only(self, paths: Container[bytes]) -> Edits:
        """Return only the edits to `paths`."""
        renames = {new: old for new, old in self.renames.items() if new in paths and old in paths}
        return Edits({path: edit for path, edit in self.edits.items() if path in paths}, renames)

    def diff(self, limit: int | None = None) -> bytes:
        """Return the patch for `git apply`, truncated to `limit` bytes. Paths are relative to the repository root."""
        return patch_of(self, self.prefix, limit)

    def lines(self) -> tuple[int, int]:
        """Return the numbers of added and removed lines."""
        return lines_of(self)

    def _refusals(self, target: Target, include: Sequence[str]) -> dict[bytes, str]:
        changed = {path: edit.result for path, edit in self._returned.items()}
        refused = ChangeFilter(self.conversation, include).refusals(changed)
        ignored = {path: changed[path] for path, why in refused.items() if why in TAKEN_BY_INCLUDE}
        if target is Target.COMMITS and ignored:
            still = ChangeFilter(self.conversation, ANY).refusals(ignored)
            for path in self._committed().intersection(ignored).difference(still):
                del refused[path]
        if target is not Target.FILES:
            refused = {path: why for path, new in changed.items() if (why := why_git_refuses(path, new))} | refused
        included = matcher(include)
        for path, edit in (self.checked_tree or {}).items():
            if edit.result != changed[path] and not included(path):
                refused.setdefault(path, Refusal.NOT_CHECKED)
        return refused

    def _committed(self) -> set[bytes]:
        """Return the paths that the agent's commits have touched."""
        with suppress(ManifestError):  # creating a branch reports the error
            work = BaseTree(self._sent, self.store).latest(self._result).work() or Work()
            return {one.path for commit in work.leading_to(work.commit_of(work.head)) for one in commit.changes}
        return set()

    def _tell_left_out(self, refusals: Mapping[bytes, str], report: Callable[[bytes, str], None]) -> None:
        """Report each rejected edit.

        If the agent renamed a file and the new path was rejected, also warn that the old path is still deleted.
        """
        for path, edit in self.left_out.items():
            may_include = refusals[path] in (*TAKEN_BY_INCLUDE, Refusal.NOT_CHECKED) and edit.base is None
            advice = INCLUDE_TAKES_IT if may_include and self.conversation.is_local else ""
            report(path, left_out(refusals[path], advice))
        for new, old in renames_in(self._returned).items() if self.left_out else ():
            if new in self.left_out and old in self.edits:
                report(
                    old,
                    Coded(
                        Code.LEFT_OUT,
                        f"is deleted. Warning: the agent moved it to {shown(new)}, but that new file is not applied",
                    ),
                )


def diff(
    sent: bytes,
    result: bytes,
    store: Chunks,
    tell: Tell,
    limit: int | None = None,
    directory: Path | None = None,
    include: Sequence[str] = (),
    *,
    checked: str | None = None,
    choose: Callable[[Patch], Edits] | None = None,
) -> bytes:
    """Return a task's changes as a patch for `git apply`, including renames, modes and binary files.

    The patch contains the changes that `apply` would make. The `choose` callback can select a subset of them. Raises
    DirectoryError.
    """
    with Report(tell) as report, as_directory_error(), remembering():
        scan = may_have_edits(sent, result, store)
        # Save the current rules only for a whole diff: it may go to `git apply`, which can remove a rule.
        conversation = Conversation(sent, store, directory, required=False, note=limit is None, scan=scan)
        patch = Patch(sent, result, store, report, conversation, include, checked=checked)
        name_other_work(result, store, tell)
        part = choose(patch) if choose else patch
        text = patch_of(part, patch.prefix, limit)
        missing = missing_from(text, part.edits, patch.prefix) if len(text) == limit else []
        for warning in warnings_of({path: part.edits[path] for path in sorted(part.edits.keys() - missing)}):
            tell(Serious(Code.UNREADABLE, warning))
        if missing:
            tell(truncation_warning(missing))
        return text


def changes(
    sent: bytes,
    result: bytes,
    store: Chunks,
    tell: Tell,
    directory: Path | None = None,
    include: Sequence[str] = (),
    *,
    checked: str | None = None,
    choose: Callable[[Patch], Edits] | None = None,
) -> list[Change]:
    """List the changed files in the patch that `diff()` would return. Raises DirectoryError."""
    with Report(tell) as report, as_directory_error(), remembering():
        conversation = Conversation(sent, store, directory, required=False, scan=may_have_edits(sent, result, store))
        patch = Patch(sent, result, store, report, conversation, include, checked=checked)
        name_other_work(result, store, tell)
        part = choose(patch) if choose else patch
        steps = {path: (one.base, one.result) for path, one in part.edits.items() if one.base != one.result}
        return describe(steps, part.renames)


def describe(
    steps: Mapping[bytes, tuple[Blob | None, Blob | None]],
    renames: Mapping[bytes, bytes],
    conflicts: Collection[bytes] = (),
) -> list[Change]:
    """Convert a mapping from paths to (old, new) versions into a list of `Change` objects."""
    renames = {new: old for new, old in renames.items() if new in steps and old in steps}
    moved, found = set(renames.values()), []
    for path in sorted({*steps, *conflicts} - moved):
        old, new = steps.get(path, (None, None))
        old_path = os.fsdecode(renames[path]) if path in renames else None
        if path in conflicts or renames.get(path) in conflicts:
            found.append(Change(os.fsdecode(path), "conflict", old_path))
        elif old_path is not None:
            found.append(Change(os.fsdecode(path), "renamed", old_path))
        else:
            found.append(Change(os.fsdecode(path), "modified" if old and new else "added" if new else "deleted"))
    return found
