"""`task.receive` in a worker: every message once and in order, wherever the worker crashes."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio
from pydantic import BaseModel

from zenmesh import TaskCancelled, UsageError
from zenmesh.agent import Failed, MessageTimeout, Task, agent
from zenmesh.testing import run_with_crashes, run_worker


class Reply(BaseModel):
    ok: bool


def handle(task: Task, number: int, message: object) -> object:
    return task.step(f"handle {number}", lambda value: value, message)


def test_a_loop_receives_each_name_in_order() -> None:
    def work(task: Task) -> list[object]:
        return [handle(task, number, task.receive(name)) for number, name in enumerate("aaba")]

    runs = run_with_crashes(work, messages={"a": [1, None, {"x": 3}], "b": ["two"]})
    assert runs[0].result == [1, None, "two", {"x": 3}]
    assert len(runs) > 8


def test_a_timeout_leaves_the_message_for_the_next_call() -> None:
    def work(task: Task) -> list[object]:
        seen: list[object] = []
        for number in range(4):
            try:
                seen.append(handle(task, number, task.receive("a", timeout=3600)))
            except MessageTimeout:
                seen.append("timeout")
        return seen

    run = run_with_crashes(work, messages={"a": [TimeoutError, 1, 2]})[0]
    assert (run.result, run.slept_s) == (["timeout", 1, 2, "timeout"], 7200)


@pytest.mark.parametrize("awaits_loser", [False, True])
def test_a_receive_that_loses_a_race_leaves_the_message_for_the_next(awaits_loser: bool) -> None:
    async def work(task: Task) -> list[object]:
        seen = []
        for number in range(4):
            message = asyncio.create_task(task.receive_async("a"))
            sleep = asyncio.create_task(task.sleep_async(60, name=f"nap {number}"))
            await asyncio.wait([message, sleep], return_when=asyncio.FIRST_COMPLETED)
            seen.append(message.result() if message.done() else "slept")
            message.cancel()
            sleep.cancel()
            if awaits_loser:
                await asyncio.wait([message, sleep])
        return [*seen, await task.receive_async("a")]

    runs = run_with_crashes(work, messages={"a": [1, TimeoutError, 2, TimeoutError, 3]})
    assert runs[0].result == [1, "slept", 2, "slept", 3]


@pytest.mark.parametrize("turns", range(0, 60, 3))
def test_a_cancellation_at_any_moment_loses_no_stored_message(turns: int) -> None:
    tries = []

    async def work(task: Task) -> list[object]:
        if not tries:  # so that both messages are stored before the race
            await task.receive_async("a"), await task.receive_async("a")
            tries.append(1)
            raise Failed("again")
        first = asyncio.create_task(task.receive_async("a"))
        for _ in range(turns):
            await asyncio.sleep(0)
        seen = [] if first.cancel() else [first.result()]
        return seen + [await task.receive_async("a") for _ in range(2 - len(seen))]

    assert run_worker(work, messages={"a": [1, 2]}, retries=1).result == [1, 2]


def test_concurrent_calls_are_served_in_the_order_in_which_they_began() -> None:
    async def work(task: Task) -> list[object]:
        calls = [task.receive_async("a"), task.receive_async("b"), task.receive_async("a"), task.receive_async("a")]
        values = await asyncio.gather(*calls)
        await task.sleep_async(60, name="replay")
        return values

    assert run_with_crashes(work, messages={"a": [1, 2, 3], "b": [4]})[0].result == [1, 4, 2, 3]


def test_a_call_times_out_while_an_earlier_one_is_still_waiting() -> None:
    async def work(task: Task) -> list[object]:
        calls = task.receive_async("a"), task.receive_async("a", timeout=5), task.receive_async("a", timeout=50)
        return [str(one) for one in await asyncio.gather(*calls, return_exceptions=True)]

    result = run_with_crashes(work, messages={"a": [TimeoutError, 1, 2]})[0].result
    assert result == ["1", "no message 'a' arrived within 5 s", "2"]


def test_a_message_interrupts_a_step_under_trio() -> None:
    async def work(task: Task) -> object:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(task.step_async, "reply", trio.sleep, 3600)
            reason = await task.receive_async("stop")
            nursery.cancel_scope.cancel()
        await task.sleep_async(60, name="replay")
        return reason

    run = run_worker(agent(loop="trio")(work), messages={"stop": ["enough"]})
    assert (run.result, run.step_calls) == ("enough", ["reply"])


def test_a_retry_repeats_the_timeouts_before_a_received_message() -> None:
    handled, tries = [], []

    def work(task: Task) -> None:
        for number in range(3):
            try:
                task.step(f"handle {number}", handled.append, task.receive("a", timeout=60))
            except TimeoutError:
                continue
        if not tries:
            tries.append(1)
            raise Failed("again")

    run_worker(work, messages={"a": [TimeoutError, 1, TimeoutError, 2]}, retries=1)
    assert handled == [1, 2]  # the last timeout is not repeated


def test_a_retry_waits_again_after_the_timeout_that_failed_the_task() -> None:
    run = run_worker(lambda task: task.receive("a", timeout=60), messages={"a": [TimeoutError, 1]}, retries=1)
    assert run.result == 1


def test_an_invalid_message_is_skipped_with_a_warning() -> None:
    def work(task: Task) -> list[object]:
        first = task.receive("a", message_type=Reply)
        return [first.ok, task.receive("a"), task.receive("a", message_type=int)]

    run = run_worker(work, messages={"a": ["nonsense", Reply(ok=True), "any", 2]})
    assert run.result == [True, "any", 2]
    assert [text.partition(": ")[0] for text in run.warnings] == [
        "message 1 with the name 'a' was skipped, because it is invalid"
    ]


def test_edited_code_that_rejects_a_received_message_fails_the_task() -> None:
    types = [str]

    def work(task: Task) -> None:
        task.receive("a", message_type=types[-1])
        types.append(int)
        task.receive("b")

    with pytest.raises(Failed, match="received by an earlier attempt, but no longer matches"):
        run_worker(work, messages={"a": ["x", 1], "b": [1]})


def test_saved_progress_continues_after_the_messages_that_it_reflects() -> None:
    def work(task: Task) -> list[object]:
        count = task.receive("count")
        seen = task.saved or []
        while len(seen) < count:
            try:
                seen.append(task.receive("a", timeout=60))
            except TimeoutError:
                continue
            task.save(seen)
        return seen

    runs = run_with_crashes(work, messages={"count": [4], "a": [1, TimeoutError, 1, 2, 3]})
    assert runs[0].result == [1, 1, 2, 3]
    assert any(run.crash and run.crash.state_lost for run in runs)


def test_a_function_that_ignores_its_saved_progress_is_replayed() -> None:
    def work(task: Task) -> list[object]:
        first = task.receive("a")
        task.save("halfway")
        return [first, task.receive("a")]

    assert run_with_crashes(work, messages={"a": [1, 2]})[0].result == [1, 2]


def test_a_cleanup_replays_the_received_messages() -> None:
    released = []

    async def work(task: Task) -> None:
        seats = await asyncio.gather(task.receive_async("seat"), task.receive_async("seat"))
        task.on_cancel("release", released.extend, seats)
        await task.receive_async("seat")

    assert run_worker(work, messages={"seat": ["1A", "1B", TaskCancelled]}).cancelled
    assert released == ["1A", "1B"]


def test_a_message_races_against_a_question() -> None:
    async def work(task: Task) -> object:
        calls = [asyncio.create_task(task.ask_async("Sure?")), asyncio.create_task(task.receive_async("a"))]
        await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        return next(call.result() for call in calls if call.done())

    assert run_worker(work, answers=["yes"]).result == "yes"
    assert run_worker(work, answers=[TimeoutError], messages={"a": [1]}).result == 1


def test_receiving_inside_a_step_is_refused_even_in_a_thread() -> None:
    def in_thread(task: Task) -> object:
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(task.receive, "a").result()

    assert run_worker(in_thread, messages={"a": [1]}).result == 1
    for function in (in_thread, lambda task: task.receive("a")):
        with pytest.raises(ValueError, match="inside a step"):
            run_worker(lambda task, *, function=function: task.step("outer", lambda: function(task)))


@pytest.mark.parametrize(("name", "timeout"), [("", None), ("a" * 101, None), ("a\n", None), ("a", -1), ("a", 1e9)])
def test_invalid_arguments_are_refused(name: str, timeout: float | None) -> None:
    with pytest.raises(ValueError, match="must"):
        run_worker(lambda task: task.receive(name, timeout=timeout))


def test_the_script_reports_missing_and_unreceived_messages() -> None:
    def work(task: Task) -> object:
        return task.receive("a")

    with pytest.raises(AssertionError, match="waiting for the message 'a'"):
        run_worker(work, messages={"b": [1]})
    with pytest.raises(UsageError, match="must be a list"):
        run_worker(work, messages={"a": "text"})
    assert "without receiving 2 message(s)" in run_worker(work, messages={"a": [1, 2, 3]}).warnings[0]


def test_a_hosted_agent_must_name_the_sender() -> None:
    with pytest.raises(ValueError, match='pass sender="caller" or sender="owner"'):
        run_worker(lambda task: task.receive("a"), messages={"a": [1]}, hosted=True)
    assert run_worker(lambda task: task.receive("a", sender="caller"), messages={"a": [1]}, hosted=True).result == 1
