"""The options that a task passes to its coding agent. Nodes forward them as a single opaque value.

    task/submit ──► Task.options ──► TaskOrder.options ──► RunTask.options ──► Borrower.options, in the adapter

Settings that affect which lender is selected, such as the model, are in
`lending.protocol.messages.task_messages.Choices`.

The adapter imports this module inside its sandbox, where `wire` is not available.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated

from msgspec import Meta

MemoryPrefix = Annotated[str, Meta(min_length=1, max_length=128)]
TopicPrefix = Annotated[str, Meta(min_length=1, max_length=100)]
Subdirectory = Annotated[str, Meta(max_length=256, pattern=r"^[^\x00-\x1f]*\Z")]


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentOptions:
    """Options for a coding agent, each of which is also a field of `task/submit`.

    Field types must be bounded and must not contain floats. A field's default means "not set".
    """

    memory_prefix: MemoryPrefix | None = None
    """Allow the task to access the shared keys that start with this prefix."""
    start_in: Subdirectory | None = None
    """In a chat: the agent's working directory, relative to the root of `files`."""
    project_tools: bool = False
    """Offer the agent the tools for other projects. Using them still requires `ask` or the user's approval."""
    topic_prefix: TopicPrefix | None = None
    """Allow the task to publish messages on the topics that start with this prefix."""


NO_OPTIONS = AgentOptions()
NAMES = tuple(field.name for field in fields(AgentOptions))
