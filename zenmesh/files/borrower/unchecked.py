"""Report how the files that the user receives differ from the files on which the project's check passed."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import suppress

from zenmesh.codes import Code, Serious
from zenmesh.common.manifest import Entry, Kind, shown
from zenmesh.files.borrower.conversation import Conversation
from zenmesh.files.borrower.git_sending import differing_paths
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.working_tree import WorkingTree, working_tree
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.disk import opened, walk
from zenmesh.files.trees.errors import Conflict, Tell, as_directory_error, some
from zenmesh.files.trees.store import Chunks

OWN_VERSION = Blob(Kind.FILE, -1, tuple)  # a placeholder for an unread user file, equal to no other blob


def still_checked(sent: bytes, result: bytes | None, checked: str | None, root: bytes, store: Chunks) -> str | None:
    """Return the tree ID of `root` if the last turn's check passed on exactly the same files.

    Otherwise return None. Raises DirectoryError.
    """

    def blob(tree: SentTree, path: bytes) -> Blob | None:
        return Blob.stored(tree.entries.get(path), tree.contents)

    with as_directory_error():
        old, new = SentTree(sent, store), SentTree(root, store)
        edits = edits_of(old, result, store)
        is_same = tree_id(sent, edits) == checked and all(
            blob(new, path) == (edits[path].result if path in edits else blob(old, path))
            for path in differing_paths(sent, root, store).union(edits)
        )
    return tree_id(root, {}) if is_same else None


def tell_unchecked(patch: Patch, place: str, landed: Mapping[bytes, Blob | None], tell: Tell) -> None:
    """Warn if the files written to a destination, such as a branch, differ from the files on which the check passed.

    The written files are the final tree of `patch`, with any overrides in `landed`, which maps a path to the version
    that was actually written. `place` names the destination in the warning, for example "the branch".
    """
    if (checked := patch.checked_tree) is None:
        tell(
            Serious(
                Code.UNCHECKED,
                f"the check may have passed on files that differ from those in {place}: run it again there",
            )
        )
        return
    sent = patch.conversation.sent
    extra, missing, different = list[str](), list[str](), list[str]()  # in the checked tree
    for path, new in sorted({**{path: edit.result for path, edit in patch.tree.items()}, **landed}.items()):
        old = checked[path].result if path in checked else Blob.stored(sent.entries.get(path), sent.contents)
        if old == new:
            continue
        if new is None:
            extra.append(shown(path))
        elif old is None:
            missing.append(shown(path))
        else:
            different.append(shown(path))
    paths = {"with": extra, "without": missing, "with a different version of": different}
    if causes := "; ".join(f"{how} {some(names)}" for how, names in paths.items() if names):
        tell(Serious(Code.UNCHECKED, f"the check passed on files that differ from those in {place}. It ran {causes}"))


def tell_unchecked_on_disk(patch: Patch, tell: Tell) -> None:
    """Warn if the user's working tree differs from the files on which the check passed. Raises OSError."""
    with working_tree(patch.conversation.place) as tree:
        tell_unchecked(patch, "your directory", differing_on_disk(patch, tree), tell)


def differing_on_disk(patch: Patch, tree: WorkingTree) -> dict[bytes, Blob | None]:
    """Return the files of the working tree that may differ from the tree of `patch`. Raises OSError."""
    conversation = patch.conversation
    sent = {entry.path: entry for entry in conversation.sent.files()}
    top = os.fsencode(conversation.place) + b"/"
    paths = {path for path, entry in sent.items() if not _has_time_and_size(top + path, entry)}
    paths.update(patch.tree, _unsent(conversation, sent))
    landed: dict[bytes, Blob | None] = {}
    for path in sorted(paths):
        try:
            landed[path] = tree.get(path)
        except (Conflict, PermissionError):
            landed[path] = OWN_VERSION
    return landed


def _has_time_and_size(file: bytes, entry: Entry) -> bool:
    """Return True if a file's modification time, mode and size still match its manifest `entry`.

    Such a file is assumed to be unchanged since it was sent, so its contents do not have to be read.
    """
    with suppress(OSError):
        status = os.lstat(file)
        size = 0 if entry.kind is Kind.LINK else status.st_size
        return (status.st_mtime_ns, status.st_mode & 0o777, size) == (entry.mtime_ns, entry.mode, entry.size)
    return False


def _unsent(conversation: Conversation, sent: Mapping[bytes, Entry]) -> Iterator[bytes]:
    """Yield the files in the user's directory that the task did not receive.

    A file is included only if git tracks it, or if the current rules would allow it to be sent.
    """
    survey = conversation.survey
    assert survey is not None, "an apply has a directory"
    if survey.checkout is None:
        with opened(survey.place) as top:
            others = {found.path for found in walk(top) if not found.is_directory} - sent.keys()
    else:
        others = survey.known.untracked - sent.keys()
    yield from survey.known.tracked - sent.keys()
    yield from others - conversation.rules.refused(others).keys()
