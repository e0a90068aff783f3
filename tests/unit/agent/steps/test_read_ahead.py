"""A replay reads its stored steps in pages, and checks them like those that it looks up."""

from __future__ import annotations

import asyncio
import copy
import itertools

import pytest

from zenmesh.agent import Failed
from zenmesh.agent_contract import NEW_KEY, STEPS_FROM, is_reserved
from zenmesh.testing import attempts, run_worker

STEPS, PAGE = 40, 12


@pytest.fixture
def lookups(monkeypatch) -> list[str]:
    """Make the test tools answer requests for pages. Return the names of the ordinary steps that are looked up."""
    node, names = attempts._SimulatedNode, []
    answer_step = node._answer_step

    def answer(self, message):
        name, count = message["name"], self.execution.tally.repeatable
        if not name.startswith(STEPS_FROM):
            names.extend([name] if message["op"] == "get_step" and not is_reserved(name) else [])
            return answer_step(self, message)
        first = int(name.removeprefix(STEPS_FROM))
        later = [(key[1], step) for key, step in self.execution.steps.items() if step["index"] >= first]
        later = [(name, step) for name, step in later if not is_reserved(name)]
        page = {"steps": copy.deepcopy(dict(later[:PAGE])), "is_last": len(later) <= PAGE}
        return {"found": True, "value": page, "index": count, "count": count}

    monkeypatch.setattr(node, "_answer_step", answer)
    return names


@pytest.mark.parametrize("width", [1, 5])
def test_a_replay_looks_up_only_its_first_step_and_the_last_few(lookups, width) -> None:
    async def double(number: int) -> int:
        return 2 * number

    async def worker(task):
        results = []
        for first in range(0, STEPS, width):
            batch = (task.step_async(str(one), double, one) for one in range(first, first + width))
            results += await asyncio.gather(*batch)
        await task.ask_async("Continue?", name="continue")
        return [*results, await task.step_async("new", double, STEPS)]

    run = run_worker(worker, answers={"continue": "yes"})
    assert run.result == list(range(0, 2 * STEPS + 1, 2))
    assert len(run.step_calls) == STEPS + 1
    assert {"0"} <= set(lookups) <= {"0", "37", "38", "39", "continue"}


def test_a_step_from_a_page_is_compared_with_its_arguments(lookups) -> None:
    attempt = itertools.count()

    def worker(task):
        varying = next(attempt)
        for number in range(STEPS):
            task.step(str(number), str, varying if number == 20 else number)
        task.ask("Continue?", name="continue")

    with pytest.raises(Failed, match="stored the step '20' with different arguments"):
        run_worker(worker, answers={"continue": "yes"})
    assert "20" not in lookups


@pytest.mark.parametrize(("is_key_new", "expected"), [(True, [2, 1, 1]), (False, [2, 2, 2])])
def test_once_only_steps_need_lookups_only_if_they_may_be_stored(lookups, monkeypatch, is_key_new, expected) -> None:
    answer_step = attempts._SimulatedNode._answer_step

    def answer(self, message):
        count = self.execution.tally.repeatable
        key_answer = {"found": is_key_new, "value": None, "index": count, "count": count}
        return key_answer if message["name"] == NEW_KEY else answer_step(self, message)

    def worker(task):
        results = [task.step(name, str.upper, name, once=True) for name in "abc"]
        task.ask("Continue?", name="continue")
        return results

    monkeypatch.setattr(attempts._SimulatedNode, "_answer_step", answer)
    run = run_worker(worker, answers={"continue": "yes"})
    assert (run.result, run.actions) == (["A", "B", "C"], ["a", "b", "c"])
    assert [lookups.count(name) for name in "abc"] == expected
