"""Plain programs as agents: the input goes to stdin, stdout is the result, and a non-zero exit is an error."""

from __future__ import annotations

import shutil
import sys
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from lending.agents.pool import FULL, ROOM, SPARE_DISK
from lending.agents.run.once import OnceAgent, as_json
from lending.protocol.effects.agent_io import AgentGone, AgentReady, Mode, Pool, ReportAgents, RunEnded, RunProgress
from lending.sandbox import supervisor
from lending.sandbox.processes import obstacle
from tests.support.agents import python, speaker, working
from tests.support.outcomes import mentions


async def test_the_output_is_the_result(tmp_path: Path) -> None:
    code = "import json, sys; print(json.dumps({'got': json.load(sys.stdin)})); print('thinking', file=sys.stderr)"
    async with working(tmp_path, python(code)) as driver:
        ended = await driver.work("test-1", {"lang": "de"})
        assert ended == RunEnded(run="r1", value=b'{"got": {"lang": "de"}}', log="thinking\n", exit_status=0)
        assert (await driver.work("test-1", 7)).value == b'{"got": 7}'


@pytest.mark.parametrize(
    ("output", "value"),
    [
        (b'{"a": [1, 2.5]}\n', {"a": [1, 2.5]}),
        (b"12\n", 12),
        (b"two words\nand more\n", "two words\nand more"),
        (b"", ""),
        (b"\xff\x00", "\ufffd\x00"),
        (b'"\xff"', '"\ufffd"'),
        (b"NaN", "NaN"),
        (b"[" * 100_000, "[" * 100_000),
    ],
    ids=lambda value: repr(value)[:20],
)
def test_output_is_parsed_as_json_or_else_as_text(output: bytes, value: object) -> None:
    assert msgspec.json.decode(as_json(output)) == value


async def test_nonzero_exit_fails_the_task_with_its_last_output(tmp_path: Path) -> None:
    async with working(tmp_path, python("import sys; print('half'); sys.exit('no such \\x1b[1mword')")) as driver:
        ended = await driver.work("test-1")
    assert ended.error == "it exited with status 1: no such word"
    assert (ended.value, ended.lost) == (None, False)


async def test_killed_program_is_reported_as_lost(tmp_path: Path) -> None:
    async with working(tmp_path, python("import os; os.kill(os.getpid(), 9)")) as driver:
        ended = await driver.work("test-1")
    assert (ended.error, ended.lost) == ("it was killed by SIGKILL", True)


async def test_a_run_ends_when_it_takes_too_long_or_is_stopped(tmp_path: Path) -> None:
    async with working(tmp_path, python("import time; time.sleep(600)", count=2)) as driver:
        assert (await driver.work("test-1", duration_s=0)).error == "the run timed out after 0 s"
        await driver.heard(AgentReady, agent="test-1")
        run = driver.begin("test-1")
        driver.stop(run)
        assert (await driver.ended(run)).error == "the run was stopped"


async def test_json_lines_agent_in_a_plain_pool_is_reported(tmp_path: Path) -> None:
    async with working(tmp_path, replace(speaker("next(heard())['op']"), mode=Mode.ONCE)) as driver:
        assert mentions((await driver.work("test-1", 5)).error, "JSON-lines", 'mode = "lines"')


