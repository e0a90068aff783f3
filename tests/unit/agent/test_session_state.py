"""`task.session` in a worker, as `zenmesh.testing` runs it."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest

from zenmesh.agent import Failed, Task
from zenmesh.testing import run_with_crashes, run_worker


async def chat(task: Task) -> int:
    task.session.state.append(task.input)
    task.session.state.append(await task.step_async("reply", str.upper, task.input))
    if task.input == "ask":
        await task.ask_async("Continue?")
    return len(task.session.state)


@pytest.mark.parametrize("message", ["hi", "ask"])
def test_every_attempt_starts_from_the_same_state(message: str) -> None:
    runs = run_with_crashes(chat, message, session="user/42", session_state=["earlier"], answers=["yes"])
    assert [run.session_state for run in runs] == [["earlier", message, message.upper()]] * len(runs)


def test_every_attempt_reads_the_same_superseded_inputs() -> None:
    def worker(task: Task) -> list[str]:
        task.step("change", lambda: task.session.superseded.clear())
        return task.session.superseded

    assert {tuple(run.result) for run in run_with_crashes(worker, session="a", superseded=["x", "y"])} == {("x", "y")}


@pytest.mark.parametrize("once", [False, True])
def test_a_change_inside_a_step_fails_the_task(once: bool) -> None:
    def worker(task: Task) -> None:
        with suppress(Exception):
            task.step("append", list.append, task.session.state, 1, once=once)
        task.ask("Continue?")

    run = run_worker(worker, session="user/42", session_state=[], answers=["yes"], allow=Failed)
    assert ("changed during step 'append'" in str(run.error), run.session_state) == (True, [])
    assert ("append" in run.steps) == once  # a retry must fail again, but must never repeat an action


def test_a_branch_can_change_the_state_during_another_branchs_step() -> None:
    async def worker(task: Task) -> None:
        began, changed = asyncio.Event(), asyncio.Event()

        async def slow() -> None:
            began.set()
            await changed.wait()

        async def quick() -> None:
            await task.step_async("quick", began.wait)
            task.session.state.append("quick")
            changed.set()

        await asyncio.gather(task.step_async("slow", slow), quick())

    assert run_worker(worker, session="user/42", session_state=[]).session_state == ["quick"]


def test_a_step_succeeds_if_another_thread_resizes_the_state_while_it_is_compared() -> None:
    class Interleaved:
        def __repr__(self) -> str:  # the interpreter can switch threads in any Python code
            state["added"] = 1
            return "Interleaved()"

    state = {"first": Interleaved(), "second": 2}

    def worker(task: Task) -> int:
        task.session.state = state
        result = task.step("compute", int, "7")
        del state["first"]
        return result

    run = run_worker(worker, session="user/42")
    assert (run.result, run.session_state) == (7, {"second": 2, "added": 1})


def set_in_step(task: Task) -> None:
    task.step("set", lambda: setattr(task.session, "state", 2))


def set_input(task: Task) -> None:
    task.session.state = {"large": "x" * (1 << 20), "nan": float("nan")}.get(task.input, 2)
    if task.input == "raise":
        raise Failed("it failed")


@pytest.mark.parametrize(
    ("worker", "input_", "error"),
    [
        (set_in_step, None, "inside a step"),
        (set_input, "large", "1 MiB"),
        (set_input, "nan", "cannot be stored"),
        (set_input, "raise", "it failed"),
    ],
)
def test_a_failed_task_leaves_the_state_unchanged(worker, input_: str | None, error: str) -> None:
    run = run_worker(worker, input_, session="user/42", session_state=1, allow=Failed)
    assert (error in str(run.error), run.session_state) == (True, 1)


def test_a_task_without_a_session_has_no_state() -> None:
    assert run_worker(lambda task: [bool(task.session), task.session.name]).result == [False, None]
    with pytest.raises(Failed, match="no session"):
        run_worker(lambda task: task.session.state)


def test_a_task_of_a_session_is_strict() -> None:
    paid: list[int] = []

    def worker(task: Task) -> None:
        if not paid:
            task.step("pay", paid.append, 1, once=True)
        task.ask("Continue?")

    with pytest.raises(Failed, match="different path"):
        run_worker(worker, session="user/42", answers=["yes"])
