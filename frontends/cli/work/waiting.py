"""The first lines of `zenmesh status`: conversations that need the user's attention."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from frontends.text.times import ago
from wire.text import shortened
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh import Client
    from zenmesh.results import Waiting

MAX_SHOWN = 10
TITLE = 40  # characters


def waiting_at(node: Client) -> list[Waiting]:
    """Fetch the items that are waiting for the user, or return [] on any error.

    Errors are ignored because `status` must still work for an old node, a node without a federation, and a node with
    a corrupt archive.
    """
    from zenmesh.conversation.waiting import waiting

    try:
        return waiting(node)
    except ZenmeshError:
        return []


def waiting_lines(items: Sequence[Waiting]) -> list[str]:
    """Return one line per item, for at most `MAX_SHOWN` items. Each line includes a time and a suggested command."""
    lines = [_line(item) for item in items[:MAX_SHOWN]]
    if len(items) > MAX_SHOWN:
        lines.append(f"and {len(items) - MAX_SHOWN} more: see `zenmesh conversation list`")
    return lines


def _line(item: Waiting) -> str:
    place = f" in {item['repository']}" if item["repository"] else ""
    return f'{ago(item["since_ms"])}, "{shortened(item["title"], TITLE)}"{place}: {item["text"]}: `{item["command"]}`'
