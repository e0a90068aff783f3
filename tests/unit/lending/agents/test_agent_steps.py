"""A worker's process and its node exchange the messages for steps and calls."""

from __future__ import annotations

from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import (
    AnswerStep,
    FreezeRun,
    RunCopied,
    RunOutput,
    StepAsked,
    StepResult,
    StopRun,
    ThawRun,
)
from tests.support.agents import eventually, working
from tests.unit.lending.agents.test_agent_helper import helped
from zenmesh.agent_contract import AT_PLACE, HISTORY, page_name


async def answer(driver, run: str, call: int, **fields) -> StepAsked:
    asked = await driver.heard(StepAsked, run=run, call=call)
    driver.order(AnswerStep(run=run, call=call, **fields))
    return asked


async def test_a_new_step_needs_one_request_once_the_stored_steps_have_been_read(tmp_path: Path) -> None:
    async with working(tmp_path, helped("return [task.step(name, lambda: name) for name in 'abcd']")) as driver:
        run = await driver.start("test-1")
        answers = [{}, {}, {}, {"result": StepResult(b'[\n"stored"]')}, {}, {"result": StepResult(b"4"), "index": 3}]
        answers.insert(2, {})
        asked = [await answer(driver, run, call, count=1, **fields) for call, fields in enumerate(answers, 1)]
        assert asked.pop(2).name.startswith(AT_PLACE)  # the stored step might have been asked for instead of "a"
        assert [one.name + ("!" if one.result else "?") for one in asked[1:]] == ["a?", "a!", "b?", "c!", "d!"]
        assert (await driver.ended(run)).value == b'["a", ["stored"], "c", 4]'

        for fields, reason in ({"error": "too old"}, "too old"), ({"result": StepResult(b"{")}, "not valid JSON"):
            run = await driver.start("test-1")
            await answer(driver, run, 1, **fields)
            assert reason in (await driver.ended(run)).error


async def test_the_state_in_an_order_replaces_lookups_only_on_the_first_start(tmp_path: Path) -> None:
    body = "task.step('a', lambda: [task.session.state, task.session.superseded]); task.sleep(5)"
    async with working(tmp_path, helped(body)) as driver:
        run = await driver.start("test-1", session="chat", session_state=b"[\n1]")
        first = await answer(driver, run, 1, count=1)
        assert (first.name, first.result.value) == ("a", b"[[1], []]")
        driver.order(FreezeRun(run=run))
        await driver.heard(RunCopied, final=True, error="")
        driver.order(ThawRun(run=run))
        assert (await driver.heard(StepAsked, name=page_name(0), result=None)).run == run


async def test_an_error_that_a_move_causes_does_not_fail_a_turn_without_steps(tmp_path: Path) -> None:
    body = """try: task.say("waiting"); task.sleep(600)
    except BaseException: raise RuntimeError("wrapped")"""
    async with working(tmp_path, helped(body)) as driver:
        run = await driver.start("test-1", session="chat", session_state=b"[1]")
        await driver.heard(RunOutput, run=run)
        assert await driver.freeze(run)


async def test_a_refused_call_names_the_agent_type_instead_of_its_step(tmp_path: Path) -> None:
    async with working(tmp_path, helped("return task.call_sync('orders', 7)")) as driver:
        driver.answers_history = True
        run = await driver.start("test-1")
        await answer(driver, run, 3, error="nobody lends it")  # after it has read the history, and recorded the call
        assert (await driver.ended(run)).error == "the call to 'orders' failed: nobody lends it"


@pytest.mark.long
async def test_a_large_result_is_passed_in_both_directions(tmp_path: Path) -> None:
    value = b'"%s"' % (b"x" * (6 << 20))
    async with working(
        tmp_path, helped("return [len(task.step(name, lambda: 'x' * (6 << 20))) for name in 'ab']")
    ) as driver:
        run = await driver.start("test-1")
        await answer(driver, run, 1, count=1)
        await answer(driver, run, 2, count=1, result=StepResult(value[:-2] + b'"'))
        assert (await answer(driver, run, 3, count=2)).result.value == value
        assert (await driver.ended(run)).value == b"[6291455, 6291456]"

        await answer(driver, run := await driver.start("test-1"), 1, result=StepResult(value + b', "failed": true'))
        assert "not valid JSON" in (await driver.ended(run)).error


@pytest.mark.long
async def test_the_node_refuses_invalid_requests(tmp_path: Path) -> None:
    body = """fields = {"name": "a", "value": 1, **eval(task.input)}
    reply = task._context.requests.start("put_step", **fields)
    task._attempt.changes.wait(lambda: reply.answer)
    return reply.answer["error"]"""
    cases = {"$.name": "{'name': ''}", "$.once": "{'once': 3}", "8 MiB": "{'value': 'x' * 2**23}"}
    cases["nested"] = "{'value': __import__('json').loads('[' * 500 + ']' * 500)}"
    async with working(tmp_path, helped(body)) as driver:
        for reason, fields in cases.items():
            assert reason in await driver.result("test-1", fields)
    assert not any(isinstance(report, StepAsked) for report in driver.history)


@pytest.mark.long
@pytest.mark.parametrize(
    ("wait", "stored"),
    [("task._attempt.changes.wait(lambda: task._attempt.is_interrupted)", [b"7"]), ("task.sleep(600)", [])],
)
async def test_a_step_that_ends_during_a_move_is_stored_unless_it_was_interrupted(tmp_path, wait, stored) -> None:
    body = f"""def slow():
        task.say("started")  # unlike `progress`, this cannot raise Interrupted
        with suppress(Interrupted): {wait}
        return 7
    task.step("a", slow); task.step("b", list)"""
    async with working(tmp_path, helped(body, prelude="from contextlib import suppress")) as driver:
        run = await driver.start("test-1")
        await answer(driver, run, 1)
        await driver.heard(RunOutput)
        driver.order(FreezeRun(run=run))
        await driver.heard(RunCopied, final=True, error="")
    assert [one.result.value for one in driver.history if isinstance(one, StepAsked) and one.result] == stored


@pytest.mark.long
@pytest.mark.parametrize("is_stopped", [False, True])
async def test_only_the_workers_own_cancellation_cancels_a_subtask(tmp_path: Path, is_stopped: bool) -> None:
    body = """call = asyncio.ensure_future(task.call("other"))
    await task.step_async("pause", list); call.cancel(); await asyncio.wait([call])"""

    def list_asked() -> list[StepAsked]:
        return [one for one in driver.history if isinstance(one, StepAsked) and not one.name.startswith(HISTORY)]

    async with working(tmp_path, helped(body, kind="async def", prelude="import asyncio")) as driver:
        driver.answers_history = True
        run = await driver.start("test-1")
        await eventually(lambda: len(list_asked()) == 2)
        pause, start = sorted(list_asked(), key=lambda one: one.subtask is not None)
        driver.order(AnswerStep(run=run, call=start.call, subtask="ab"))
        await eventually(lambda: len(list_asked()) == 3)
        if is_stopped:
            driver.order(StopRun(run=run))
        else:
            driver.order(AnswerStep(run=run, call=pause.call))
        await driver.ended(run)
    actions = [one.subtask.action for one in driver.history if isinstance(one, StepAsked) and one.subtask]
    assert actions == ["start", "wait", *([] if is_stopped else ["cancel"])]
