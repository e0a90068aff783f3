"""An agent in JSON lines takes one task after another, and each of its mistakes gives a clear report."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
import trio

from lending.agents.run.lines import load_timeout
from lending.protocol.effects.agent_io import (
    AgentGone,
    AgentReady,
    AnswerEffect,
    EffectAsked,
    EffectDone,
    Mode,
    Pool,
    ReportAgents,
    RunProgress,
)
from lending.protocol.effects.step_reports import RunningStep, RunSteps
from tests.support.agents import python, speaker, working
from tests.support.outcomes import mentions
from zenmesh.files import entries_of

ECHO = """
for line in heard():
    if line["op"] == "task": say("result", task=line["id"], value=[os.getpid(), line["input"]])
"""


async def test_one_process_runs_consecutive_tasks(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(ECHO)) as driver:
        first = await driver.work("test-1", "a")
        second = await driver.work("test-1", "b")
    assert first.value is not None
    assert second.value is not None
    (process, a), (same, b) = msgspec.json.decode(first.value), msgspec.json.decode(second.value)
    assert (process, a, b) == (same, "a", "b")


async def test_free_agents_are_reported_again_when_the_node_asks(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(ECHO)) as driver:
        ready = await driver.heard(AgentReady)
        assert ready == AgentReady(agent="test-1", type="test", version="1")
        driver.order(ReportAgents())
        assert await driver.heard(AgentReady) == ready


async def test_progress_and_effects_are_reported(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        task = line["id"]
        print("not a message")
        print(12)
        say("unknown operation", task=task)
        say("progress", task=task, value="much")
        say("progress", task=task, value=0.4, note="reading", more=1)
        say("steps", task=task, value=[{"name": "", "age_ms": 1}])
        say("steps", task=task, value=[{"name": "fetch", "age_ms": 2000, "more": 1}])
        say("effect", key="mail-17")
    if line["op"] == "effect":
        say("done", key=line["key"])
        say("result", task=task, value=line)
"""
    async with working(tmp_path, speaker(code)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1")
        assert await driver.heard(RunProgress) == RunProgress(run=run, permille=400, note="reading")
        assert await driver.heard(EffectAsked) == EffectAsked(run=run, key="mail-17")
        assert await driver.heard(RunSteps) == RunSteps(run=run, steps=(RunningStep("fetch", 2000),))
        driver.order(AnswerEffect(run=run, key="mail-17", granted=False, before="unknown"))
        assert await driver.heard(EffectDone) == EffectDone(run=run, key="mail-17")
        ended = await driver.ended(run)
    assert ended.value is not None
    assert msgspec.json.decode(ended.value) == {
        "op": "effect",
        "task": "t1",
        "key": "mail-17",
        "granted": False,
        "before": "unknown",
    }
    assert ended.log == "not a message\n12\n"


@pytest.mark.long
async def test_percentage_progress_does_not_end_the_task(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task": say("progress", task=line["id"], value=line["input"])
"""
    async with working(tmp_path, speaker(code, count=3)) as driver:
        for number, (value, permille) in enumerate({50: 500, 300: 1000, 1: 1000}.items(), 1):
            driver.order(ReportAgents())
            await driver.heard(AgentReady, agent=f"test-{number}")
            run = driver.begin(f"test-{number}", value)
            assert (await driver.heard(RunProgress, run=run)).permille == permille


async def test_the_latest_progress_is_shown(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        for done in range(1, 4): say("progress", task=line["id"], value=done / 4)
"""
    async with working(tmp_path, speaker(code)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1")
        assert await driver.heard(RunProgress, permille=250)
        assert await driver.heard(RunProgress) == RunProgress(run=run, permille=750)


@pytest.mark.long
async def test_exited_agent_loses_its_run_and_is_restarted(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task" and line["input"] == "die":
        print("goodbye", file=sys.stderr)
        os._exit(3)
    if line["op"] == "task": say("result", task=line["id"], value=1)
"""
    async with working(tmp_path, speaker(code)) as driver:
        ended = await driver.work("test-1", "die")
        assert (ended.error, ended.lost, ended.log) == (
            "it exited with status 3: goodbye",
            True,
            "goodbye\n[zenmesh] it exited with status 3: goodbye\n",
        )
        assert (await driver.heard(AgentGone)).reason == "it exited with status 3: goodbye"
        assert (await driver.work("test-1", "live")).value == b"1"


@pytest.mark.long
async def test_agent_crashes_by_tasks_do_not_pause_the_pool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.agents.context.Backoff.FIRST_S", 3600.0)
    code = """
for line in heard():
    if line["op"] == "task": say("result", task=line["id"], value=len(line["input"]))
"""
    async with working(tmp_path, speaker(code)) as driver:
        for _ in range(3):
            assert (await driver.work("test-1", None)).lost
        assert await driver.result("test-1", "good") == 4


async def test_agent_that_is_killed_while_it_writes_its_result_has_crashed(tmp_path: Path) -> None:
    code = """
import os
for line in heard():
    if line["op"] == "task":
        print('{"op": "result", "task": "%s", "value": "xx' % line["id"], end="", flush=True)
        os.kill(os.getpid(), 9)
"""
    async with working(tmp_path, speaker(code)) as driver:
        assert (await driver.work("test-1", None)).lost


async def test_agent_reports_a_failure_and_keeps_running(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task" and line["input"]: say("error", task=line["id"], message="no such language")
    elif line["op"] == "task": say("error", task=line["id"])
"""
    async with working(tmp_path, speaker(code)) as driver:
        ended = await driver.work("test-1", 1)
        assert (ended.error, ended.lost) == ("no such language", False)
        assert mentions((await driver.work("test-1", 0)).error, "failure", "without a message")


@pytest.mark.long
async def test_agent_that_handles_cancellation_keeps_running(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "cancel": say("error", task=line["task"], message="given up")
    if line["op"] == "task" and line["input"] == "pid": say("result", task=line["id"], value=os.getpid())
"""
    async with working(tmp_path, speaker(code)) as driver:
        before = await driver.work("test-1", "pid")
        await driver.heard(AgentReady)
        run = driver.begin("test-1", "wait")
        driver.stop(run)
        assert (await driver.ended(run)).error == "the run was stopped"
        assert (await driver.work("test-1", "wait", duration_s=0)).error == "the run timed out after 0 s"
        assert (await driver.work("test-1", "pid")).value == before.value


async def test_non_json_result_fails_immediately(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        print('{"op": "result", "task": "%s", "value": %s}' % (line["id"], line["input"]), flush=True)
"""
    async with working(tmp_path, speaker(code)) as driver:
        for value in ("NaN", "half"):
            assert mentions((await driver.work("test-1", value)).error, "result message", "not valid JSON")
        assert mentions((await driver.work("test-1", "1e999")).error, "result", "out of range")
        assert await driver.result("test-1", "1.5") == 1.5


@pytest.mark.long
async def test_messages_are_parsed_among_library_output(tmp_path: Path) -> None:
    """Text without a newline may precede a message, and the message may lack its own newline."""
    code = """
for line in heard():
    print("heard", line, json.dumps(line))
    if line["op"] == "task": task = line["id"]; print("50 %\\r\\x1b[0m", end=""); say("effect", key="mail")
    if line["op"] == "effect":
        print("sent", end=" ")
        sys.stdout.write(json.dumps({"op": "result", "task": task, "value": line["granted"]})); sys.stdout.flush()
"""
    async with working(tmp_path, speaker(code)) as driver:
        for _ in range(2):
            await driver.heard(AgentReady)
            run = driver.begin("test-1")
            assert await driver.heard(EffectAsked) == EffectAsked(run=run, key="mail")
            driver.order(AnswerEffect(run=run, key="mail", granted=True))
            ended = await driver.ended(run)
            assert ended.value == b"true"
            assert ended.log.count("heard {") >= 2
            assert "50 %\\r\\x1b[0m\nheard {'op': 'effect'" in ended.log
            assert not any(isinstance(report, EffectAsked) for report in driver.reports)


async def test_an_agent_in_python_need_not_flush(tmp_path: Path) -> None:
    """If the agent's output were buffered, it would wait for "start" while the node waits for "ready"."""
    code = """
import json, sys
print('{"op": "ready"}')
for line in map(json.loads, sys.stdin):
    if line["op"] == "task":
        print("one\\n\\ntwo")
        print(json.dumps({"op": "result", "task": line["id"], "value": 1}))
"""
    async with working(tmp_path, Pool(type="test", command=(sys.executable, "-c", code), mode=Mode.LINES)) as driver:
        ended = await driver.work("test-1")
        assert (ended.value, ended.log) == (b"1", "one\n\ntwo\n")


@pytest.mark.long
async def test_result_for_an_unknown_task_is_an_error(tmp_path: Path) -> None:
    """A result without a task id must fail the task. If it were ignored, the task would wait for two hours."""
    code = """
last = ""
for line in heard():
    if line["op"] == "task":
        value = line["input"]
        if value == "dictionary": print({"op": "result", "task": line["id"], "value": 1}, flush=True)
        elif value == "late": say("error", task=last, message="cancelled"); say("result", task=line["id"], value=2)
        else: say(value)
        last = line["id"]
"""
    async with working(tmp_path, speaker(code)) as driver:
        for op in ("result", "error"):
            assert mentions((await driver.work("test-1", op)).error, f"{op} message", "task ID", '"task": "t')
        assert "single-quoted strings" in (await driver.work("test-1", "dictionary")).error
        assert await driver.result("test-1", "late") == 2


@pytest.mark.long
async def test_agent_that_never_reports_ready_is_flagged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A plain program in this mode either waits for its input or exits without any."""
    async with working(tmp_path, python("", mode=Mode.LINES)) as driver:
        assert 'set mode = "once"' in (await driver.heard(AgentGone)).reason
    monkeypatch.setattr("lending.agents.run.lines.LOAD_S", 0.1)
    async with working(tmp_path, python("print('hello', flush=True); input()", mode=Mode.LINES)) as driver:
        assert '"ready"} after 0 s' in (await driver.heard(AgentGone)).reason


def test_released_function_has_as_long_to_start_as_in_its_deployment_test() -> None:
    def timeout(release: str, of_project: object = None) -> float:
        return load_timeout(Mock(pool=python("", release=release), setup=Mock(of_project=of_project)))

    assert (timeout(""), timeout("releases/1"), timeout("releases/1", of_project=object())) == (30, 300, 30)


@pytest.mark.long
async def test_input_cannot_inject_protocol_messages(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(ECHO)) as driver:
        await driver.heard(AgentReady)
        for text in (b'1}\n{"op": "drain"}', b'1, "dir": "/etc"', b"", b"\xff"):
            run = driver.begin("test-1", input=text)
            assert (await driver.ended(run)).error == "the task's input is not valid JSON"
        ended = await driver.ended(driver.begin("test-1", input=b'{"a":\r\n [1,\n2]}\n'))
        assert ended.value is not None
        assert msgspec.json.decode(ended.value)[1] == {"a": [1, 2]}


async def test_overlong_key_does_not_collide_with_another(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task": task = line["id"]; say("effect", key="k" * 257)
    if line["op"] == "effect": say("result", task=task, value=[line["granted"], line["before"]])
"""
    async with working(tmp_path, speaker(code)) as driver:
        assert await driver.result("test-1") == [False, "unknown"]


@pytest.mark.long
async def test_disk_error_affects_only_the_agent(tmp_path: Path) -> None:
    (tmp_path / "agents").mkdir()
    (tmp_path / "agents" / "test-1").touch()
    async with working(tmp_path, speaker(ECHO, count=2)) as driver:
        assert (await driver.heard(AgentGone)).reason.startswith("cannot use the agent's directory: ")
        (tmp_path / "agents" / "test-1").unlink()
        assert (await driver.result("test-1", 5))[1] == 5


@pytest.mark.matrix
@pytest.mark.parametrize("place", ["test-standby", "test-standby/1"])
async def test_disk_error_for_standby_processes_affects_nothing_else(tmp_path: Path, place: str) -> None:
    """The agent still does its tasks if the directory of a standby process cannot be created."""
    (tmp_path / "agents" / place).parent.mkdir(parents=True)
    (tmp_path / "agents" / place).touch()
    async with working(tmp_path, speaker(ECHO, standby=1)) as driver:
        assert (await driver.result("test-1", 5))[1] == 5


@pytest.mark.long
async def test_a_large_input_arrives_whole(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task": say("result", task=line["id"], value=len(line["input"]))
"""
    async with working(tmp_path, speaker(code)) as driver:
        assert (await driver.work("test-1", "x" * 1_000_000)).value == b"1000000"


async def test_overlong_line_terminates_the_agent(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        while True: sys.stdout.write("y" * 10_000)
"""
    async with working(tmp_path, speaker(code)) as driver:
        ended = await driver.work("test-1")
    assert mentions(ended.error, "line", "16781312 bytes")


async def test_an_agent_that_cannot_start_says_why(tmp_path: Path) -> None:
    broken = Pool(type="test", command=(sys.executable, "long/" * 40 + "no-such-file.py"), mode=Mode.LINES)
    async with working(tmp_path, broken) as driver:
        reason = (await driver.heard(AgentGone)).reason
    assert reason.startswith("it exited with status 2: ")
    assert reason.endswith("no-such-file.py': [Errno 2] No such file or directory")


@pytest.mark.long
async def test_endless_output_does_not_starve_other_agents(tmp_path: Path) -> None:
    noise = """
for line in heard():
    if line["op"] == "task":
        while True: print("noise")
"""
    async with working(tmp_path, speaker(noise, type="noisy"), speaker(ECHO)) as driver:
        await driver.heard(AgentReady, agent="noisy-1")
        driver.begin("noisy-1")
        driver.order(ReportAgents())
        for number in range(50):
            assert (await driver.result("test-1", number))[1] == number
    log = tmp_path / "agents" / "noisy-1.log"
    assert log.stat().st_size <= 1024 * 1024


@pytest.mark.long
async def test_memory_limit_includes_child_processes(tmp_path: Path) -> None:
    code = """
for line in heard():
    if line["op"] == "task":
        held = []
        while os.fork(): held.append(os.urandom(10_000_000))
        held.append(os.urandom(10_000_000))
        time.sleep(600)
"""
    async with working(tmp_path, speaker(code, memory_mib=100)) as driver:
        ended = await driver.work("test-1")
    assert mentions(ended.error, "memory limit", "100 MiB")
    assert ended.lost


async def test_order_from_an_earlier_owner_is_refused(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(ECHO)) as driver:
        await driver.result("test-1", epoch=2)
        ended = await driver.work("test-1", epoch=1)
    assert mentions(ended.error, "test-1", "migrated", "stale")


@pytest.mark.long
async def test_standby_process_replaces_an_exited_agent(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """The standby continues in the agent's directory with its files, and a new standby starts immediately."""
    code = """
for line in heard():
    if line["op"] == "start": agent = line["agent"]
    if line["op"] == "task" and line["input"] == "die":
        os.makedirs("left", exist_ok=True); open("left/note", "w").write("mine"); os._exit(1)
    if line["op"] == "task":
        note = open("left/note").read() if os.path.exists("left") else ""
        say("result", task=line["id"], value=[os.getpid(), os.getcwd(), agent, note])
"""
    async with working(tmp_path, speaker(code, standby=1)) as driver:
        before, work, *_ = await driver.result("test-1")
        assert work == str(tmp_path / "agents" / "test-1" / "work")
        for _ in range(3):
            with trio.fail_after(30):
                while len(waiting := processes_in(tmp_path / "agents" / "test-standby")) != 1:  # noqa: ASYNC110
                    await trio.sleep(0.005)
            assert (await driver.work("test-1", "die")).lost
            assert await driver.result("test-1") == [*waiting, work, "test-1", "mine"]
            assert before not in waiting
    assert "test-standby" not in caplog.text, "none of them failed to start"


def processes_in(directory: Path) -> list[int]:
    """The processes that run below `directory`, once they have loaded."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if Path(os.readlink(process / "cwd")).is_relative_to(directory):
                found.append(int(process.name))
    return found


@pytest.mark.long
async def test_borrower_code_leaves_nothing_behind_for_the_next_borrower(tmp_path: Path) -> None:
    """Each task gets a new process and directory. An old process could read the next task, or answer for it."""
    code = """
for line in heard():
    if line["op"] == "task":
        found = os.listdir(".")
        open("left", "w").write("import this")
        open(os.path.join(line["out"], "made"), "w").write("mine")
        say("result", task=line["id"], value=[os.getpid(), found])
"""
    async with working(tmp_path, speaker(code, runs_code=True, lend_to=("beta",))) as driver:
        seen = []
        for _ in range(4):
            ended = await driver.work("test-1", want_files=True)
            assert ended.value is not None
            assert ended.files is not None
            assert [entry.path for entry in entries_of(ended.files, driver.chunks)] == [b"made"]
            seen.append(msgspec.json.decode(ended.value))
        assert len({pid for pid, _ in seen}) == 4
        assert all(found == [] for _, found in seen)
        assert not any(isinstance(report, AgentGone) for report in driver.reports), "it did nothing wrong"


@pytest.mark.long
async def test_an_agent_that_removes_its_directory_gets_a_new_one(tmp_path: Path) -> None:
    code = """
import shutil
for line in heard():
    if line["op"] == "task" and line["input"] == "clean up": shutil.rmtree(os.getcwd()); os._exit(0)
    if line["op"] == "task": say("result", task=line["id"], value=os.listdir("."))
"""
    async with working(tmp_path, speaker(code)) as driver:
        assert (await driver.work("test-1", "clean up")).lost
        assert await driver.result("test-1") == []


@pytest.mark.parametrize(("schema", "published"), [({"input": {}}, True), ({"input": {"$ref": "a.json"}}, False)])
async def test_schema_caller_and_error_type_are_passed_on(tmp_path: Path, schema: dict, published: bool) -> None:
    code = f"""
import json, sys
print(json.dumps(dict(op="ready", schema={schema})), flush=True)
for line in map(json.loads, sys.stdin):
    if line["op"] == "task":
        print(json.dumps(dict(op="error", task=line["id"], message=line["caller"], **line["input"])), flush=True)
"""
    pool = Pool(type="test", command=(sys.executable, "-S", "-c", code), mode=Mode.LINES)
    async with working(tmp_path, pool) as driver:
        assert bool((await driver.heard(AgentReady)).schema) == published
        driver.order(ReportAgents())
        ended = await driver.work("test-1", {"type": "api.Refused", "code": "invalid_input"}, caller="shop")
        assert (ended.error, ended.error_type, ended.invalid_input) == ("shop", "api.Refused", True)
        ended = await driver.work("test-1", {"type": ["Refused"], "code": {}})
        assert (ended.error_type, ended.invalid_input) == ("", False)
