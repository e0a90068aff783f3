"""`task.ask` in a worker, run with scripted answers."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import anyio
import pytest

from zenmesh.agent import AnswerTimeout, Failed, Interrupted, Task, agent
from zenmesh.testing import run_with_crashes, run_worker


@dataclass
class Decision:
    approve: bool
    cents: int


def refund(task: Task) -> object:
    amount = task.step("assess", lambda: 150)
    if task.ask(f"Refund ${amount}?", answer_type=bool, name="approval", timeout=60):
        return task.step("refund", lambda: "receipt", once=True, happened=lambda: "receipt")
    return "declined"


@pytest.mark.parametrize("answers", [[False], {"approval": False}, {"Refund $150?": False}, lambda text: False])
def test_a_worker_receives_the_scripted_answer_and_repeats_no_step(answers) -> None:
    run = run_worker(refund, answers=answers)
    assert (run.result, run.questions, run.step_calls) == ("declined", ["Refund $150?"], ["assess"])


def test_no_crash_makes_a_worker_ask_again() -> None:
    runs = run_with_crashes(refund, answers=[True], check=lambda run: run.result == "receipt")
    assert len(runs) > 3
    assert {tuple(run.questions) for run in runs} == {("Refund $150?",)}


def test_a_timeout_raises_a_timeout_error() -> None:
    assert isinstance(run_worker(refund, answers=[TimeoutError], allow=TimeoutError).error, AnswerTimeout)


@pytest.mark.parametrize(("answers", "problem"), [((), "has no answer"), (["yes", True], "is invalid")])
def test_a_missing_or_invalid_answer_fails_the_test(answers, problem: str) -> None:
    with pytest.raises(AssertionError, match=problem):
        run_worker(refund, answers=answers)


def test_an_answer_has_the_requested_type() -> None:
    def worker(task: Task) -> object:
        return [task.ask("What now?", answer_type=Decision).cents, repr(task.ask("Rate?", answer_type=float))]

    assert run_worker(worker, answers=[Decision(True, 5), 2]).result == [5, "2.0"]


def test_a_suspension_runs_finally_blocks_refuses_new_steps_and_keeps_saved_state() -> None:
    def worker(task: Task) -> object:
        task.save((task.saved or 0) + 1)
        try:
            return task.ask("Name?"), task.saved
        finally:
            task.say(f"suspended={task.suspended}")
            if task.suspended:
                with pytest.raises(Interrupted):
                    task.step("late", lambda: 1)

    run = run_worker(worker, answers=["Ada"])
    assert (run.result, run.output, run.step_calls) == (["Ada", 2], ["suspended=True", "suspended=False"], [])


@pytest.mark.parametrize("loop", ["asyncio", "trio"])
def test_a_suspension_cancels_the_whole_async_function(loop) -> None:
    async def worker(task: Task) -> object:
        answers = []

        async def ask() -> None:
            answers.append(await task.ask_async("Name?"))
            group.cancel_scope.cancel()

        async with anyio.create_task_group() as group:
            group.start_soon(ask)
            await anyio.sleep_forever()
        return answers

    assert run_worker(agent(loop=loop)(worker), answers=["Ada"]).result == ["Ada"]


@pytest.mark.parametrize("wraps", [False, True])
def test_catching_a_suspension_does_not_end_the_task(wraps: bool) -> None:
    def worker(task: Task) -> object:
        try:
            return task.ask("Refund?")
        except BaseException as error:
            if wraps:
                raise RuntimeError("the tool failed") from error
            return "unanswered"

    assert run_worker(worker, answers=["yes"]).result == "yes"


def test_gather_does_not_return_a_suspension_as_an_answer() -> None:
    async def worker(task: Task) -> object:
        return await asyncio.gather(task.ask_async("A?"), task.ask_async("B?"), return_exceptions=True)

    assert run_worker(worker, answers=str.lower).result == ["a?", "b?"]


def test_a_step_in_progress_is_not_interrupted() -> None:
    async def worker(task: Task) -> object:
        answered = asyncio.Event()
        slow = asyncio.ensure_future(task.step_async("slow", answered.wait))
        await asyncio.sleep(0)
        name = await task.ask_async("Name?")
        answered.set()
        return name, await slow

    run = run_worker(worker, answers=["Ada"])
    assert (run.result, run.step_calls) == (["Ada", True], ["slow"])


@pytest.mark.parametrize(("once", "calls"), [(False, ["tool", "tool"]), (True, ["tool"])])
def test_a_step_that_asks_is_suspended_unless_it_is_once_only(once: bool, calls: list[str]) -> None:
    run = run_worker(lambda task: task.step("tool", lambda: task.ask("Name?"), once=once), answers=["Ada"])
    assert (run.result, run.step_calls) == ("Ada", calls)


def test_an_answer_is_not_applied_to_a_changed_question() -> None:
    amounts = iter([150, 9000])
    with pytest.raises(Failed, match="different question"):
        run_worker(lambda task: task.ask(f"Refund ${next(amounts)}?", name="approval"), answers=["yes"])


def test_the_same_text_can_be_asked_twice() -> None:
    assert run_worker(lambda task: [task.ask("Again?") for _ in range(2)], answers=["a", "b"]).result == ["a", "b"]
    run = run_worker(lambda task: [task.ask("Again?", name=f"round {n}") for n in range(2)], answers=["a", "b"])
    assert run.result == ["a", "b"]


@pytest.mark.parametrize("options", [{"text": " "}, {"text": "x" * 8001}, {"name": ""}, {"timeout": 0}])
def test_invalid_arguments_are_refused_before_anything_is_asked(options) -> None:
    with pytest.raises(ValueError, match="must"):
        run_worker(lambda task: task.ask(**{"text": "Name?", **options}))


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_that_catches_a_suspension_is_not_stored(is_async: bool) -> None:
    def worker(task: Task) -> object:
        def tool() -> object:
            with suppress(Interrupted):
                return task.ask("Refund?")
            return "unanswered"

        async def async_tool() -> object:
            with suppress(Interrupted, asyncio.CancelledError):
                return await task.ask_async("Refund?")
            return "unanswered"

        return task.step_async("tool", async_tool) if is_async else task.step("tool", tool)

    assert run_worker(worker, answers=["yes"]).result == "yes"


def test_a_suspension_is_not_logged_as_the_failure_of_a_background_coroutine(caplog) -> None:
    """The OpenAI Agents SDK runs each tool in an asyncio task, and reports its late exception to the loop."""

    def report(tool: asyncio.Task) -> None:
        if not tool.cancelled() and (error := tool.exception()):
            reported.append(type(error))
            tool.get_loop().call_exception_handler({"message": "a tool failed", "exception": error})

    async def broken() -> None:
        raise KeyError

    async def worker(task: Task) -> object:
        tools = [asyncio.create_task(broken()), asyncio.create_task(task.ask_async("Refund?"))]
        for tool in tools:
            tool.add_done_callback(report)
        try:
            return await asyncio.shield(tools[1])
        finally:
            await asyncio.wait(tools)

    reported = []
    assert run_worker(worker, answers=["yes"]).result == "yes"
    assert Interrupted in reported
    assert {record.exc_info[0] for record in caplog.records} == {KeyError}
