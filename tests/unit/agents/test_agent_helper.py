"""`zenmesh.agent`, as the node runs it: in a Python that has nothing installed."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import pytest

from mesh.protocol.agent_io import (
    AgentReady,
    AnswerEffect,
    CheckDependencies,
    DependenciesChecked,
    EffectAsked,
    EffectDone,
    Mode,
    Pool,
    RunOutput,
    RunProgress,
)
from tests.support.agents import bubblewrap, working


def helped(body: str, options: str = "", kind: str = "def", **settings: Any) -> Pool:
    code = f"import os\nfrom zenmesh.agent import *\n@agent({options})\n{kind} work(task):\n    {body}\nwork.run()"
    return Pool(type="test", command=(sys.executable, "-S", "-c", code), mode=Mode.LINES, **settings)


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
async def test_a_task_is_cancelled_or_moves_with_what_it_saved(tmp_path: Path) -> None:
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


async def test_an_action_happens_once(tmp_path: Path) -> None:
    body = """acts, happened = [], None if task.input is None else lambda: task.input
    task.once("mail", lambda: acts.append(1), happened=happened)
    return len(acts)"""
    cases = [("", None, b"1"), ("done", None, b"0"), ("unknown", True, b"0"), ("unknown", False, b"1")]
    async with working(tmp_path, helped(body)) as driver:
        for before, happened, value in [*cases, ("unknown", None, None)]:
            run = await driver.start("test-1", happened)
            await driver.heard(EffectAsked, key="mail")
            driver.order(AnswerEffect(run=run, key="mail", granted=not before, before=before))
            assert (await driver.ended(run)).value == value
            assert (EffectDone(run=run, key="mail") in driver.history) == (value is not None and before != "done")


async def test_dependencies_are_checked_as_the_agent_sees_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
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
