"""Random programs, interrupted at every point, never act on a decision in two ways."""

from __future__ import annotations

import asyncio
import random
from contextlib import suppress

import pytest

from tests.support.generated_workers import (
    ANY_LOOP,
    ASYNCIO,
    LEAVES,
    SINCE_0_10,
    Interpreter,
    Ledger,
    answer_call,
    find_contradiction,
    generate,
)
from zenmesh.agent import agent
from zenmesh.testing import attempts


def check_program(seed: int, loop: str, kinds: list[str]) -> None:
    program, ledger = generate(seed, kinds), Ledger()

    @agent(loop=loop, strict=True)
    async def worker(task):
        return await Interpreter(task, ledger, seed).run(program)

    submission = attempts.Submission(
        agent=worker,
        input={},
        saved=None,
        files={},
        after=(),
        key="test",
        allow=(),
        max_steps=1000,
        agents={"other": lambda given: answer_call(ledger, seed, given["site"])},
        answers=lambda text: "yes",
    )

    def execute(crash=None, crashes=()):
        nonlocal ledger
        ledger = Ledger()
        run = (execution := attempts.Execution(submission, crash, crashes)).execute()
        assert not (problem := find_contradiction(ledger, run.result)), f"seed {seed}, {crash}: {problem}"
        return execution

    crashes = list(dict.fromkeys(execute().possible_crashes))
    for crash in crashes:
        execute(crash, crashes)


@pytest.fixture(autouse=True)
def crash_at_history_writes(monkeypatch) -> None:
    monkeypatch.setattr(attempts, "is_reserved", lambda name: False)


def delay_answers(monkeypatch, seed: int) -> None:
    """Make the simulated node answer after a random number of turns of the event loop, in any order."""
    rng = random.Random(seed)

    def reply(node, answer: dict, turns: int | None = None) -> None:
        if turns == 0:
            with suppress(attempts._Killed):
                node.task._context.requests.on_answer(answer)
        else:
            turns = rng.choice([1, 1, 5, 80]) if turns is None else turns
            asyncio.get_running_loop().call_soon(reply, node, answer, turns - 1)

    monkeypatch.setattr(attempts._SimulatedNode, "_reply", reply)


def seeds(quick: int, long: int, soak: int) -> list:
    marks = [()] * quick + [pytest.mark.long] * long + [pytest.mark.soak] * soak
    return [pytest.param(seed, marks=mark) for seed, mark in enumerate(marks)]


@pytest.mark.parametrize("seed", seeds(0, 8, 300))
def test_a_program_takes_one_path_under_asyncio(seed: int, monkeypatch) -> None:
    if seed % 2:
        delay_answers(monkeypatch, seed)
    check_program(seed, "asyncio", LEAVES + SINCE_0_10 + 2 * (ANY_LOOP + ASYNCIO))


@pytest.mark.parametrize("seed", seeds(0, 4, 100))
def test_a_program_takes_one_path_under_trio(seed: int) -> None:
    check_program(1000 + seed, "trio", LEAVES + SINCE_0_10 + 3 * ANY_LOOP)
