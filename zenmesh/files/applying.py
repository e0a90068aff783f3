"""Applies the result of a task to the directory that it was sent from."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from zenmesh.files import git
from zenmesh.files.conversation import Conversation
from zenmesh.files.disk import opened
from zenmesh.files.errors import Conflict, Report, Tell, explained
from zenmesh.files.merging import Merge
from zenmesh.files.other_work import name_other_work
from zenmesh.files.patch import Change, Patch
from zenmesh.files.store import Chunks
from zenmesh.files.survey import Survey
from zenmesh.files.working_tree import WorkingTree

_UNCOVERED = "is no longer ignored by git. Warning: zenmesh keeps it here, but `git add` would take it"


def apply(
    sent: bytes, result: bytes, store: Chunks, tell: Tell, directory: Path | None = None, include: Sequence[str] = ()
) -> list[Change]:
    """Merge a result into the working tree, all or nothing, and return what changed there.

    `directory` may be anywhere in a repository. By default it is where `sent` came from.

    Raises:
        Conflict: names each file that cannot be merged.
        DirectoryError: the result is damaged, or the disk refuses.
    """
    with Report(tell) as report, explained():
        conversation = Conversation(sent, store, directory)
        patch, place = Patch(conversation, result, store, include), conversation.place
        patch.tell_left_out(report)
        name_other_work(result, store, tell)
        with explained(place), opened(place) as top:
            tree = WorkingTree(place, top)
            merge = Merge(patch.edits, patch.renames, tree)
            if merge.conflicts:
                raise Conflict(merge.conflicts)
            done = patch.describe({path: (tree.get(path), blob) for path, blob in merge.writes.items()})
            if done:
                tree.change(merge.writes)
        conversation.note_applied(result)
        if conversation.sent.checkout is not None:
            added = [os.fsencode(change.path) for change in done if change.status in ("added", "renamed")]
            for path in git.ignored_among(place, added):
                report(path, "is new, and git ignores it. Warning: it was written, and `git status` does not show it")
            if any(os.path.basename(path) == b".gitignore" for path in merge.writes):
                for name in Survey(place, repo=True).rules.held:
                    report(os.fsencode(name), _UNCOVERED)
    return done
