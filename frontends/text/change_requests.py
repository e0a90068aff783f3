"""Formats a one-line summary of a change request, to show to the requester or the project's owner."""

from __future__ import annotations

from typing import TYPE_CHECKING

from frontends.text.costs import cost_text
from wire.text import shortened

if TYPE_CHECKING:
    from zenmesh.results import ChangeRequest

BRIEF = 60  # characters of a request's text


def request_line(row: ChangeRequest) -> str:
    """Describe a change request in one line: its ID, project, text, state and cost, and who has to act next."""
    is_sent = "in_inbox" in row
    route = f"to {row['project']}" if is_sent else f"from {row['requester']} to {row['project']}"
    cost = (
        f", {cost_text(row['cost'])}{' so far' * bool(row['waits_for'])}"
        if row["cost"] and row["cost"]["usd"]
        else ""
    )
    reason = f" ({' '.join(row['reason'].split())})" if row["reason"] else ""
    text = shortened(" ".join(row["text"].split()), BRIEF)
    return f'{row["id"][:8]} {route}, "{text}": {_state_text(row, is_sent)}{reason}{cost}'


def _state_text(row: ChangeRequest, is_sent: bool) -> str:
    state = {"waiting": "in review", "sent_back": "sent back"}.get(row["state"], row["state"])
    match row["waits_for"]:
        case "agent":
            return state if state == "running" else f"{state}, waiting for the agent"
        case "owner":
            return f"{state}, waiting for {row['owner'] if is_sent else 'you'}"
        case "requester":
            return f"{state}, waiting for {row['requester']}"
    return state
