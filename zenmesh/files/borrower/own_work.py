"""Finds the user's uncommitted lines that would be lost by applying a task's result. Git cannot restore them."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from zenmesh.files.borrower import journal
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.own_merge import merge_heads
from zenmesh.files.borrower.working_tree import WorkingTree
from zenmesh.files.git.building import lines_of
from zenmesh.files.git.commits import GitData, digest_of
from zenmesh.files.git.versions import versions_in
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import DirectoryError
from zenmesh.files.trees.store import Chunks

_MARKER = re.compile(rb"<{7}|={7}|>{7}|\|{7}")


def files_losing_user_lines(
    conversation: Conversation, store: Chunks, tree: WorkingTree, writes: Mapping[bytes, Blob | None]
) -> list[bytes]:
    """Return the files in which `writes` would remove lines that the user has not committed.

    Lines that can be recovered do not count: those in HEAD or in a commit that is being merged, and those that came
    from an earlier apply.

    Only files that were untracked or modified when the task was sent are checked. Lines that the user has added since
    then are preserved by the merge anyway.
    """
    record = GitData(conversation.root, store).sent() if conversation.sent.checkout else None
    if record is None or conversation.survey is None:
        return []
    tracked = conversation.survey.known.tracked
    lost = {
        path: lines_of(tree.get(path)) for path in writes if path not in tracked or digest_of(path) in record.dirty
    }
    if not any(lost.values()):
        return []
    kept = lines_of(*(blob for path, blob in writes.items() if tree.get(path) is None))  # as after a rename
    lost = {path: lines - kept - lines_of(writes[path]) for path, lines in lost.items()}
    paths = [path for path, lines in lost.items() if lines]
    merged = merge_heads(conversation.place) if paths else []
    if merged:  # git has written the markers
        lost = {path: {line for line in lost[path] if not _MARKER.match(line)} for path in paths}
    committed = [_committed(conversation.place, commit, paths) for commit in ("HEAD", *merged)]
    applied = _applied(conversation.place, paths)
    return [path for path in paths if lost[path] - lines_of(*(one.get(path) for one in committed)) - applied[path]]


def _committed(place: Path, commit: str, paths: Collection[bytes]) -> dict[bytes, Blob]:
    with suppress(DirectoryError):  # there is no commit yet
        return versions_in(place, commit, paths)
    return {}


def _applied(place: Path, paths: Collection[bytes]) -> dict[bytes, set[bytes]]:
    """Return the lines that earlier applies have added to each file."""
    found = {path: set[bytes]() for path in paths}
    for file in journal.files_in(place) if paths else ():
        with suppress(DirectoryError), journal.read(file) as back:  # a damaged journal only affects its own undo
            edits = back.edits if back else {}
            for path in found.keys() & edits.keys():
                found[path] |= lines_of(edits[path].base) - lines_of(edits[path].result)
    return found
