"""Pools change while the node runs, and running tasks go on."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from mesh.agents.sandbox import Sandbox
from mesh.protocol.agent_io import AgentReady, Mode, PoolsChanged, RunOutput
from tests.support.agents import eventually, python, shell, working

WAIT = b"echo begun >&2; until test -e go; do sleep 0.01; done; echo old"


@pytest.mark.parametrize("mode", [Mode.ONCE, Mode.LINES])
@pytest.mark.parametrize("removed", [False, True])
async def test_a_running_task_ends_with_the_old_settings(tmp_path: Path, mode: Mode, removed: bool) -> None:
    async with working(tmp_path, shell(mode)) as desk:
        run = await desk.start("test-1", input=WAIT, raw=True)
        await desk.heard(RunOutput)
        desk.agents.change([] if removed else [python("print('new')")], Sandbox())
        (tmp_path / "agents" / "test-1" / "task" / "go").touch()
        assert (await desk.ended(run)).value == b'"old"'
        if removed:
            assert (await desk.ended(desk.begin("test-1"))).lost
        else:
            assert await desk.result("test-1") == "new"


async def test_new_terms_restart_no_process_and_a_removed_pool_leaves_none(tmp_path: Path) -> None:
    pool = shell(Mode.LINES)
    async with working(tmp_path) as desk:
        desk.agents.change([pool], Sandbox())
        process = await desk.printed("echo $PPID")
        desk.agents.change([replace(pool, count=2, lend_to=("bob",), cost_milli=5)], Sandbox())
        assert (await desk.heard(PoolsChanged)).pools[0].lend_to == ("bob",)
        await desk.heard(AgentReady, agent="test-2")
        assert await desk.printed("echo $PPID") == process
        desk.agents.change([], Sandbox())
        await eventually(lambda: not Path("/proc", process).exists())


async def test_standbys_follow_their_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLOUR", "green")
    pool = shell(Mode.LINES, standby=1)
    async with working(tmp_path, pool) as desk:
        assert await desk.printed("echo $COLOUR") == ""
        for names in (("OTHER",), ("COLOUR",)):
            desk.agents.change([replace(pool, environment=names)], Sandbox())
        assert (await desk.script("kill -9 $PPID")).lost
        assert await desk.printed("echo $COLOUR") == "green"
