"""Find the files that the user has added or deleted since sending a task, so that a merge can follow renames.

Only files that may be sent are considered. This ensures that following a rename never moves an agent's lines into or
out of a private file.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress

from zenmesh.files.borrower.admission import ANY, ChangeFilter
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.merging import Fork, Overlay, SentFiles
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.git.rules import Rules
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.disk import opened, walk
from zenmesh.files.trees.paths import in_git


def fork_on_disk(conversation: Conversation, own: Overlay, include: Sequence[str]) -> Fork:
    """Return the merge base (`Fork`) for merging a task's result into the working tree.

    `own` is a view of the working tree without any changes that were already applied from this task.
    """

    def moved() -> set[bytes]:
        before, top = paths_of(conversation.sent), os.fsencode(conversation.place) + b"/"
        added = {path for path in _listed(conversation) - before if _is_readable(top + path)}.union(own.writes)
        deleted = {path for path in before if not _is_readable(top + path)}
        return {path for path in deleted | added - conversation.rules.refused(added).keys() if not in_git(path)}

    return Fork(files_of(conversation.sent), moved, ChangeFilter(conversation, include).refusals)


def fork_of_turn(patch: Patch, own: Overlay, paths: Callable[[], set[bytes]], rules: Rules) -> Fork:
    """Return the merge base (`Fork`) for merging a result into the next turn's files.

    `paths` lists the files that the next turn may send.
    """
    conversation = patch.conversation

    def moved() -> set[bytes]:
        missing = [path for path, edit in patch.edits.items() if edit.base and own.get(path) is None]
        if rules.refused(missing):  # it has become private, which must not be mistaken for a rename
            return set()
        return {path for path in (*paths_of(conversation.sent) ^ paths(), *own.writes) if not in_git(path)}

    return Fork(files_of(conversation.sent), moved, ChangeFilter(conversation, ANY).refusals)


def files_of(sent: SentTree) -> Overlay:
    """Return the user's own versions of the files, as they were when the task was sent."""
    return Overlay(SentFiles(sent), {path: sent.base(path) for path in sent.local})


def paths_of(sent: SentTree) -> set[bytes]:
    """Return the paths of the user's own files, as they were when the task was sent."""
    return {entry.path for entry in sent.files() if entry.path not in sent.local}.union(filter(sent.base, sent.local))


def _listed(conversation: Conversation) -> set[bytes]:
    survey = conversation.survey
    assert survey is not None, "an apply has a directory"
    if survey.checkout is not None:
        return survey.known.tracked | survey.known.untracked
    with opened(survey.place) as top:
        return {found.path for found in walk(top) if not found.is_directory}


def _is_readable(file: bytes) -> bool:
    """Return True for a symlink or a readable regular file."""
    with suppress(OSError):
        mode = os.lstat(file).st_mode
        return stat.S_ISLNK(mode) or (stat.S_ISREG(mode) and os.access(file, os.R_OK))
    return False
