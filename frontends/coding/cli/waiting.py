"""The first lines of `zenmesh status`: conversations that need the user's attention, and open change requests."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from frontends.text.change_requests import request_line
from frontends.text.times import ago
from wire.text import shortened
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh import Client
    from zenmesh.results import ChangeRequest, Waiting

MAX_SHOWN = 10
TITLE = 40  # characters


def waiting_at(node: Client) -> list[Waiting]:
    """Fetch the items that are waiting for the user, or return [] on any error.

    Errors are ignored because `status` must still work for a node without a federation, or with a corrupt
    archive.
    """
    from zenmesh.coding.conversation.waiting import waiting

    try:
        return waiting(node)
    except ZenmeshError:
        return []


def open_requests_at(node: Client) -> list[ChangeRequest]:
    """Fetch the open change requests that the node has sent or received."""
    from zenmesh.coding.conversation.requested import current_requests

    return [row for row in current_requests(node) if row["waits_for"]]


def request_lines(rows: Sequence[ChangeRequest]) -> list[str]:
    """Return one line per request, for at most `MAX_SHOWN` requests."""
    more = [f"and {len(rows) - MAX_SHOWN} more: see `zenmesh status --json`"] if len(rows) > MAX_SHOWN else []
    return [*map(request_line, rows[:MAX_SHOWN]), *more]


def waiting_lines(items: Sequence[Waiting]) -> list[str]:
    """Return one line per item, for at most `MAX_SHOWN` items. Each line includes a time and a suggested command."""
    lines = [_line(item) for item in items[:MAX_SHOWN]]
    if len(items) > MAX_SHOWN:
        lines.append(f"and {len(items) - MAX_SHOWN} more: see `zenmesh conversation list`")
    return lines


def _line(item: Waiting) -> str:
    place = f" in {item['repository']}" if item["repository"] else ""
    return f'{ago(item["since_ms"])}, "{shortened(item["title"], TITLE)}"{place}: {item["text"]}: `{item["command"]}`'
