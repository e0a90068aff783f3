"""Stops a replay before it repeats a call that an earlier attempt has made without storing it.

Version 0.11 stored no graph nodes, and only those tools of the OpenAI Agents SDK that were wrapped. The first tool or
node that a task reaches therefore adds a note to its history. If the task is being replayed at that point, 0.11 has
started it, and the note says how many steps it had stored.
"""

from __future__ import annotations

from zenmesh.agent import Task
from zenmesh.agent.common.waiting import Runner
from zenmesh.agent.replay.events import NOTED, Entry
from zenmesh.agent.task import ASYNC_RUNNER
from zenmesh.codes import Code
from zenmesh.contrib._steps import run_step, warn

_ORIGIN = "steps of 0.11"  # the `group` of that note


async def count_steps_of_0_11(task: Task, runner: Runner = ASYNC_RUNNER) -> int:
    """Return how many steps version 0.11 has stored, or 0 if its attempts did not get as far as a tool or a node."""
    replay, requests = task._context.replay, task._context.requests
    await replay.await_loaded(runner)
    task._attempt.check_running()
    with task._attempt.changes:
        if replay.store.is_loaded and _ORIGIN not in replay.history.notes:
            count = requests._inherited if requests.may_have_unread_steps else 0
            replay.store.note(Entry(NOTED, group=_ORIGIN, traces={"count": count}))
        return next((int((one.traces or {})["count"]) for one in replay.history.notes.get(_ORIGIN, ())), 0)


async def is_replaying_0_11(task: Task, runner: Runner = ASYNC_RUNNER) -> bool:
    """Return whether an attempt of version 0.11 has got further than this one."""
    return task._context.requests.is_behind(await count_steps_of_0_11(task, runner))


def stop_replay_of_0_11(call: str) -> None:
    """Stop before repeating a call that 0.11 did not store. Accepting the warning once covers all such calls."""
    warn(
        Code.NOT_DURABLE,
        f"version 0.11 has started this task, and did not store all its calls. A replay repeats {call}",
        accepting="repeat those calls",
    )


def exclude_0_11(task: Task) -> None:
    """Keep a 0.11 worker from continuing the task. It would ignore or misread the next record."""
    with task._attempt.changes:
        task._context.replay.when_loaded(task._context.replay.store.exclude_previous_release)


async def stop_unless_same(label: str, mark: str, message: str) -> None:
    """Before a call, store `mark`. Stop the task if an earlier attempt has stored another one here."""

    async def read_mark() -> str:
        return mark

    if await run_step(f"unstored:{label}", None, read_mark) != mark:
        warn(Code.NOT_DURABLE, message)
