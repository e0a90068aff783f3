"""Pools can be reconfigured while the node is running, without interrupting tasks."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import AgentReady, LocalTime, Mode, PoolsChanged, RunOutput
from lending.sandbox.sandbox import Sandbox
from tests.support.agents import eventually, python, shell, working

WAIT = b"echo begun >&2; until test -e go; do sleep 0.01; done; echo old"


@pytest.mark.matrix
@pytest.mark.parametrize("mode", [Mode.ONCE, Mode.LINES])
@pytest.mark.parametrize("removed", [False, True])
async def test_a_running_task_ends_with_the_old_settings(tmp_path: Path, mode: Mode, removed: bool) -> None:
    async with working(tmp_path, shell(mode)) as driver:
        run = await driver.start("test-1", input=WAIT, raw=True)
        await driver.heard(RunOutput)
        driver.agents.change([] if removed else [python("print('new')")], Sandbox())
        (tmp_path / "agents" / "test-1" / "task" / "go").touch()
        assert (await driver.ended(run)).value == b'"old"'
        if removed:
            assert (await driver.ended(driver.begin("test-1"))).lost
        else:
            assert await driver.result("test-1") == "new"


@pytest.mark.long
async def test_changed_terms_restart_no_process_and_removing_a_pool_stops_its_processes(tmp_path: Path) -> None:
    pool = shell(Mode.LINES)
    async with working(tmp_path) as driver:
        driver.agents.change([pool], Sandbox())
        process = await driver.printed("echo $PPID")
        driver.agents.change([replace(pool, count=2, lend_to=("bob",), cost_milli=5)], Sandbox())
        await driver.heard(LocalTime)  # the core needs it for the hours of a first pool
        assert (await driver.heard(PoolsChanged)).pools[0].lend_to == ("bob",)
        await driver.heard(AgentReady, agent="test-2")
        assert await driver.printed("echo $PPID") == process
        driver.agents.change([], Sandbox())
        await eventually(lambda: not Path("/proc", process).exists())


async def test_claude_code_gets_a_new_time_limit_for_its_commands(tmp_path: Path) -> None:
    pool = shell(preset="claude", max_duration_s=60)
    async with working(tmp_path, pool) as driver:
        run = await driver.start("test-1", input=WAIT, raw=True)
        await driver.heard(RunOutput)
        driver.agents.change([replace(pool, max_duration_s=7200)], Sandbox())
        driver.stop(run)
        await driver.ended(run)
        assert await driver.printed("echo $BASH_MAX_TIMEOUT_MS") == "7200000"


@pytest.mark.long
async def test_standbys_follow_their_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLOUR", "green")
    pool = shell(Mode.LINES, standby=1)
    async with working(tmp_path, pool) as driver:
        assert await driver.printed("echo $COLOUR") == ""
        for names in (("OTHER",), ("COLOUR",)):
            driver.agents.change([replace(pool, environment=names)], Sandbox())
        assert (await driver.script("kill -9 $PPID")).lost
        assert await driver.printed("echo $COLOUR") == "green"


@pytest.mark.matrix
@pytest.mark.parametrize("concurrency", [1, 2])
async def test_a_process_counts_as_failing_only_once_its_pool_is_deployed(tmp_path, caplog, concurrency: int) -> None:
    pool = replace(python("raise SystemExit(3)"), mode=Mode.LINES, concurrency=concurrency)
    async with working(tmp_path) as driver:
        await eventually(lambda: driver.agents.start_early(pool, Sandbox()))
        assert "status 3" in (await driver.agents.wait_for_early(pool)).reason
        assert driver.agents.count_failures(pool) == 0
        assert "restarting" not in caplog.text
        driver.agents.change([pool], Sandbox())
        await eventually(lambda: driver.agents.count_failures(pool))
        assert "restarting" in caplog.text
