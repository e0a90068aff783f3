"""Tests `zenmesh.agent` the way a node runs it: in an interpreter without any installed packages."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from lending.protocol.effects.agent_io import (
    AgentReady,
    AnswerEffect,
    CheckDependencies,
    DependenciesChecked,
    EffectAsked,
    EffectDone,
    EffectReleased,
    Mode,
    Pool,
    RunOutput,
    RunProgress,
    StopRun,
)
from tests.support.agents import bubblewrap, working


def helped(body: str, options: str = "", kind: str = "def", prelude: str = "", **settings: Any) -> Pool:
    code = f"import os\nfrom zenmesh.agent import *\n{prelude}\n"
    code += f"@agent({options})\n{kind} work(task):\n    {body}\nwork.run()"
    return Pool(type="test", command=(sys.executable, "-S", "-c", code), mode=Mode.LINES, **settings)


@pytest.mark.matrix
@pytest.mark.parametrize(("closed", "kind"), [(True, "def"), (False, "async def")])
async def test_values_errors_and_output_reach_the_node(tmp_path: Path, closed: bool, kind: str) -> None:
    body = """if task.input == "busy": raise Failed("429", retry_after_s=7)
    os.system("cat"); print('{"op": "error"}'); task.say("ls", kind="tool")
    return eval(task.input)"""
    async with working(tmp_path, helped(body, kind=kind, closed=closed), sandbox=bubblewrap(tmp_path)) as driver:
        busy = await driver.work("test-1", "busy")
        assert (busy.error, busy.retry_after_s, busy.lost) == ("429", 7, False)
        assert (await driver.work("test-1", "1 / 0")).error == "ZeroDivisionError: division by zero"
        assert "not JSON serializable" in (await driver.work("test-1", "{1}")).error
        assert await driver.result("test-1", "['grüße']") == ["grüße"]
    assert any(("tool", "ls") in report.lines for report in driver.history if isinstance(report, RunOutput))


@pytest.mark.long
@pytest.mark.parametrize("closed", [True, False])
async def test_network_error_in_a_closed_sandbox_says_how_to_allow_a_host(tmp_path: Path, closed: bool) -> None:
    pool = helped(
        'raise RuntimeError("no bank") from eval(task.input)', prelude="import errno, socket", closed=closed
    )
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        for cause in ("OSError(errno.ENETUNREACH, '')", "socket.gaierror(socket.EAI_AGAIN, '')"):
            error = (await driver.work("test-1", cause)).error
            assert error.startswith("RuntimeError: no bank")
            assert ("--add-host" in error) == closed
        assert (await driver.work("test-1", "OSError(errno.ENOENT, '')")).error == "RuntimeError: no bank"


@pytest.mark.long
async def test_task_can_be_cancelled_or_moved_with_its_saved_state(tmp_path: Path) -> None:
    body = """if task.resumed: return task.saved
    task.save({"step": task.input}); task.progress(0.5); task.sleep(600)"""
    async with working(tmp_path, helped(body, count=2)) as driver:
        run = await driver.start("test-1", 1)
        await driver.heard(RunProgress)
        driver.stop(run)
        assert "[zenmesh]" not in (await driver.ended(run)).log, "its process was not killed"
        run = await driver.start("test-1", 2)
        await driver.heard(RunProgress)
        run = await driver.start("test-2", checkpoint=await driver.freeze(run))
        assert (await driver.ended(run)).value == b'{"step": 2}'


ONCE = """acts, checks = [], task.input
    task.once("mail", lambda: acts.append(1), happened=None if checks is None else lambda: checks.pop(0))
    return len(acts)"""


@pytest.mark.long
async def test_action_runs_only_with_a_grant(tmp_path: Path) -> None:
    cases = [  # the node's answers, the results of `happened`, the task's result, and the agent's report
        ([""], None, b"1", EffectDone),
        (["done"], None, b"0", None),
        (["unknown"], [True], b"0", EffectDone),
        (["unknown"], [False], b"1", EffectDone),
        (["unknown"], None, None, EffectReleased),
        (["running"], [True], b"0", EffectDone),
        (["running", "unknown"], [False, True], b"0", EffectDone),
        (["unconfirmed"], [False], None, None),
    ]
    pool = helped(ONCE, prelude="import zenmesh.agent; zenmesh.agent.task._POLL_S = 0")
    async with working(tmp_path, pool) as driver:
        driver.answers_history = True
        for answers, checks, value, report in cases:
            run = await driver.start("test-1", checks)
            for before in answers:
                await driver.heard(EffectAsked, key="mail", polls=True, timeout_ms=0)
                driver.order(AnswerEffect(run=run, key="mail", granted=not before, before=before))
            assert (await driver.ended(run)).value == value
            reports = [one for one in driver.history if isinstance(one, EffectDone | EffectReleased)]
            assert [type(one) for one in reports if one.run == run] == ([report] if report else [])


@pytest.mark.matrix
@pytest.mark.parametrize("node_kills", [True, False])
async def test_agent_is_killed_when_an_action_times_out(tmp_path: Path, node_kills: bool) -> None:
    body = """task.once("pay", lambda: time.sleep(600), timeout=task.input)"""
    pool = helped(body, prelude="import time, zenmesh.agent; zenmesh.agent.task._WATCHDOG_S = 0")
    async with working(tmp_path, pool) as driver:
        driver.answers_history = True
        run = await driver.start("test-1", 600 if node_kills else 0.01)
        await driver.heard(EffectAsked, timeout_ms=600_000 if node_kills else 10)
        driver.order(AnswerEffect(run=run, key="pay", granted=True))
        if node_kills:
            driver.order(StopRun(run=run, kill_reason="too slow"))
        ended = await driver.ended(run)
    assert (ended.lost, ended.error == "too slow") == (True, node_kills)


@pytest.mark.parametrize("limit_s", [None, 600])
async def test_a_stopping_node_lets_the_agent_clean_up_unless_an_action_has_a_timeout(tmp_path, limit_s) -> None:
    cleaned = tmp_path / "cleaned"
    body = f"""try: task.once("pay", lambda: task.sleep(600), timeout=task.input)
    finally: open({str(cleaned)!r}, "w").close()"""
    async with working(tmp_path, helped(body)) as driver:
        driver.answers_history = True
        await driver.start("test-1", limit_s)
        await driver.heard(EffectAsked)
    assert cleaned.exists() == (limit_s is None)


@pytest.mark.long
async def test_outcome_waits_for_an_action_in_another_thread(tmp_path: Path) -> None:
    body = """started = threading.Event()
    def pay(): started.set(); task._attempt.changes.wait(lambda: task._attempt.has_ended); task.say("paid")
    threading.Thread(target=task.once, args=("pay", pay)).start(); started.wait()"""
    async with working(tmp_path, helped(body, prelude="import threading")) as driver:
        driver.answers_history = True
        run = await driver.start("test-1")
        await driver.heard(EffectAsked)
        driver.order(AnswerEffect(run=run, key="pay", granted=True))
        assert "paid" in (await driver.ended(run)).log
    assert EffectDone(run=run, key="pay") in driver.history


@pytest.mark.long
async def test_idempotency_key_depends_only_on_the_task_and_the_action(tmp_path: Path) -> None:
    async with working(tmp_path, helped("return task.idempotency_key(task.input)")) as driver:
        cases = [("a" * 32, "pay"), ("a" * 32, "pay"), ("a" * 32, "mail"), ("b" * 32, "pay")]
        keys = [await driver.result("test-1", action, idempotency_key=task) for task, action in cases]
    assert (keys[0], len(set(keys))) == (keys[1], 3)
    assert keys[0] == "bdf1fd127f25aa1fbcfd8d9cf8e43133"  # it must not change between versions


async def test_dependencies_are_checked_inside_the_sandbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "unseen").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    for name in ("GIVEN", "WITHHELD"):
        monkeypatch.setenv(name, "1")
    needs = 'programs=["sh", "unseen", "/bin/sh"], variables=["GIVEN", "WITHHELD"]'
    pool = helped("pass", needs, closed=True, environment=("GIVEN",))
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        ready = await driver.heard(AgentReady)
        driver.order(CheckDependencies(check=b"1", type="test", dependencies=ready.dependencies))
        checked = await driver.heard(DependenciesChecked, check=b"1")
    assert checked.missing == ("program:unseen", "program:/bin/sh", "variable:WITHHELD")
