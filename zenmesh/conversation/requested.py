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
        """Return the turns of the change requests whose stage has changed since the last call.

        `turn` is the conversation's latest known turn.
        """
        fields = {"conversation": turn, "after": turn, "results": False}
        rows: list[TaskInfo] = self._client.call("conversation/show", fields).get("requested", [])
        before, self._stages = self._stages, {row["id"]: stage_of(row) for row in rows}
        return [row for row in rows if self._stages[row["id"]] != before.get(row["id"])]


def stage_of(turn: TaskInfo) -> str:
    """Return the stage of a change request's turn.

    This is the review's state if the turn has a review. Otherwise it is the turn's final state, or "working" if the
    turn has not finished.
    """
    if review := turn.get("review"):
        return review["state"]
    return turn["state"] if turn["ended_ms"] else "working"
