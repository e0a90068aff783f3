"""Finds out whether the code around a step is waiting, so that it has reacted to one outcome before the next.

No event loop has a public way to tell, so this reads their queues. If one is missing, the code counts as idle.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context
from operator import attrgetter
from typing import Any

from zenmesh.agent.common.waiting import running_asyncio, running_trio, settle

_UNSEEN_TURNS = 4  # uvloop hides its callbacks, such as those between two nested calls of `gather`

IsOwn = Callable[[Iterable[Context]], bool]


def current_trio_task() -> Any:
    trio = running_trio()
    return trio and trio.lowlevel.current_task()


def is_loop_idle() -> bool:
    """Return True if the caller is known to be the only code that its event loop has ready."""
    ready = getattr(running_asyncio(), "_ready", None)
    return ready is not None and not ready and not running_trio()  # trio may be asyncio's guest


async def await_idle(attempt: object, is_own: IsOwn, trio_task: Any, seconds: float) -> bool:
    """Let the event loop run until no code with one of the caller's contexts is ready.

    Return False after `seconds` of CPU time. `trio_task` is the task that runs the agent's function, under trio.
    """
    deadline = time.thread_time() + seconds
    await settle(attempt)
    while await _is_busy(is_own, trio_task):
        if time.thread_time() > deadline:
            return False
        await settle(attempt)
    return True


async def _is_busy(is_own: IsOwn, trio_task: Any) -> bool:
    if running_trio():
        return trio_task is not None and is_own(_ready_in_trio(trio_task))
    import asyncio

    if (ready := getattr(asyncio.get_running_loop(), "_ready", None)) is not None:
        return is_own(map(attrgetter("_context"), list(ready)))
    for _ in range(_UNSEEN_TURNS):
        if is_own(_ready_in_asyncio()):
            return True
        await asyncio.sleep(0)
    return False


def _ready_in_trio(root: Any) -> Iterator[Context]:
    tasks = [root]
    for task in tasks:
        if getattr(task, "_next_send_fn", None) is not None:
            yield task.context
        for nursery in task.child_nurseries:
            tasks += nursery.child_tasks


def _ready_in_asyncio() -> Iterator[Context]:
    import asyncio

    for task in asyncio.all_tasks():
        if hasattr(task, "_fut_waiter") and (task._fut_waiter is None or task._fut_waiter.done()):
            if hasattr(task, "get_context"):  # it is new in Python 3.12
                yield task.get_context()
            else:  # a task lists its own context before those of its callbacks
                yield from [one for one in gc.get_referents(task) if isinstance(one, Context)][:1]
