"""Merge a turn's changes with the user's files in memory, for frontends that display whole files."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from zenmesh.client.task import Task
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.forks import fork_on_disk
from zenmesh.files.borrower.merging import Merge, Overlay
from zenmesh.files.borrower.other_work import name_other_work
from zenmesh.files.borrower.patch import Change, Patch, describe
from zenmesh.files.borrower.pending import Pending, named
from zenmesh.files.borrower.working_tree import working_tree
from zenmesh.files.git.unreadable import warnings_of
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import Report, as_directory_error


class Preview(NamedTuple):
    """The result that applying the changes would have on the current files.

    Conflicts are shown with git-style markers.
    """

    writes: dict[bytes, tuple[Blob | None, Blob | None]]  # each file before and after
    changes: list[Change]
    conflicts: dict[str, str]
    warnings: list[str]  # about files whose changes a diff cannot show clearly


@contextmanager
def previewed(work: Task, directory: Path, paths: Sequence[str] = ()) -> Iterator[Preview]:
    """Yield a preview of all changes, or only of `paths`.

    Its file contents can be read only inside the `with` block. Raises ZenmeshError.
    """
    (sent, result), store, tell = work._roots(), work._session.chunks(), work._warn_once
    with Report(tell) as report, as_directory_error():
        conversation = Conversation(sent, store, directory)
        patch = Patch(sent, result, store, report, conversation, checked=work._checked)
        name_other_work(result, store, tell)
        with working_tree(conversation.place) as tree:
            own, lacking = Overlay(tree, {}), Pending(patch, tree).paths if patch.applied else set(patch.edits)
            edits = patch.only(lacking & named(patch, paths) if paths else lacking)
            merge = Merge(edits, own, "the agent's", fork_on_disk(conversation, own, ()))
            writes = {path: (tree.get(path), new) for path, new in sorted(merge.writes.items())}
            conflicts = {os.fsdecode(path): why for path, why in merge.conflicts.items()}
            if not merge.is_empty:
                work._warn_of_outcome()
            yield Preview(
                writes, describe(writes, patch.renames, merge.conflicts), conflicts, warnings_of(patch.edits)
            )
