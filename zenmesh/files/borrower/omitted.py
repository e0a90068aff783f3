"""Find the applied edits that the user omitted when committing the rest of a turn's work."""

from __future__ import annotations

from pathlib import Path

from zenmesh.files.borrower.merging import Merge, Overlay, SentFiles
from zenmesh.files.borrower.patch import Patch
from zenmesh.files.borrower.switching import once_committed
from zenmesh.files.git import git
from zenmesh.files.git.git_merge import MAX_MERGE
from zenmesh.files.git.versions import changed_between, versions_in
from zenmesh.files.trees.blobs import Blob, Edit, Edits


def omitted_from_commits(patch: Patch, branch: str) -> set[bytes]:
    """If some applied edits are committed on `branch` or HEAD, return the paths of those that neither contains.

    As for the working tree, a commit contains an edit if merging the edit into it has no effect. An edit does not
    count as omitted if it conflicts or if its file was renamed, because the user may have reworked it.
    """
    place, since = patch.conversation.place, patch.sent_commit
    if not since or not git.commit_of(place, since):
        return set()
    previous = branch and git.commit_of(place, f"refs/heads/{branch}")
    tips = {previous, git.commit_of(place, "HEAD")} - {"", since}
    omitted, any_committed = set(patch.applied), False
    for tip in tips:
        changed = patch.applied.intersection(changed_between(place, since, tip))
        versions = versions_in(place, tip, changed)
        merges = {path: _merge_into(versions.get(path), path, patch) for path in changed}
        kept = {path for path, merge in merges.items() if merge.is_empty or merge.conflicts}
        omitted -= kept
        if tip == previous or git.reaches(place, [tip], since):  # an older branch may simply lack a deleted file
            any_committed |= any(merge.is_empty for merge in merges.values())
        results = {path: blob for path in kept if (blob := patch.edits[path].result)}
        any_committed = any_committed or bool(once_committed(place, since, results, tip))
    return omitted - _renamed_since(place, since, tips) if any_committed and omitted else set()


def _merge_into(committed: Blob | None, path: bytes, patch: Patch) -> Merge:
    edit = patch.edits[path]
    base, result, ours = map(_with_lf, (edit.base, edit.result, committed))
    if base == result:  # the agent changed only the line endings
        base, result, ours = edit.base, edit.result, committed
    return Merge(Edits({path: Edit(base, base, result)}), Overlay(SentFiles(patch.conversation.sent), {path: ours}))


def _with_lf(blob: Blob | None) -> Blob | None:
    """Normalize line endings, which git may convert when it commits a file."""
    return Blob.of(blob.kind, blob.read().replace(b"\r\n", b"\n")) if blob and blob.size <= MAX_MERGE else blob


def _renamed_since(place: Path, since: str, tips: set[str]) -> set[bytes]:
    """Return the old paths of the files that were renamed by a commit after `since`."""
    options = "--no-show-signature", "-z", "--format=", "--name-status", "-M", "--diff-filter=R", "--relative"
    return set(git.names(git.run(place, "log", *options, f"^{since}", *tips, "--", codes=(0, 128)).stdout)[1::3])