async def test_last_stderr_line_is_reported_as_progress(tmp_path: Path) -> None:
    code = r"""
import sys, time
print("starting", end="\n 10 %\r\033[1m 20 %\r", file=sys.stderr, flush=True)
time.sleep(600)
"""
    async with working(tmp_path, python(code)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1")
        assert await driver.heard(RunProgress) == RunProgress(run=run, permille=0, note="20 %")


async def test_stderr_is_not_reported_as_the_progress_of_a_hosted_request(tmp_path: Path, monkeypatch) -> None:
    code = "import sys; print('password', file=sys.stderr, flush=True); sys.stdin.read()"
    reporting = []

    async def report(agent, order) -> None:
        reporting.append(order.run)

    monkeypatch.setattr(OnceAgent, "_report_progress", report)
    async with working(tmp_path, python(code)) as driver:
        request, own = [await driver.work("test-1", is_request=is_request) for is_request in (True, False)]
    assert (reporting, request.log) == ([own.run], "password\n")


@pytest.mark.long
async def test_a_program_may_remove_its_directory(tmp_path: Path) -> None:
    async with working(tmp_path, python("import os, shutil; shutil.rmtree(os.getcwd()); print(5)")) as driver:
        for _ in range(2):
            assert await driver.result("test-1") == 5
        assert not any(isinstance(report, AgentGone) for report in driver.reports)


async def test_too_much_output_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.agents.run.once.MAX_OUTPUT", 2_000_000)
    async with working(tmp_path, python("while True: print('y' * 1000)")) as driver:
        assert (await driver.work("test-1")).error.endswith("2000000 bytes: write files instead")


async def test_busy_agent_or_missing_program_rejects_a_task(tmp_path: Path) -> None:
    missing = Pool(type="missing", command=("no-such-program",))
    async with working(tmp_path, missing, python("import time; time.sleep(600)")) as driver:
        gone = await driver.heard(AgentGone)
        assert gone == AgentGone(agent="missing-1", reason="program 'no-such-program' not found")
        driver.order(ReportAgents())
        assert await driver.heard(AgentGone) == gone
        driver.begin("test-1")
        for agent, error in {
            "test-1": "agent test-1 is not ready for a new task",
            "missing-1": "agent missing-1 is not ready for a new task",
            "other-1": "agent other-1 not found",
        }.items():
            ended = await driver.ended(driver.begin(agent))
            assert (ended.error, ended.lost) == (error, True)


@pytest.mark.matrix
@pytest.mark.parametrize("mode", ["once", "lines"])
@pytest.mark.parametrize(
    ("text", "rights", "why"),
    [
        ("#!/bin/sh\n", 0o644, "is not executable by the node's user: run `chmod +x` on it"),
        ("#!/bin/sh\r\n", 0o755, "cannot run because it has Windows line endings: save it with Unix line endings"),
        (
            "#!/usr/bin/env python3\r\n",
            0o755,
            "cannot run because it has Windows line endings: save it with Unix line endings",
        ),
        (
            "#!/usr/bin/pyhton3 -u\n",
            0o755,
            "requires '/usr/bin/pyhton3', which was not found: install it, or fix the script's #! line",
        ),
        (
            "#!/usr/bin/env pyhton3\n",
            0o755,
            "requires 'pyhton3', which was not found: install it, or fix the script's #! line",
        ),
    ],
)
async def test_unrunnable_script_is_explained(tmp_path: Path, mode: str, text: str, rights: int, why: str) -> None:
    script = tmp_path / "count.sh"
    script.write_bytes(text.encode())
    script.chmod(rights)
    async with working(tmp_path, Pool(type="test", command=(str(script),), mode=Mode(mode))) as driver:
        assert (await driver.heard(AgentGone)).reason == f"'{script}' {why}"


@pytest.mark.parametrize(
    "line",
    [
        "#!/bin/sh\n\r\n",
        "#!/usr/bin/env A=1 sh\n",
        "#!/usr/bin/env -S python3 -u\r\n",
        "#!/usr/bin/perl -w\r\n",
        "\x7fELF\r\n",
        "",
    ],
)
def test_runnable_script_has_no_obstacle(tmp_path: Path, line: str) -> None:
    script = tmp_path / "agent"
    script.write_text(line, newline="")
    script.chmod(0o755)
    assert obstacle(str(script)) == ""


async def test_agent_waits_for_a_missing_script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise an agent without its script would be offered as idle, and fail every task."""
    monkeypatch.setattr("lending.agents.run.once.LOOK_S", 0.01)
    script = tmp_path / "five.py"
    pool = Pool(type="test", command=(sys.executable, "-u", str(script), str(tmp_path / "made-later.py")))
    async with working(tmp_path, pool) as driver:
        assert (await driver.heard(AgentGone)).reason.startswith(f"'{script}' not found")
        script.write_text("print(5)")
        assert await driver.result("test-1") == 5


def test_shell_command_line_is_not_a_program() -> None:
    assert '["sh", "-c", "…"]' in obstacle("wc -w | sort")


async def test_upgrade_of_a_running_node_does_not_affect_its_agents(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with working(tmp_path, python("print(5)")) as driver:
        await driver.heard(AgentReady)
        monkeypatch.setattr(supervisor, "__file__", str(tmp_path / "replaced.py"))
        assert (await driver.ended(driver.begin("test-1"))).value == b"5"


async def test_node_secrets_are_not_passed_to_the_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OPERATOR_TOKEN", "hush")
    monkeypatch.setenv("MODEL_KEY", "for the agent")
    code = "import json, os; print(json.dumps(dict(os.environ)))"
    async with working(tmp_path, python(code).with_environment(["MODEL_KEY", "DSN", "DSN=host=db"])) as driver:
        ended = await driver.work("test-1", epoch=3)
    assert ended.value is not None
    environment = msgspec.json.decode(ended.value)
    assert "OPERATOR_TOKEN" not in environment
    assert (environment["MODEL_KEY"], environment["DSN"]) == ("for the agent", "host=db")
    told = {name: value for name, value in environment.items() if name.startswith("ZENMESH_")}
    assert told.pop("ZENMESH_SOCKET").endswith("/task.sock")
    assert told.pop("ZENMESH_AFTER").endswith("/after.json")
    assert told == {
        "ZENMESH_STATE": str(tmp_path / "agents" / "test-1" / "state"),
        "ZENMESH_AGENT": "test-1",
        "ZENMESH_TYPE": "test",
        "ZENMESH_EPOCH": "3",
        "ZENMESH_TASK": "t1",
        "ZENMESH_KEY": "k1",
    }


@pytest.mark.long
async def test_a_program_inherits_nothing_but_its_three_streams(tmp_path: Path) -> None:
    code = "import json, os; print(json.dumps([n for n in range(3, 1024) if os.path.exists(f'/proc/self/fd/{n}')]))"
    async with working(tmp_path, python(code, count=3)) as driver:
        assert await driver.result("test-3") == []


@pytest.mark.long
async def test_agent_cannot_fill_the_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wait = "import sys, time\nfor line in sys.stdin: time.sleep(600)"
    async with working(tmp_path, python(wait), speaker("for line in heard(): pass", type="other")) as driver:
        runs = []
        for agent in ("test-1", "other-1"):
            driver.order(ReportAgents())
            await driver.heard(AgentReady, agent=agent)
            runs.append(driver.begin(agent))
        usage = shutil.disk_usage(tmp_path)
        monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=SPARE_DISK - 1))
        for _ in runs:
            ended = await driver.heard(RunEnded)
            assert (ended.error, ended.lost) == (FULL, True)
        driver.order(ReportAgents())  # its earlier reports were dropped
        assert (await driver.heard(AgentGone, agent="test-1")).reason == FULL, "it would take task after task"
        assert (await driver.ended(driver.begin("test-1"))).lost
        monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=ROOM))
        assert await driver.heard(AgentReady, agent="test-1")
