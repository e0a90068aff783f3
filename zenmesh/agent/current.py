"""The task on whose behalf the calling code runs."""

from __future__ import annotations

import os
from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zenmesh.agent.task import Task

CURRENT_TASK: ContextVar[Task | None] = ContextVar("zenmesh_task", default=None)


def shared_slots() -> int:
    """Return how many tasks the node will run in this process if the process is shared, and otherwise 0."""
    return int(os.environ.get("ZENMESH_CONCURRENCY") or 0)
