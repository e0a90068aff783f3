"""An idle coding agent has no process and no gateway. They start when a run is expected."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

import psutil
import pytest

from lending.agents.run import lines
from lending.gateway import control
from lending.protocol.effects.agent_io import AgentGone, AgentReady, ExpectRun, StartStandby
from tests.support.agents import eventually
from tests.unit.lending.agents.test_saved_work import POOL
from tests.unit.lending.agents.test_warm import BEGIN, talking
from zenmesh.coding.presets import PRESETS


@pytest.fixture(autouse=True)
def _rest_at_once(monkeypatch):
    monkeypatch.setattr(lines, "FIRST_IDLE_S", 0)
    monkeypatch.setattr(control, "LINGER_S", 0)


def running(before=()):
    """Return the kinds of processes below this one."""
    found = set()
    for child in set(psutil.Process().children(recursive=True)) - set(before):
        with suppress(psutil.NoSuchProcess):
            words = " ".join(child.cmdline())
            found |= {kind for kind in ("acp.adapter", "lending.gateway") if kind in words}
    return found


@pytest.mark.long
async def test_agent_starts_for_an_expected_run_and_idles_afterwards(tmp_path):
    before = psutil.Process().children(recursive=True)
    async with talking(tmp_path, warm_s=1, allow_hosts=("localhost:1",)) as talk:
        await talk.driver.heard(AgentReady)
        await eventually(lambda: not running(before))
        talk.driver.order(ExpectRun(agent="test-1", run="cancelled"))
        await eventually(lambda: len(running(before)) == 2)
        talk.driver.order(ExpectRun(agent="test-1", run="cancelled", comes=False))
        await eventually(lambda: not running(before))
        assert await talk.turn(BEGIN) == "1 a agent lib mine"
        await eventually(lambda: not running(before))  # also the spare process
        assert await talk.turn() == "1 a agent lib mine"
        assert not [one for one in talk.driver.history if isinstance(one, AgentGone)]


@pytest.mark.long
async def test_a_standby_for_an_opening_chat_ends_by_itself(tmp_path):
    before = psutil.Process().children(recursive=True)
    async with talking(tmp_path, warm_s=3, allow_hosts=("localhost:1",)) as talk:
        await talk.driver.heard(AgentReady)
        await eventually(lambda: not running(before))

        def has_both():
            talk.driver.order(StartStandby(type="test"))
            return len(running(before)) == 2

        await eventually(has_both)
        await eventually(lambda: not running(before))


@pytest.mark.long
async def test_standbys_do_not_evict_a_warm_conversation(tmp_path):
    async with talking(tmp_path) as talk:
        assert await talk.turn(BEGIN) == "1 a agent lib mine"
        for type_ in ("test", "test", "no such pool"):
            talk.driver.order(StartStandby(type=type_))
        assert await talk.turn() == "2 a agent lib mine"


@pytest.mark.long
async def test_an_agent_that_can_no_longer_start_is_reported(tmp_path):
    (program := tmp_path / "program").touch(0o700)
    before = psutil.Process().children(recursive=True)
    async with talking(tmp_path, command=(str(program),)) as talk:
        await talk.driver.heard(AgentReady)
        await eventually(lambda: not running(before))
        program.unlink()
        talk.driver.order(ExpectRun(agent="test-1", run="next"))
        assert "' not found" in (await talk.driver.heard(AgentGone)).reason
        program.touch(0o700)
        await talk.driver.heard(AgentReady)


@pytest.mark.long
async def test_preloaded_agent_starts_during_the_file_transfer_with_an_empty_home(tmp_path, monkeypatch):
    monkeypatch.setitem(PRESETS, "claude", replace(PRESETS["claude"], mode=""))
    loads = 'until [ -e /task/a ]; do sleep 0.01; done; sleep 0.3; echo "home: $(ls ~)" > /tmp/load; exec "$@"'
    command = "/bin/sh", "-c", loads, "sh", *POOL.command
    before = psutil.Process().children(recursive=True)
    async with talking(tmp_path, preset="claude", command=command, warm_s=0) as talk:
        await talk.driver.heard(AgentReady)
        for _ in range(2):  # the second turn brings a history
            await eventually(lambda: not running(before))
            assert await talk.turn("$ cp /tmp/load seen") == "home:"
