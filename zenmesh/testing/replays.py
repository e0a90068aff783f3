"""Replays a real task in the test's process."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

from zenmesh.agent.common.waiting import running_trio
from zenmesh.agent.dry_run.run import TaskReplay, dry_run
from zenmesh.client.stored_steps import read_stored_task, unpack_files
from zenmesh.client.task import Task
from zenmesh.errors import UsageError
from zenmesh.testing.process_state import as_on_a_node
from zenmesh.testing.reused_loop import reused_loop
from zenmesh.testing.workers import Worker, as_agent


def replay_task(worker: Worker, task: Task, *, retry: bool = False, hosted: bool = False) -> TaskReplay:
    """Replay a node's task with `worker` in this process, and stop where it would do something new.

    This is `zenmesh task replay` for one task, without a sandbox, so breakpoints work. It runs no step, action,
    `happened` callback or cancellation handler, and changes nothing at the node. A finished task repeats its last
    attempt, so `error` has the exception that failed it.

    Args:
        worker: A plain or async function, an `Agent`, or "module:function".
        task: The task, such as `client.task(ID)`. A remote client needs the `admin` scope.
        retry: Replay a failed or cancelled task as `task retry` would run it.
        hosted: Run the worker as a hosted agent. `@agent(hosted=True)` and a caller's request imply it.
    """
    if not isinstance(task, Task):
        raise UsageError(f"expected a task of a synchronous client, such as `client.task(ID)`, got {task!r}")
    if running_trio() or asyncio._get_running_loop():
        raise UsageError("an event loop is already running: call replay_task in a thread")
    worker = as_agent(worker)
    with tempfile.TemporaryDirectory(prefix="zenmesh-replay-") as directory:
        stored = unpack_files(read_stored_task(task._session, task.id), task._session, Path(directory, "task"))
        with as_on_a_node(None), reused_loop() as loop:
            return dry_run(worker, dict(stored), loop, as_retry=retry, is_hosted=hosted)
