"""Follows the changes that a conversation's agent has requested from other projects."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zenmesh.client.client import Client

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

OPEN = ("working", "waiting")


class RequestWatch:
    """Remembers how far each request was shown."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stages: dict[str, str] = {}  # by turn of a request

    @property
    def has_open(self) -> bool:
        """True if a request may still bring news."""
        return any(stage in OPEN for stage in self._stages.values())

    def news(self, turn: str) -> list[TaskInfo]:
        """Return the turns of requests that have come further. `turn` is the last known one of the conversation."""
        fields = {"conversation": turn, "after": turn, "results": False}
        rows: list[TaskInfo] = self._client.call("conversation/show", fields).get("requested", [])
        before, self._stages = self._stages, {row["id"]: stage_of(row) for row in rows}
        return [row for row in rows if self._stages[row["id"]] != before.get(row["id"])]


def stage_of(turn: TaskInfo) -> str:
    """Return the state of a turn's review, or else "working" or the state in which it has ended."""
    if review := turn.get("review"):
        return review["state"]
    return turn["state"] if turn["ended_ms"] else "working"
