"""Named sleeps. The borrower keeps each as a question that nobody sees, and that ends with its timeout."""

from __future__ import annotations

import time
from contextlib import nullcontext
from functools import partial

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent.steps.step_inspection import hash_arguments
from zenmesh.agent.steps.watch import Watch
from zenmesh.agent_contract import BACKOFF, TIMER

MAX_SLEEP_S = 366 * 24 * 3600
_SHORTEST_S = 0.001
_SHORTEST_PAUSE_S = 0.02
_NO_ANSWER: Answer = {"enum": []}  # a schema that nothing matches


async def sleep_durably(context: TaskContext, name: str, seconds: float, runner: Runner) -> None:
    """Implement `Task.sleep` and `Task.sleep_async` with a name."""

    async def look_up() -> Answer | None:
        return await context.requests.find(_timer_name(context), runner)

    work = Work(
        look_up=look_up, perform=lambda: wait_durably(context, seconds, runner), is_strict=False, is_sleep=True
    )
    with context.names.claim(name), context.suspension.working(name):
        await context.replay.run(name, runner, work)


async def wait_durably(context: TaskContext, seconds: float, runner: Runner, *, is_backoff: bool = False) -> Answer:
    """Wait until `seconds` after the current use of a step first called this, in any attempt."""
    attempt, name, due = context.attempt, _timer_name(context, is_backoff=is_backoff), time.monotonic() + seconds
    text = (BACKOFF if is_backoff else "sleep: ") + context.replay.current_key[-1][0]
    question = {"text": text, "schema": _NO_ANSWER, "timeout_s": max(seconds, _SHORTEST_S)}
    is_short = seconds < 2 * context.suspension.after_s  # it would end before the slot is free
    request = partial(context.requests.request, "get_step", name, runner, question=question)
    watch = Watch(context, runner)

    def next_pause_s() -> float:  # shortest around the end
        return max(min(abs(due - time.monotonic()), context.hooks.idle_s), _SHORTEST_PAUSE_S)

    try:
        with nullcontext() if is_short else context.suspension.waiting("questions", name):
            while not (stored := await request())["found"]:
                await watch.wait([name], next_pause_s)
    except BaseException as error:
        if not (isinstance(error, Exception) or attempt.is_stopping):
            context.requests.start("cancel_timer", name)
        raise
    return stored


def _timer_name(context: TaskContext, *, is_backoff: bool = False) -> str:
    """A sleep that was cancelled starts from the beginning when its name is used again, so each use has a timer.

    A backoff also starts again in each try of the function, and of the enclosing steps.
    """
    name, use = context.replay.current_key[-1]
    identity = (context.replay.current_key, context.replay.history.failed_tries) if is_backoff else (name, use)
    return f"{TIMER}{name[:100]}:{hash_arguments(identity)[:16]}"
