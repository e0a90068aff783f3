"""Detects a `receive` that has lost a race and was not cancelled, so that its message reaches nobody."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import Any

from zenmesh.agent.common.waiting import running_trio

_BOOKKEEPING = ("discard", "_on_task_done")  # the callbacks of a set of tasks and of a task group


def watch_receiver(has_successor: bool, report: Callable[[], None]) -> None:
    """Call `report` if the calling asyncio task returns the message that it has just received to nobody.

    Code may read a task's result later without waiting for it. That is ruled out if nothing refers to the task, or
    if the code has started another `receive` in its place.
    """
    if running_trio():  # its tasks have no results
        return
    import asyncio

    task: Any = asyncio.current_task()
    callbacks = getattr(task, "_callbacks", None) or ()
    if any(getattr(callback, "__name__", "") not in _BOOKKEEPING for callback, _ in callbacks):
        return
    loop, reference = asyncio.get_running_loop(), weakref.ref(task)

    def on_next_turn() -> None:
        ended: Any = reference()
        if ended is None or not ended.done() or ended.cancelled() or ended._exception or ended.result() is None:
            return
        if has_successor:
            report()
        else:
            loop.call_soon(loop.call_soon, report_if_unused)

    def report_if_unused() -> None:
        if reference() is None:
            report()

    loop.call_soon(on_next_turn)
    loop.call_soon(task.done)  # keeps it alive until then
