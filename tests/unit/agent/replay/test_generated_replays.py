"""Random programs, interrupted at every point, never act wrongly, and are stopped only if they break a rule."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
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
from tests.support.rule_breaking_workers import (
    LOOKALIKES,
    MISTAKES,
    RuleBreaker,
    answer_or_pay,
    find_harm,
    generate_with,
)
from zenmesh.agent import agent
from zenmesh.testing import WorkerRun, attempts


def check_program(seed: int, loop: str, kinds: list[str]) -> None:
    program, ledger = generate(seed, kinds), Ledger()

    @agent(loop=loop)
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
        assert run.warnings == [], f"seed {seed}, {crash}"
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


@pytest.mark.parametrize("seed", seeds(0, 4, 304))
def test_a_program_takes_one_path_under_asyncio(seed: int, monkeypatch) -> None:
    if seed % 2:
        delay_answers(monkeypatch, seed)
    check_program(seed, "asyncio", LEAVES + SINCE_0_10 + 2 * (ANY_LOOP + ASYNCIO))


@pytest.mark.parametrize("seed", seeds(0, 2, 102))
def test_a_program_takes_one_path_under_trio(seed: int) -> None:
    check_program(1000 + seed, "trio", LEAVES + SINCE_0_10 + 3 * ANY_LOOP)


def run_with(kinds: list[str], seed: int, options: dict) -> Iterator[tuple[WorkerRun, str]]:
    """Run a program with one or two of `kinds`, without and with crashes. Yield each run and the harm that it did."""
    chosen = [kinds[seed % len(kinds)], *random.Random(seed).sample(kinds, seed >= len(kinds))]
    program, ledger, shown = generate_with(seed, chosen, ["step", "once", "call", "retry loop"]), Ledger(), {}

    @agent(**options)
    async def worker(task):
        return await RuleBreaker(task, ledger, seed, shown).run(program)

    def answer(text: str) -> str:
        if text in shown:
            ledger.add("decided", *shown[text])
        return "yes"

    given = {"input": {}, "saved": None, "files": {}, "after": (), "key": "test", "max_steps": 1000, "retries": 3}
    agents = {"other": lambda given: answer_or_pay(ledger, seed, given)}
    submission = attempts.Submission(agent=worker, allow=Exception, agents=agents, answers=answer, **given)

    run = (first := attempts.Execution(submission)).execute()
    yield run, find_harm(ledger, has_succeeded=run.error is None)
    crashes = list(dict.fromkeys(first.possible_crashes))
    for crash in random.Random(seed).sample(crashes, min(len(crashes), 12)):
        ledger = Ledger()
        run = attempts.Execution(submission, crash, crashes).execute()
        yield run, find_harm(ledger, has_succeeded=run.error is None)


@pytest.fixture
def impatient(monkeypatch) -> None:
    monkeypatch.setattr(attempts._TestHooks, "patience_s", 0.03)


@pytest.mark.parametrize("seed", seeds(0, len(MISTAKES), 150))
def test_a_program_that_breaks_the_rules_is_stopped_before_it_acts_wrongly(seed: int, impatient) -> None:
    for run, harm in run_with(MISTAKES, seed, {}):
        assert not harm, f"seed {seed}, {run.crash}: {harm}"
        assert run.error or run.crash, "the program has broken no rule"


@pytest.mark.parametrize("seed", seeds(0, len(MISTAKES), 50))
@pytest.mark.covered_by(
    "tests/unit/agent/replay/test_generated_replays.py::"
    "test_a_program_that_breaks_the_rules_is_stopped_before_it_acts_wrongly",
    "tests/unit/agent/replay/test_warnings.py::test_a_mistake_gets_a_warning",
    "tests/unit/agent/replay/test_replay.py::test_a_different_path_can_be_only_a_warning",
)
def test_a_program_that_may_continue_does_no_harm_without_a_warning(seed: int, impatient) -> None:
    for run, harm in run_with(MISTAKES, seed, {"on_warning": "warn"}):
        assert not harm or run.warnings, f"seed {seed}, {run.crash}: {harm}"


@pytest.mark.parametrize("seed", seeds(0, len(LOOKALIKES), 100))
def test_a_correct_program_that_resembles_a_mistake_is_not_stopped(seed: int, impatient) -> None:
    for run, harm in run_with(LOOKALIKES, seed, {}):
        assert (run.error, run.warnings, harm) == (None, [], ""), f"seed {seed}, {run.crash}"
