"""The diff operations. The web server implements them itself, because a browser cannot compare chunk trees."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Annotated, TypedDict, TypeVar

import msgspec

from frontends.web.colours import Line, coloured_files
from wire.text import clean
from zenmesh import Client
from zenmesh.client.session import session_of
from zenmesh.client.submission import apply_id_of
from zenmesh.codes import without_label
from zenmesh.coding.change_requests.proposal import Proposal
from zenmesh.errors import UsageError
from zenmesh.files.borrower import origins
from zenmesh.files.git.diffing import missing_from, truncation_warning
from zenmesh.files.git.visible import decoded, files_of, readable, visible_lines
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.errors import as_directory_error

T = TypeVar("T")

OPERATION = "task/diff"
OF_REVIEW = "review/diff"
MAX_DIFF = 1024 * 1024  # bytes
MAX_FILE = 512 * 1024  # size limit in bytes for highlighting a file and showing its context
MAX_PAGES = 20  # of a running task's events
MAX_FILES = 10  # in one request

HexPath = Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{2})*\Z")]  # paths need not be valid UTF-8


class GetDiff(msgspec.Struct, forbid_unknown_fields=True):
    """Show a task's changes to the files that were sent.

    The diff is for display: invisible characters are escaped.
    """

    task: str
    """The task's ID."""


class GetReviewDiff(msgspec.Struct, forbid_unknown_fields=True):
    """Show a review's changes. For a pending review, this returns more of the diff than `review/show`."""

    review: str
    """The review's ID."""


class GetReviewFiles(msgspec.Struct, forbid_unknown_fields=True):
    """Show a pending review's changed files in full, with syntax highlighting."""

    review: str
    """The review's ID."""
    paths: Annotated[list[tuple[HexPath, HexPath]], msgspec.Meta(max_length=MAX_FILES)]
    """The old and new path of each file to show, in hex, as returned by `review/diff`."""


class GetSize(msgspec.Struct, forbid_unknown_fields=True):
    """Show the size of a task's changes. If this user sent the task, also show the branch that it was sent from."""

    task: str
    """The task's ID."""


class Size(TypedDict):
    """The size of a task's changes. While it is running, only the edits that its agent has reported are counted."""

    branch: str | None
    """The branch that the task was sent from; null if unknown, for example if another user sent it."""
    files_changed: int
    """The number of changed files."""
    added: int
    """The number of lines added."""
    removed: int
    """The number of lines removed."""
    partial: bool
    """Whether the changes may be larger than reported, because the task is running or its diff is too large."""


class FileVersions(TypedDict):
    """The old and new lines of one file, each as a list of element nodes in the format of the `markdown` operation.

    The lines are empty for a missing, binary or large file.
    """

    before: list[Line]
    """The file's lines before the change."""
    after: list[Line]
    """The file's lines after the change."""


class ReviewFiles(TypedDict):
    """The contents of a review's changed files."""

    files: list[FileVersions]
    """One entry for each item in the request's `paths`, in the same order."""


class Diff(TypedDict):
    """A patch, prepared for display."""

    diff: str
    """The patch in git format, with invisible characters escaped."""
    truncated: bool
    """Whether the patch is incomplete. It is cut at 1 MiB."""
    warnings: list[str]
    """Human-readable descriptions of anything that was omitted."""


class ReviewDiff(Diff):
    """A review's changes."""

    commits: list[str]
    """The messages of the agent's commits that the branch will keep. Empty once the review is decided."""
    paths: list[list[str]]
    """The old and new path of each changed file, in hex. Empty once the review is decided."""


def diff(node: Client, body: bytes) -> Diff:
    """Handle a `task/diff` request. This call blocks. Raises ZenmeshError."""
    request, warnings = _decode(body, GetDiff, f'{OPERATION} expects {{"task": ID}}'), list[str]()
    patch = Client(node, reconnect_s=0, on_warning=warnings.append).task(request.task).diff(limit=MAX_DIFF + 1)
    return _shown(patch, warnings)


