"""`task/diff`, the one operation that the web server answers itself: a browser cannot compare trees of chunks."""

from __future__ import annotations

from typing import TypedDict

import msgspec

from zenmesh import Client
from zenmesh.errors import UsageError

OPERATION = "task/diff"
MAX_DIFF = 1024 * 1024  # bytes


class GetDiff(msgspec.Struct, forbid_unknown_fields=True):
    """Show what a task changed in the files that were sent. For reading: bytes that are not UTF-8 are replaced."""

    task: str


class Diff(TypedDict):
    """A patch in git's format. `truncated` says that it was cut at 1 MiB."""

    diff: str
    truncated: bool


def diff(node: Client, body: bytes) -> Diff:
    """Answer the request in `body`. Blocks. Raises ZenmeshError."""
    try:
        request = msgspec.json.decode(body, type=GetDiff)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise UsageError(f'{OPERATION} takes {{"task": ID}}: {error}') from None
    patch = node.task(request.task).diff()
    return {"diff": patch[:MAX_DIFF].decode(errors="replace"), "truncated": len(patch) > MAX_DIFF}
