"""The API operations on a task's messages."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from lending.protocol.commands.task_commands import Cursor, Key, TaskOperation
from lending.protocol.common.hints import Hints
from mesh.protocol.commands import operation, rule
from zenmesh.agent_contract import INVALID_MESSAGE_NAME, MESSAGE_NAME


@operation("task/send")
class TaskSend(TaskOperation):
    """Store a message for a task that has not ended. Its worker takes it with `task.receive`, now or later."""

    name: Annotated[str, rule(INVALID_MESSAGE_NAME, pattern=MESSAGE_NAME)]
    """The name that the worker passes to `task.receive`. Messages with the same name are received in order."""
    value: bytes = b"null"
    """The message, as JSON."""
    key: Key | None = None
    """An idempotency key. Repeating it stores nothing, and is refused if the name or the value differs."""
    hints: Hints = ""
    """The hints of `value`, as in `task/submit`."""


@operation("task/messages")
class ListMessages(TaskOperation):
    """List the messages that were sent to a task, oldest first, and whether it has received them."""

    limit: Annotated[int, Meta(ge=1, le=1000)] = 100
    """The maximum number of messages to return."""
    after: Cursor | None = None
    """The `next` cursor of the previous response. If null, start with the oldest message."""
