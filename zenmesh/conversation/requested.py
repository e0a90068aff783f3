"""Track the changes that a conversation's agent has requested from other projects."""

from __future__ import annotations

from typing import TYPE_CHECKING

from zenmesh.client.client import Client

if TYPE_CHECKING:
    from zenmesh.results import TaskInfo

OPEN = ("working", "waiting")


class RequestWatch:
    """Tracks which stage of each change request has already been shown."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stages: dict[str, str] = {}  # keyed by the request's turn ID

    @property
    def has_open(self) -> bool:
        """True if any request is still in progress or awaiting review."""
        return any(stage in OPEN for stage in self._stages.values())

    def news(self, turn: str) -> list[TaskInfo]:
        """Return the request turns whose stage has changed. `turn` is the conversation's latest known turn."""
        fields = {"conversation": turn, "after": turn, "results": False}
        rows: list[TaskInfo] = self._client.call("conversation/show", fields).get("requested", [])
        before, self._stages = self._stages, {row["id"]: stage_of(row) for row in rows}
        return [row for row in rows if self._stages[row["id"]] != before.get(row["id"])]


def stage_of(turn: TaskInfo) -> str:
    """Return a turn's review state. Without a review, return its final state, or "working" if it has not finished."""
    if review := turn.get("review"):
        return review["state"]
    return turn["state"] if turn["ended_ms"] else "working"
