"""No process of an agent outlives the agent, its supervisor or its node."""

from __future__ import annotations

import os
import shlex
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
import trio

from lending.protocol.effects.agent_io import AgentGone, AgentReady, Mode, RunOutput
from lending.sandbox import supervisor
from tests.support.agents import PATIENCE_S, SPEAKER, shell, speaker, working
from tests.support.processes import Federation

pytestmark = [pytest.mark.processes, pytest.mark.skipif(sys.platform != "linux", reason="needs subreapers")]

# An agent that starts a child, one in a session of its own, and one whose parents have gone.
PARENT = """
import subprocess
for line in heard():
    if line["op"] == "task":
        mark = line["input"]
        children = [subprocess.Popen(["sleep", mark], start_new_session=own) for own in (False, True)]
        if os.fork() == 0:
            os.setsid()
            if os.fork() == 0: os.execlp("sleep", "sleep", mark)
            os._exit(0)
        os.wait()
        say("result", task=line["id"], value=[os.getpid(), os.getppid()])
"""


@pytest.fixture
def mark() -> str:
    """Return a unique argument for `sleep`, by which a test finds its own processes."""
    return f"600.{time.time_ns()}"


def marked(mark: str) -> list[int]:
    """Return the ids of the processes that have `mark` as an argument."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        try:
            if mark.encode() in (process / "cmdline").read_bytes().split(b"\0"):
                found.append(int(process.name))
        except OSError:
            continue
    return found


async def there_are(count: int, mark: str) -> None:
    """Wait until this many marked processes exist."""
    with trio.fail_after(PATIENCE_S):
        while len(marked(mark)) != count:  # noqa: ASYNC110
            await trio.sleep(0.005)


def parent_of(process: int) -> int:
    return int(Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()[1])


VICTIMS: dict[str, Callable[[int, int], int]] = {
    "agent": lambda agent, parent: agent,
    "supervisor": lambda agent, parent: parent,
    "keeper": lambda agent, parent: parent_of(parent),
}


@pytest.mark.parametrize("victim", VICTIMS)
async def test_no_descendant_outlives_a_killed_process(tmp_path: Path, mark: str, victim: str) -> None:
    async with working(tmp_path, speaker(PARENT)) as driver:
        ended = await driver.work("test-1", mark)
        assert ended.value is not None
        agent, parent = msgspec.json.decode(ended.value)
        await there_are(3, mark)
        os.kill(VICTIMS[victim](agent, parent), signal.SIGKILL)
        if victim != "keeper":  # without the watchdog, the agent and its supervisor keep running
            await driver.heard(AgentGone)
            assert marked(mark) == [], "the agent has gone when all of it has"
        assert (await driver.work("test-1", mark)).value, "it works again"
    await there_are(0, mark)


async def test_endlessly_forking_process_is_killed(tmp_path: Path) -> None:
    """Each parent exits immediately, so a scan of the process table misses most of them."""
    code = """
for line in heard():
    if line["op"] == "task":
        held = os.open(line["input"], os.O_WRONLY)
        while True:
            if os.fork(): os._exit(0)
"""
    pipe = tmp_path / "held"
    os.mkfifo(pipe)
    async with working(tmp_path, speaker(code)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1", str(pipe))
        with trio.fail_after(PATIENCE_S):
            assert await trio.to_thread.run_sync(pipe.read_bytes, abandon_on_cancel=True) == b""  # all have gone
        assert (await driver.ended(run)).lost


# The supervisor on a system without subreapers, where only psutil knows about processes.
ELSEWHERE = """
import builtins, runpy, sys
sys.path += {path!r}
import psutil
def open(path, *more):
    if path.startswith("/proc"): raise FileNotFoundError(path)
    return builtins.open(path, *more)
sys.platform = "other"
runpy.run_path({program!r}, {{"open": open}}, run_name="__main__")
"""


async def test_process_tree_is_walked_without_subreapers(
    tmp_path: Path, mark: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without subreapers, the supervisor still ends each process that keeps its parent or its session."""
    program = tmp_path / "elsewhere.py"
    program.write_text(ELSEWHERE.format(program=supervisor.__file__, path=sys.path))
    monkeypatch.setattr(supervisor, "__file__", str(program))
    code = """
import subprocess
for line in heard():
    if line["op"] == "task":
        for own in (False, True): subprocess.Popen(["sleep", line["input"]], start_new_session=own)
        say("result", task=line["id"])
        time.sleep(600)
"""
    async with working(tmp_path, speaker(code)) as driver:
        await driver.work("test-1", mark)
        await there_are(2, mark)
    await there_are(0, mark)
    await there_are(0, str(program))  # the supervisors have ended, too


def test_no_descendant_outlives_its_node(tmp_path: Path, mark: str) -> None:
    command = [sys.executable, "-I", "-S", "-c", SPEAKER + PARENT]
    with Federation(tmp_path) as federation:
        pool = {"type": "test", "command": command, "mode": str(Mode.LINES)}
        (home,) = federation.form("alpha", agents={"alpha": pool})
        for end in (home.stop, home.kill):
            if home.process is None:
                home.run().wait_ready()
            home.cli("task", "submit", "--type", "test", "--input", f'"{mark}"', "--wait")
            trio.run(there_are, 3, mark)
            end()
            trio.run(there_are, 0, mark)


async def test_without_proc_an_agent_gets_sigterm_and_a_memory_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "elsewhere.py"
    program.write_text(ELSEWHERE.format(program=supervisor.__file__, path=sys.path))
    monkeypatch.setattr(supervisor, "__file__", str(program))
    async with working(tmp_path, shell(memory_mib=32)) as driver:
        script = b'trap "echo politely >&2; exit" TERM; sleep 600 & echo begun; wait'
        run = await driver.start("test-1", input=script, raw=True)
        await driver.heard(RunOutput)
        driver.stop(run)
        assert "politely" in (await driver.ended(run)).log
        ended = await driver.script(
            f"{shlex.quote(sys.executable)} -c 'import time; x = [0] * 8_000_000; time.sleep(600)'"
        )
        assert ended.error == "the task exceeded the memory limit of 32 MiB"
