"""`Task.start`: a once-only step that submits a task, and whose result is that task's ID."""

from __future__ import annotations

import itertools
from functools import partial

from zenmesh.agent.attempt.step_requests import Answer
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.errors import Failed
from zenmesh.agent.replay.replay import Work
from zenmesh.agent.steps.calls import Call, describe_input
from zenmesh.agent.steps.context import TaskContext
from zenmesh.agent_contract import MAX_DELAY_S
from zenmesh.tracing.spans import current_headers


async def run_start(context: TaskContext, call: Call, delay_s: float, runner: Runner) -> str:
    """Start a task unless an earlier attempt has, and return its ID."""
    if isinstance(delay_s, bool) or not isinstance(delay_s, int | float) or not 0 <= delay_s <= MAX_DELAY_S:
        raise ValueError(f"delay_s must be a number of seconds from 0 to {MAX_DELAY_S}, not {delay_s!r}")
    value, arguments, scope = describe_input(call)
    names = (f"start {call.type[:64]}:{scope[:16]}:{number}" for number in itertools.count(1))
    options = call.options | current_headers() | {"detach": True, "delay_s": delay_s}
    with context.names.claim(call.name or names, is_once=True) as name, context.suspension.working(name):
        perform = partial(_request, context, name, runner, **value.fields, arguments=arguments, options=options)
        work = Work(look_up=partial(context.requests.find, name, runner), perform=perform, is_once=True)
        work.is_numbered = call.name is None
        stored = await context.replay.run(name, runner, work)
    context.check_same(name, stored, "start", arguments)
    return str(stored["value"])


async def _request(context: TaskContext, name: str, runner: Runner, **fields: object) -> Answer:
    if not context.replay.may_start:
        await context.replay.park(runner)
    context.attempt.check_running()
    answer = await context.requests.wait(context.requests.start("call", name, **fields), runner)
    if "error" in answer:
        raise Failed(f"cannot start the task: {answer['error']}")
    return answer