def review_diff(node: Client, body: bytes) -> ReviewDiff:
    """Handle a `review/diff` request. This call blocks. Raises ZenmeshError."""
    request, warnings = _decode(body, GetReviewDiff, f'{OF_REVIEW} expects {{"review": ID}}'), list[str]()
    review = node.review(request.review)
    if (proposal := Proposal.of_review(review, session_of(node).chunks(), warnings.append)) is None:
        kept = readable((review["diff"] or "").encode())
        return {"diff": kept, "truncated": review["diff_cut"], "warnings": [], "commits": [], "paths": []}
    if len(patch := proposal.diff(MAX_DIFF + 1)) > MAX_DIFF:
        warnings.append(truncation_warning(missing_from(patch, map(os.fsencode, proposal.paths()))))
    paths = [[file.old_path.hex(), file.path.hex()] for file in files_of(patch)]
    return {**_shown(patch, warnings), "commits": [commit.message for commit in proposal.commits], "paths": paths}


def review_files(node: Client, body: bytes) -> ReviewFiles:
    """Handle a `review/files` request. This call blocks. Raises ZenmeshError."""
    request = _decode(body, GetReviewFiles, 'review/files expects {"review": ID, "paths": [[OLD, NEW]]}')
    review = {**node.review(request.review), "commit_count": 0}
    if (proposal := Proposal.of_review(review, session_of(node).chunks(), lambda _: None)) is None:
        raise UsageError("this review has already been decided, and its files are no longer stored")
    texts, edits = [], proposal.edits
    for old, new in (map(bytes.fromhex, pair) for pair in request.paths):
        texts.append((decoded(old), _lines(edits[old].base if old in edits else None)))
        texts.append((decoded(new), _lines(edits[new].result if new in edits else None)))
    files = coloured_files(texts)
    return {"files": [{"before": old, "after": new} for old, new in zip(files[::2], files[1::2], strict=True)]}


def size(node: Client, body: bytes) -> Size:
    """Handle a `task/size` request. This call blocks. Raises ZenmeshError."""
    request = _decode(body, GetSize, 'task/size expects {"task": ID}')
    task = Client(node, reconnect_s=0, on_warning=lambda _: None).task(request.task)
    sent, runs = task.info.get("sent_files"), task.info["ended_ms"] is None
    patch = task.diff(limit=MAX_DIFF) if sent and task.info["files"] and not runs else b""
    edits = list(_reported_edits(node, task.id)) if runs else [(one.name, *one.counts) for one in files_of(patch)]
    branch = sent and origins.branch_of(apply_id_of(task.info), bytes.fromhex(sent))
    return {
        "branch": clean(branch) if branch else None,
        "files_changed": len({path for path, _, _ in edits}),
        "added": sum(added for _, added, _ in edits),
        "removed": sum(removed for _, _, removed in edits),
        "partial": runs or len(patch) == MAX_DIFF,
    }


def _reported_edits(node: Client, task: str) -> Iterator[tuple[str, int, int]]:
    after = 0
    for _ in range(MAX_PAGES):
        page = node.call("task/events", {"task": task, "after": after, "typed": True})
        yield from ((one["path"], one["added"], one["removed"]) for one in page["events"] if one["kind"] == "diff")
        if not page["events"]:
            return
        after = page["next"]


def _lines(blob: Blob | None) -> list[str]:
    with as_directory_error():
        data = blob.read() if blob is not None and blob.size <= MAX_FILE else b""
    if not data or b"\0" in data:
        return []
    return visible_lines(decoded(data).removesuffix("\n").split("\n"), data.count(b"\r\n") == data.count(b"\n"))


def _decode(body: bytes, kind: type[T], usage: str) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UsageError(f"{usage}: {error}") from None


def _shown(patch: bytes, warnings: list[str]) -> Diff:
    whole_lines = patch[: patch.rfind(b"\n", 0, MAX_DIFF) + 1]
    return {
        "diff": readable(whole_lines),
        "truncated": len(patch) > MAX_DIFF,
        "warnings": [clean(str(without_label(warning))) for warning in warnings],
    }
