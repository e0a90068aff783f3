"""Former functions of `zenmesh.files`, kept only for the compatibility aliases in `zenmesh._renamed`."""

from __future__ import annotations

from zenmesh.files.borrower.admission import unsafe
from zenmesh.files.git.returned import edits_of
from zenmesh.files.git.rules import Refusal
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Edit
from zenmesh.files.trees.store import Chunks

EXCLUDED, IGNORED, HELD = Refusal.EXCLUDED, Refusal.IGNORED, Refusal.HELD


def safe_edits(earlier: SentTree, result: bytes | None, later: SentTree | None, store: Chunks) -> dict[bytes, Edit]:
    """Return the edits from the agent's `result` that are safe to apply to the tree `earlier`.

    `later` is an optional newer version of that tree. Edits to files that were removed in `later` are omitted.
    """
    return {
        path: edit
        for path, edit in edits_of(earlier, result, store).items()
        if not unsafe(earlier.prefix + path, edit.result)
        and (later is None or edit.base is None or later.base(path) is not None)
    }
