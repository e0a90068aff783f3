"""`task.start` in a worker, under `zenmesh.testing`."""

from __future__ import annotations

import pytest

from zenmesh import TaskCancelled
from zenmesh.testing import StartedTask, run_with_crashes, run_worker


def test_each_start_happens_once_whatever_crashes() -> None:
    async def worker(task):
        ids = [await task.start("remind", {"ticket": 3}, delay_s=60) for _ in range(2)]
        await task.ask_async("Done?")
        return ids

    for run in run_with_crashes(worker, answers=lambda text: "yes"):
        assert (run.started, len(set(run.result))) == ([StartedTask("remind", {"ticket": 3}, 60)] * 2, 2)


def test_call_and_start_have_async_names_like_step() -> None:
    async def worker(task):
        await task.start_async("remind", await task.call_async("double", 21))

    assert run_worker(worker, agents={"double": lambda number: 2 * number}).started == [StartedTask("remind", 42, 0)]


def test_a_retry_of_the_step_or_of_the_task_does_not_start_again() -> None:
    tries = []

    def worker(task):
        def notify() -> None:
            tries.append(task.start_sync("mail", "hello"))
            if len(tries) < 4:
                raise ConnectionError

        task.step("notify", notify, retries=1)

    assert run_worker(worker, retries=1).started == [StartedTask("mail", "hello")]
    assert (len(tries), len(set(tries))) == (4, 1)


def test_in_a_cleanup_only_a_handler_starts_tasks() -> None:
    async def worker(task):
        async def apologize() -> None:
            await task.start("mail", "sorry")

        await task.start("mail", "hello")
        task.on_cancel("apologize", apologize)
        await task.ask_async("Ship?")
        await task.start("mail", "shipped")

    assert [one.input for one in run_worker(worker, answers=[TaskCancelled]).started] == ["hello", "sorry"]


def test_none_means_no_delay() -> None:
    assert run_worker(lambda task: task.start_sync("mail", delay_s=None)).started == [StartedTask("mail", None, 0)]


@pytest.mark.parametrize("delay_s", [-1, float("nan"), 400 * 86_400, "1h"])
def test_an_invalid_delay_is_an_error(delay_s) -> None:
    with pytest.raises(ValueError, match="delay_s must be"):
        run_worker(lambda task: task.start_sync("mail", delay_s=delay_s))
