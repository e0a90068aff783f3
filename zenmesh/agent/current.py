"""Tracks the current task in a context variable, so that code without a `task` argument can find it."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from zenmesh.agent.common.variables import setting

if TYPE_CHECKING:
    from zenmesh.agent.task import Task

CURRENT_TASK: ContextVar[Task | None] = ContextVar("zenmesh_task", default=None)
# `zenmesh.testing` sets this to a function that returns the schema of a fake agent, as there is no node to ask.
FAKE_SCHEMAS: ContextVar[Callable[[str], dict[str, Any]] | None] = ContextVar("zenmesh_schemas", default=None)


def on_behalf_of(task: Task | None) -> AbstractContextManager[None]:
    """Make `task` the current task for the duration of the block."""
    return setting(CURRENT_TASK, task)


def shared_slots() -> int:
    """Return how many tasks the node will run in this process if the process is shared, and otherwise 0."""
    return int(os.environ.get("ZENMESH_CONCURRENCY") or 0)
