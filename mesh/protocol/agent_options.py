"""The options that a task gives its coding agent. They travel as one value, which the nodes only pass on.

    task/submit ──► Task.options ──► TaskOrder.options ──► RunTask.options ──► Borrower.options, in the adapter

The choices by which a node selects a lender, such as the model, are `mesh.protocol.work.messages.Choices`.
The adapter imports this module inside its sandbox, which does not show `wire`.
"""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import Annotated

from msgspec import Meta

MemoryPrefix = Annotated[str, Meta(min_length=1, max_length=128)]
Subdirectory = Annotated[str, Meta(max_length=256, pattern=r"^[^\x00-\x1f]*\Z")]


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentOptions:
    """Each field is also a field of `task/submit`. Its type has bounds, and no float. Its default means "not set"."""

    memory_prefix: MemoryPrefix | None = None  # the task may use the shared keys that begin with it
    start_in: Subdirectory | None = None  # in a chat: where the agent begins, below the top of `files`
    project_tools: bool = False  # it gets the tools for other projects. That grants nothing: `ask` does, or her yes


NO_OPTIONS = AgentOptions()
NAMES = tuple(field.name for field in fields(AgentOptions))
