"""Calls a task's function, and stores its history and its session's state before its outcome is reported."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable
from functools import partial
from typing import NoReturn

from zenmesh.agent.common.waiting import Runner, run_blocking
from zenmesh.agent.conversion.round_trip import Encoded, find_result_hints
from zenmesh.agent.errors import Interrupted
from zenmesh.agent.process.failures import ends_process
from zenmesh.agent.replay.code_version import hash_program
from zenmesh.agent.task import Task, blocking_runner

_LAST_WRITE_S = 1.0

Outcome = Callable[[], object]  # returns the function's result, or raises its exception


def call_function(task: Task, work: Callable[[Task], object]) -> object:
    """Call an agent's function. If it returns an awaitable, pass that to `run_cancellable`, which concludes it."""
    __tracebackhide__ = True
    replay, runner = task._context.replay, blocking_runner("step")
    replay.function_thread = threading.get_ident()
    note_program(task, work)
    task._handlers.watch()
    outcome, is_final = _capture(task, partial(_start, task, work, runner))
    if not is_final:
        return outcome()
    if replay.is_cleanup:
        task._handlers.close_replay()
        outcome, _ = _capture(task, lambda: run_blocking(task._handlers.run(runner)))
    return run_blocking(conclude(task, outcome, runner))()


def note_program(task: Task, work: Callable[[Task], object]) -> None:
    """Tell a task which function and which code perform it. Only the first call counts."""
    context = task._context
    if not context.replay.store.code:
        context.captures.begin(work)
        context.replay.store.code = hash_program(context.captures.agent_code)


def _start(task: Task, work: Callable[[Task], object], runner: Runner) -> object:
    __tracebackhide__ = True
    if task.session._is_unread:
        run_blocking(task.session._read(runner))
    return work(task)


def _capture(task: Task, function: Callable[[], object]) -> tuple[Outcome, bool]:
    """Return a function's outcome, and False if that is an awaitable."""
    __tracebackhide__ = True
    try:
        value = function()
    except BaseException as error:
        if ends_process(error, task):
            task._attempt.end()
            task._attempt.changes.wait(lambda: not task._attempt.granted)
            raise
        return partial(raise_error, error), True
    return lambda: value, not inspect.isawaitable(value)


async def conclude(task: Task, outcome: Outcome, runner: Runner) -> Outcome:
    """End the attempt, check its path, and record a failure in its history. Return the outcome to report."""
    __tracebackhide__ = True
    attempt, context = task._attempt, task._context
    needs_history = context.has_history or context.is_hosted or task.session
    if (needs_history or context.replay.warnings.issued) and not attempt.is_stopping:
        await context.replay.await_loaded(runner)  # the function may have skipped all its steps
    attempt.end()
    await runner.wait(attempt.changes, lambda: not attempt.granted)
    await runner.wait(attempt.changes, lambda: not task._inbox.unconfirmed or attempt.is_dismissed)
    try:
        if attempt.failure is None:
            value = context.suspension.accept_result(outcome())
            if context.has_unordered_result:
                raise Interrupted
            context.replay.check_result()
            await runner.wait(
                attempt.changes, lambda: not context.replay.warnings.unconfirmed or attempt.is_dismissed
            )
        if attempt.failure is not None:
            raise attempt.failure
        await task.session._send(runner)
    except BaseException as error:
        if task.suspended:
            return partial(raise_error, error)
        context.replay.record_end(error)
        await _await_history(task, runner)
        return partial(raise_error, error)
    return lambda: value


async def _await_history(task: Task, runner: Runner) -> None:
    attempt, replay = task._attempt, task._context.replay
    await runner.wait(attempt.changes, lambda: replay.is_stored() or attempt.is_dismissed)
    if attempt.is_cancelled:  # the borrower answers only if it was the lender that stopped the task
        await runner.wait(attempt.changes, replay.is_stored, _LAST_WRITE_S)


def report_result(task: Task, value: object) -> None:
    if (result := task._context.typed_result) is None or result.data is not value:
        result = Encoded(value, find_result_hints(value))
    task._attempt.send("result", **result.fields)


def raise_error(error: BaseException) -> NoReturn:
    __tracebackhide__ = True
    raise error
