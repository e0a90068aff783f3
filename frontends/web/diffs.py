"""`task/diff` and `review/diff`, which the web server answers itself: a browser cannot compare trees of chunks."""

from __future__ import annotations

import os
from typing import TypedDict, TypeVar

import msgspec

from wire.text import clean
from zenmesh import Client
from zenmesh.errors import UsageError
from zenmesh.files.git.diffing import cut_warning, missing_from
from zenmesh.files.git.visible import readable
from zenmesh.files.project.proposal import Proposal

T = TypeVar("T")

OPERATION = "task/diff"
OF_REVIEW = "review/diff"
MAX_DIFF = 1024 * 1024  # bytes


class GetDiff(msgspec.Struct, forbid_unknown_fields=True):
    """Show what a task changed in the files that were sent. For reading: invisible characters are spelled out."""

    task: str


class GetReviewDiff(msgspec.Struct, forbid_unknown_fields=True):
    """Show the change of a review. For a waiting review, this returns more of the diff than `review/show`."""

    review: str


class Diff(TypedDict):
    """A patch in git's format. `truncated` says that it was cut at 1 MiB; `warnings` name what it lacks."""

    diff: str
    truncated: bool
    warnings: list[str]


class ReviewDiff(Diff):
    """The change of a review. `commits` has the messages of the agent's commits that its branch keeps."""

    commits: list[str]


def diff(node: Client, body: bytes) -> Diff:
    """Answer `task/diff`. Blocks. Raises ZenmeshError."""
    request, warnings = _decode(body, GetDiff, f'{OPERATION} takes {{"task": ID}}'), list[str]()
    patch = Client(node, reconnect_s=0, on_warning=warnings.append).task(request.task).diff(limit=MAX_DIFF + 1)
    return _shown(patch, warnings)


def review_diff(node: Client, body: bytes) -> ReviewDiff:
    """Answer `review/diff`. Blocks. Raises ZenmeshError."""
    request, warnings = _decode(body, GetReviewDiff, f'{OF_REVIEW} takes {{"review": ID}}'), list[str]()
    review = node.review(request.review)
    if (proposal := Proposal.of_review(review, node._session.chunks(), warnings.append)) is None:
        kept = readable((review["diff"] or "").encode())
        return {"diff": kept, "truncated": review["diff_cut"], "warnings": [], "commits": []}
    if len(patch := proposal.diff(MAX_DIFF + 1)) > MAX_DIFF:
        warnings.append(cut_warning(missing_from(patch, map(os.fsencode, proposal.paths()))))
    return {**_shown(patch, warnings), "commits": [commit.message for commit in proposal.commits]}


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
        "warnings": [clean(warning.removeprefix("warning: ")) for warning in warnings],
    }
