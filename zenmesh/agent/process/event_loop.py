"""Runs one task's async function in an event loop, so that the node can cancel it."""

from __future__ import annotations

import os
import traceback
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from zenmesh.agent.common.waiting import resolve_awaitable, running_trio, thread_safe
from zenmesh.agent.errors import Failed, Interrupted, unwrap_group
from zenmesh.agent.process import ordered_wait
from zenmesh.agent.process.conclusion import Outcome, conclude, note_program, raise_error
from zenmesh.agent.process.failures import ends_process
from zenmesh.agent.task import ASYNC_RUNNER, Task


def run_asyncio(main: Coroutine[Any, Any, Any], get_task: Callable[[], Task | None]) -> Any:
    """Like `asyncio.run`, but using `run_until_complete`."""
    import asyncio

    if not hasattr(asyncio, "Runner"):  # an agent's interpreter may be older than Python 3.11
        return asyncio.run(main)
    with asyncio.Runner() as runner:
        return run_until_complete(runner.get_loop(), main, get_task)


def run_until_complete(loop: Any, main: Coroutine[Any, Any, Any], get_task: Callable[[], Task | None]) -> Any:
    """Run `main` in an asyncio loop. If another coroutine calls `sys.exit`, fail the current task and continue.

    asyncio raises `SystemExit` and `KeyboardInterrupt` from the loop itself, bypassing the agent's function.
    """
    future = loop.create_task(main)
    while True:
        try:
            return loop.run_until_complete(future)
        except (SystemExit, KeyboardInterrupt) as error:
            if future.done() or (task := get_task()) is None or task._attempt.has_ended or ends_process(error, task):
                raise
            task._attempt.abort(error)


async def run_cancellable(task: Task, work: Callable[[Task], object]) -> Outcome:
    """Run `work` until it finishes or the task is interrupted, and then end the attempt.

    Return a function that, when called, returns the result of `work` or raises its exception.
    """
    note_program(task, work)
    task._handlers.watch()
    outcome = await _run_until_interrupted(task, work)
    if task._context.replay.is_cleanup:
        task._handlers.close_replay()
        outcome = await _run_until_interrupted(task, lambda task: task._handlers.run(ASYNC_RUNNER))
    return await conclude(task, outcome, ASYNC_RUNNER)


async def _run_until_interrupted(task: Task, work: Callable[[Task], object]) -> Outcome:
    attempt = task._attempt
    outcome: Outcome = partial(raise_error, Interrupted())

    async def run(cancel: Callable[[], object], cancelled: type[BaseException]) -> None:
        nonlocal outcome
        with attempt.changes:
            attempt.on_interrupt = thread_safe(partial(attempt.cancel, cancel))
            attempt.cancel_soon()
        task._context.replay.enter_function()
        try:
            if task.session._is_unread:
                await task.session._read(ASYNC_RUNNER)
            value = await resolve_awaitable(work(task))
            outcome = lambda: value  # noqa: E731
        except BaseException as error:
            if os.getpid() != attempt.pid:
                _exit_forked_child(error)
            if isinstance(error, cancelled) or ends_process(error, task):
                raise
            if not any(isinstance(one, cancelled) for one in unwrap_group(error)):
                outcome = partial(raise_error, error)
            elif not attempt.is_interrupted:
                raise

    if trio := running_trio():
        # As under asyncio, `work` gets a copy of the context, so its variables do not reach the next task.
        current = trio.lowlevel.current_task()
        original, current.context = current.context, current.context.copy()
        try:
            await trio.lowlevel.cancel_shielded_checkpoint()  # the switch takes effect in the next step
            with trio.CancelScope() as scope:
                await run(scope.cancel, trio.Cancelled)
        finally:
            current.context = original
        await trio.lowlevel.cancel_shielded_checkpoint()
        return outcome
    import asyncio
    import logging

    ordered_wait.install()
    logging.getLogger("asyncio").addFilter(_is_not_interruption)
    child: asyncio.Task[None] = asyncio.ensure_future(run(lambda: child.cancel(), asyncio.CancelledError))
    has_ended = asyncio.Event()  # `asyncio.wait` would cost more than the rest of a short task's scheduling
    child.add_done_callback(lambda _: has_ended.set())
    try:
        await has_ended.wait()
    finally:
        if child.cancel():  # the caller of `run_async` was cancelled
            await has_ended.wait()
    if child.cancelled() and not attempt.is_interrupted:
        return partial(raise_error, Failed("the agent's function was cancelled by its own code"))
    return outcome


def _is_not_interruption(record: Any) -> bool:
    """Filter asyncio's log. `Interrupted` is not an error, even in a coroutine that is no longer awaited."""
    return not (record.exc_info and all(isinstance(one, Interrupted) for one in unwrap_group(record.exc_info[1])))


def _exit_forked_child(error: BaseException) -> None:
    """Exit without unwinding the event loop, whose selector and other tasks belong to the parent process."""
    if not isinstance(error, SystemExit):
        traceback.print_exc()
    code = error.code if isinstance(error, SystemExit) else 1
    os._exit(code if isinstance(code, int) else int(code is not None))
