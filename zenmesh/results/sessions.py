"""The results of operations on sessions."""

from __future__ import annotations

from typing import Any, TypedDict

from zenmesh.results.tasks import WorkChange


class SessionInfo(TypedDict):
    """A session, without its state."""

    type: str
    """The agent type."""
    name: str
    """The name that its tasks were submitted with."""
    caller: str | None
    """At the owner of a hosted agent, the swarm whose session it is; otherwise null."""
    hosted_by: str | None
    """The swarm whose hosted agent serves the session, and keeps its state private; otherwise null."""
    shared: bool
    """Whether the session belongs to the fleet, instead of to this node."""
    tasks: list[str]
    """The IDs of its unfinished tasks, in the order in which they run."""
    last_task: str | None
    """The ID of the task that ran last; null if none has ended."""
    updated_ms: int | None
    """When that task ended."""
    state_bytes: int
    """The size of its state as JSON; 0 if no task has stored one."""


class SessionDetails(SessionInfo):
    """A session with its state."""

    state: Any
    """The state that the last successful task left; null if there is none."""


class SessionList(TypedDict):
    """A page of sessions."""

    sessions: list[SessionInfo]
    """The sessions, ordered by type and name."""
    next: str | None
    """The `after` cursor of the next page; null on the last page. A page before it may be empty."""


class RemovedSession(WorkChange):
    """The outcome of deleting a session. `warnings` also says where its state remains."""

    removed: bool
    """False if the session did not exist."""
