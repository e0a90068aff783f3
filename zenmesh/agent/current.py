"""The task on whose behalf the calling code runs."""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zenmesh.agent.task import Task

CURRENT_TASK: ContextVar[Task | None] = ContextVar("zenmesh_task", default=None)
