"""The chat and `status` show a change request's current cost."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from frontends.coding.chat.follower import Follower
from frontends.text.change_requests import request_line


def spending(tokens: int, usd: float) -> dict[str, Any]:
    cost = {"usd": usd, "cache_read_tokens": 0, "cache_write_tokens": 0, "unpriced_tokens": 0}
    return {"usage": {"input_tokens": tokens, "output_tokens": 0}, "cost": cost}


def test_chat_total_includes_a_revision_of_an_ended_turn() -> None:
    conversation: Any = SimpleNamespace(id="a")
    client = Mock(**{"call.return_value": {"turns": [], "last_work": None, **spending(300, 0.75)}})
    follower = Follower(Mock(), client, conversation)
    follower._note_cost({"id": "a", **spending(100, 0.25)})
    for _ in range(2):
        asyncio.run(follower._catch_up())
        assert follower.spent() == (300, 0.75)
    follower._note_cost({"id": "b", **spending(100, 0.25)})
    assert follower.spent() == (400, 1.0)


@pytest.mark.parametrize(
    ("state", "waits_for", "ending"),
    [
        ("running", "agent", ": running, about $0.25 so far"),
        ("waiting", "owner", ": in review, waiting for alice, about $0.25 so far"),
        ("accepted", None, ": accepted, about $0.25"),
    ],
)
def test_cost_of_an_ended_request_is_final(state: str, waits_for: str | None, ending: str) -> None:
    row = {"id": "a", "project": "alice/api", "owner": "alice", "text": "Add tax.", "reason": None, "in_inbox": True}
    assert request_line({**row, **spending(100, 0.25), "state": state, "waits_for": waits_for}).endswith(ending)
