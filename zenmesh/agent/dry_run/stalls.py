"""Finds out whether a function can still do anything by itself, so that a dry run need not wait for it.

A real replay waits for seconds before it concludes that edited code no longer asks for a step. If this module cannot
tell, for example under an unknown event loop, so does a dry run.
"""

from __future__ import annotations

import sys
import threading
import traceback
from collections.abc import Collection
from types import FrameType
from typing import Any

from zenmesh.agent.common.garbage import without_collection
from zenmesh.agent.common.waiting import Changes, end_wait


def is_stalled(ignored: Collection[int], trio_task: Any, horizon_s: float) -> bool:
    """Return True if every other thread is waiting for the task, or for a timer beyond `horizon_s`.

    The `ignored` threads count only while they are working for a thread pool.
    """
    for thread, frames in _read_stacks().items():
        places = [(one.f_globals.get("__name__"), one.f_code.co_name) for one in frames]
        is_ignored = thread in ignored and ("concurrent.futures.thread", "run") not in places
        if is_ignored or thread == threading.get_ident() or places[0] == ("concurrent.futures.thread", "_worker"):
            continue
        if places[:2] == [("selectors", "select"), ("asyncio.base_events", "_run_once")]:
            is_waiting = _is_asyncio_waiting(frames[1].f_locals.get("self"), horizon_s)
        elif places[0][1] == "get_events" and trio_task is not None:
            is_waiting = _is_trio_waiting(trio_task)
        else:
            is_waiting = places[0] == ("threading", "wait") and any(
                one.f_code is Changes.wait.__code__ for one in frames
            )
        if not is_waiting:
            return False
    return True


def _read_stacks() -> dict[int, list[FrameType]]:
    # In Python 3.11, creating a frame's object may collect garbage. A finalizer then lets the other thread leave that
    # frame, and the interpreter crashes.
    with without_collection():
        tops = sys._current_frames()
        return {thread: [one for one, _ in traceback.walk_stack(top)] for thread, top in tops.items()}


def _is_asyncio_waiting(loop: Any, horizon_s: float) -> bool:
    if loop is None or loop._ready or len(loop._selector.get_map()) > 1:  # the loop has one socket of its own
        return False
    timers = (one for one in list(loop._scheduled) if not one.cancelled() and one._callback is not end_wait)
    return all(one.when() > loop.time() + horizon_s for one in timers)


def _is_trio_waiting(root: Any) -> bool:
    tasks = [root]
    for task in tasks:
        names = {frame.f_code.co_name for frame, _ in task.iter_await_frames()}
        if task._next_send_fn is not None or names.isdisjoint(("_wait_for_event", "_nested_child_finished")):
            return False
        for nursery in task.child_nurseries:
            tasks += nursery.child_tasks
    return True
