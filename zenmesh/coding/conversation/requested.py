"""Track the changes that a conversation's agent has requested from other projects."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from zenmesh.client.client import Client
from zenmesh.errors import ZenmeshError

if TYPE_CHECKING:
    from zenmesh.results import ChangeRequest, TaskInfo

OPEN = ("working", "waiting", "revising")


def current_requests(client: Client) -> list[ChangeRequest]:
    """Return the change requests that this node has sent or received, and that are still current.

    A request is current while it is open, or while its outcome is in the node's inbox. Sent and received requests are
    fetched with separate API calls. If one call fails, for example because the client lacks permission, only the
    other call's requests are returned.
    """
    rows: list[ChangeRequest] = []
    for operation in ("request/sent", "request/received"):
        with suppress(ZenmeshError):
            rows += client.call(operation)["requests"]
    return rows


class RequestWatch:
    """Remembers the last stage that was shown for each change request, so that only new progress is reported."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._stages: dict[str, tuple[str, int]] = {}  # keyed by the request's turn ID

    @property
    def has_open(self) -> bool:
        """True if any request is still in progress or awaiting review."""
        return any(stage in OPEN for stage, _ in self._stages.values())

    def news(self, turn: str) -> list[TaskInfo]:
        """Return the turn of each change request that has progressed since the last call.

        `turn` is the ID of the latest known turn in the conversation that made the requests.
        """
        fields = {"conversation": turn, "after": turn, "results": False}
        rows: list[TaskInfo] = self._client.call("conversation/show", fields).get("requested", [])
        before, self._stages = self._stages, {row["id"]: progress_of(row) for row in rows}
        return [row for row in rows if self._stages[row["id"]] != before.get(row["id"])]


def progress_of(turn: TaskInfo) -> tuple[str, int]:
    """Return a turn's stage and the number of times that its change was sent back for revision.

    Callers compare this pair with an earlier value to detect progress.
    """
    review = turn.get("review")
    return stage_of(turn), len(review.get("sent_back", ())) if review else 0


def stage_of(turn: TaskInfo) -> str:
    """Return the stage of a change request's turn.

    This is "revising" or the review's state if the turn has a review. Otherwise it is the turn's final state, or
    "working" if the turn has not finished.
    """
    if review := turn.get("review"):
        return "revising" if review.get("revising") else review["state"]
    return turn["state"] if turn["ended_ms"] else "working"
