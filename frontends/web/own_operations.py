"""The operations that the web server implements itself, because a browser cannot perform them."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from frontends.web import diffs, forms, markdown, waiting
from zenmesh import Client


@dataclass(frozen=True, slots=True)
class OwnOperation:
    """An operation that the web server implements itself: its request type, result type and blocking handler."""

    request: type
    result: type
    handler: Callable[[Client, bytes], object]


OWN_OPERATIONS: Mapping[str, OwnOperation] = {
    diffs.OPERATION: OwnOperation(diffs.GetDiff, diffs.Diff, diffs.diff),
    diffs.OF_REVIEW: OwnOperation(diffs.GetReviewDiff, diffs.ReviewDiff, diffs.review_diff),
    "review/files": OwnOperation(diffs.GetReviewFiles, diffs.ReviewFiles, diffs.review_files),
    "task/size": OwnOperation(diffs.GetSize, diffs.Size, diffs.size),
    "conversation/waiting": OwnOperation(waiting.GetWaiting, waiting.WaitingList, waiting.answer),
    "question/form": OwnOperation(forms.FillForm, forms.FilledForm, lambda _, body: forms.fill(body)),
    "markdown": OwnOperation(markdown.ParseMarkdown, markdown.Documents, lambda _, body: markdown.documents(body)),
}
