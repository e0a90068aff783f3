"""A stopped worker keeps its exceptions for the next attempt, unless its node has failed the attempt."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import (
    AnswerEffect,
    AnswerStep,
    EffectAsked,
    FreezeRun,
    RunCopied,
    RunOutput,
    StepAsked,
    TellRun,
)
from tests.support.agents import AgentDriver, eventually, working
from tests.unit.lending.agents.test_agent_helper import helped
from zenmesh.agent_contract import HISTORY

PRELUDE = "from contextlib import suppress"
WAITS = """with suppress(ZeroDivisionError): await task.step_async("a", lambda: 1 / 0)
    task.say("waiting")
    try: await task.sleep_async(600)
    except BaseException as error: raise RuntimeError("wrapped") if task.input else error"""


def answer_steps(driver: AgentDriver) -> list[StepAsked]:
    """Answer each request as a borrower that has no steps. Return the list of the writes that are held back."""
    report, held = driver.report, []

    def answer(notice: object) -> None:
        report(notice)
        if isinstance(notice, EffectAsked):
            driver.order(AnswerEffect(run=notice.run, key=notice.key, granted=True))
        elif isinstance(notice, StepAsked) and notice.result and b'"saved"' in notice.result.value:
            held.append(notice)
        elif isinstance(notice, StepAsked):
            driver.order(AnswerStep(run=notice.run, call=notice.call, history=True))

    driver.report = answer
    return held


def written(driver: AgentDriver) -> list[str]:
    pages = (one.result for one in driver.history if isinstance(one, StepAsked) and one.name.startswith(HISTORY))
    return [entry["kind"] for page in pages if page for entry in json.loads(page.value)["entries"]]


@pytest.mark.parametrize("concurrency", [1, 2])
async def test_only_a_failure_ends_the_history(tmp_path: Path, concurrency: int) -> None:
    async with working(tmp_path, helped(WAITS, kind="async def", prelude=PRELUDE, concurrency=concurrency)) as driver:
        answer_steps(driver)
        for stop, expected in ("time limit", ["error", "stopped"]), ("stop", ["error"]), ("move", ["error"]):
            for is_wrapped in (False, True):
                driver.history.clear()
                await driver.heard(RunOutput, run=(run := await driver.start("test-1", is_wrapped)))
                if stop == "move":
                    await driver.freeze(run)
                driver.order(TellRun(run=run, duration_s=0)) if stop == "time limit" else driver.stop(run)
                await driver.ended(run)
                assert written(driver) == expected, (stop, is_wrapped)


async def test_an_action_that_fails_during_a_move_is_stored_after_an_unanswered_write(tmp_path: Path) -> None:
    body = """def pay():
        task.save(1)
        task._attempt.changes.wait(lambda: task._attempt.is_interrupted)
        task.say("failing")
        raise ValueError
    with suppress(ZeroDivisionError): task.step("a", lambda: 1 / 0)
    task.step("pay", pay, once=True)"""
    async with working(tmp_path, helped(body, prelude=PRELUDE)) as driver:
        held = answer_steps(driver)
        run = await driver.start("test-1")
        await eventually(lambda: held)
        driver.order(FreezeRun(run=run))
        await driver.heard(RunOutput, run=run)
        driver.order(AnswerStep(run=run, call=held[0].call))
        await driver.heard(RunCopied, final=True, error="")
    assert written(driver) == ["error", "started", "saved", "error"]
