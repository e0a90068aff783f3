"""The next attempt at an interrupted task finds what the last one saved, and no other task does."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import Mode, Pool, RunProgress
from lending.workspaces import cache, interrupted
from tests.support.agents import bubblewrap, eventually, working

AGENT = """
import os
from zenmesh.agent import Failed, agent
@agent(version="1")
def work(task):
    if task.saved:
        return [task.resumed, task.saved, os.listdir(task.out)]
    (task.out / "half").touch()
    task.save("saved")
    task.progress(0.5)
    if task.input == "crash":
        os._exit(1)
    if task.input == "fail":
        raise Failed("it cannot")
    task.sleep(600)
work.run()
"""
POOL = Pool(type="test", command=(sys.executable, "-c", AGENT), mode=Mode.LINES, count=2, closed=True)
RESUMED = b'[true, "saved", ["half"]]'


@pytest.mark.long
async def test_retry_resumes_only_the_same_task_from_the_same_borrower(tmp_path: Path) -> None:
    async with working(tmp_path, POOL, sandbox=bubblewrap(tmp_path)) as driver:
        assert (await driver.script("crash", key="k")).lost
        assert (await driver.script("crash", "test-2", key="k", borrower="another")).lost
        for _ in range(2):  # saved state is not used for a different input, or after an error
            assert (await driver.script("fail", "test-2", key="k")).error == "it cannot"
        assert (await driver.script("crash", "test-2", key="k")).value == RESUMED
        assert (await driver.script("crash", "test-2", key="k")).lost


@pytest.mark.long
@pytest.mark.parametrize("cancelled", [False, True])
async def test_saved_work_outlives_the_node(tmp_path: Path, cancelled: bool) -> None:
    async with working(tmp_path, POOL) as driver:
        run = await driver.start("test-1", "wait", key="k")
        await driver.heard(RunProgress)
        if cancelled:
            driver.stop(run)
            await driver.ended(run)
    async with working(tmp_path, POOL) as driver:
        assert (await driver.work("test-1", "wait", key="k")).value == RESUMED


@pytest.mark.long
async def test_saved_work_expires(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    kept = tmp_path / "agents" / ".private" / "interrupted"
    monkeypatch.setattr(cache, "LOOK_S", 0.01)
    async with working(tmp_path, POOL) as driver:
        for _ in range(2):
            await driver.script("crash")
        assert len(list(kept.iterdir())) == 1
        monkeypatch.setattr(interrupted._Attempt, "kept_s", 0)
        await eventually(lambda: not list(kept.iterdir()))
