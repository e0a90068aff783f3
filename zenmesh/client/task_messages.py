"""Helpers for the messages that workers take with `task.receive`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from zenmesh.client.session import Session

if TYPE_CHECKING:
    from zenmesh.results import TaskMessage


def list_messages(session: Session, task: str) -> Iterator[TaskMessage]:
    """Yield the messages that were sent to a task, oldest first."""
    fields: dict[str, object] = {"task": task, "limit": 1000}
    while True:
        page = session.retry("task/messages", fields)
        yield from page["messages"]
        if page["next"] is None:
            return
        fields["after"] = page["next"]
