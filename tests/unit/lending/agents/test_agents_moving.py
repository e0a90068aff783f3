"""Agents in JSON lines can move: they are frozen and copied, then dropped, resumed or moved again."""

from __future__ import annotations

import json
import shlex
import sys
from pathlib import Path
from typing import Any

import pytest
import trio.testing

from lending.protocol.effects.agent_io import (
    AgentReady,
    AnswerEffect,
    DropRun,
    EffectAsked,
    EffectDone,
    FreezeRun,
    Mode,
    ReportAgents,
    RunCopied,
    RunEnded,
    RunOutput,
    RunProgress,
    ThawRun,
)
from tests.support.agents import SPEAKER, AgentDriver, bubblewrap, python, speaker, working
from tests.support.outcomes import mentions
from zenmesh import files

# Works until it is drained, and records how often it started.
WORKER = """
for line in heard():
    if line["op"] == "start": resume = line["resume"]
    if line["op"] == "task":
        task, begun = line["id"], int(open("begun").read()) + 1 if resume else 1
        open("begun", "w").write(str(begun))
        if line["input"] == begun: say("result", task=task, value=begun)
        else: say("progress", task=task, value=0.5)
    if line["op"] == "drain": break
"""
LAST_STEP = """
for line in heard():
    if line["op"] == "task": task = line["id"]
    if line["op"] == "drain": say("result", task=task, value="done"); break
"""


@pytest.mark.long
async def test_frozen_run_resumes_locally_or_on_another_node(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(WORKER, count=2)) as driver:
        await driver.heard(AgentReady, agent="test-1")
        run = driver.begin("test-1", 3)
        await driver.heard(RunProgress, run=run)
        driver.order(FreezeRun(run=run))
        assert (await driver.heard(RunCopied)).final
        driver.order(ThawRun(run=run))
        await driver.heard(RunProgress, run=run)
        driver.order(FreezeRun(run=run))
        copied = await driver.heard(RunCopied, final=True)
        driver.order(DropRun(run=run))
        driver.order(ReportAgents())
        await driver.heard(AgentReady, agent="test-2")
        assert (await driver.ended(driver.begin("test-2", 3, checkpoint=copied.root))).value == b"3"


async def test_agent_migrated_again_immediately_keeps_its_files(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(WORKER, count=2)) as driver:
        await driver.heard(AgentReady, agent="test-1")
        run = driver.begin("test-1", 0)
        await driver.heard(RunProgress, run=run)
        driver.order(FreezeRun(run=run))
        came = (await driver.heard(RunCopied)).root
        driver.order(ReportAgents())  # it may have been ready long before
        await driver.heard(AgentReady, agent="test-2")
        run = driver.begin("test-2", 0, checkpoint=came)
        driver.order(FreezeRun(run=run))
        assert (await driver.heard(RunCopied, run=run)).root == came


@pytest.mark.long
async def test_migrated_files_are_removed_with_their_agent(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Files that came with a move are deleted when the agent dies. A half-written one would crash each restart."""
    code = """
for line in heard():
    if line["op"] == "task" and os.path.exists("state"): json.load(open("state"))
    if line["op"] == "task" and line["input"] == "works":
        open("state", "w").write("{")
        say("progress", task=line["id"], value=0.5)
        time.sleep(600)
    if line["op"] == "task": say("result", task=line["id"], value="begun anew")
"""
    monkeypatch.setattr("lending.agents.run.lines.MOVE_DRAIN_S", 0.1)
    async with working(tmp_path, speaker(code, count=2)) as driver:
        await driver.heard(AgentReady, agent="test-1")
        run = driver.begin("test-1", "works")
        await driver.heard(RunProgress, run=run)
        driver.order(FreezeRun(run=run))
        copied = await driver.heard(RunCopied)
        assert mentions((tmp_path / "agents" / "test-1.log").read_text(), "within 0 s", "drain")
        driver.order(ReportAgents())
        await driver.heard(AgentReady, agent="test-2")
        ended = await driver.ended(driver.begin("test-2", checkpoint=copied.root))
        assert (ended.lost, "JSONDecodeError" in ended.error) == (True, True)
        assert await driver.result("test-2") == "begun anew"


@pytest.mark.long
async def test_an_agent_may_end_its_task_while_it_is_drained(tmp_path: Path) -> None:
    """If the task ends during the drain, nothing is copied, and the agent is free for the next task."""
    async with working(tmp_path, speaker(LAST_STEP)) as driver:
        await driver.heard(AgentReady)
        run = driver.begin("test-1")
        driver.order(FreezeRun(run=run))
        assert (await driver.heard(RunEnded)).value == b'"done"'
        assert (await driver.heard(RunCopied)).error == "the run has ended"
        assert await driver.heard(AgentReady)


# Runs the first script of its input. If there is a second, it waits to be moved, and runs that afterwards.
SCRIPTS = """
for line in heard():
    if line["op"] == "start": resume = line["resume"]
    if line["op"] == "task":
        os.environ.update(TASK=line["dir"], STATE=line["state"])
        said = os.popen(line["input"][resume]).read().split()
        if resume or len(line["input"]) == 1: say("result", task=line["id"], value=said)
        else: say("progress", task=line["id"], value=0.5)
        resume = False
"""


async def moved(driver: AgentDriver, before: str, after: str, **fields: Any) -> str:
    """Move a run of `SCRIPTS` from the first agent to the second. Return its new name."""
    run = await driver.start("test-1", [before, after], **fields)
    await driver.heard(RunProgress, run=run)
    checkpoint = await driver.freeze(run)
    driver.order(DropRun(run=run))
    return await driver.start("test-2", [before, after], **{**fields, "files": None, "checkpoint": checkpoint})


async def said_by(driver: AgentDriver, agent: str, script: str) -> Any:
    return json.loads((await driver.ended(await driver.start(agent, [script]))).value)


@pytest.mark.long
@pytest.mark.parametrize("standby", [0, 1])
@pytest.mark.parametrize(("state", "seen"), [(False, "source"), (True, "host")])
async def test_neither_agent_loses_files_by_a_move(tmp_path: Path, state: bool, seen: str, standby: int) -> None:
    """Both agents keep their own files. With `state`, only the state directory moves, not the working one."""
    code = SPEAKER.replace("version=1", f"state={state}") + SCRIPTS
    async with working(tmp_path, python(code, mode=Mode.LINES, count=2, standby=standby)) as driver:
        await said_by(driver, "test-2", "touch host")
        ended = await driver.ended(await moved(driver, "touch source $STATE/step", "ls; ls $STATE"))
        assert json.loads(ended.value) == [seen, "step"]
        assert await said_by(driver, "test-2", "ls; ls $STATE") == ["host"]
        assert await said_by(driver, "test-1", "ls; ls $STATE") == ["source"]


@pytest.mark.long
async def test_stateful_agent_does_not_accept_another_agents_working_directory(tmp_path: Path) -> None:
    (tmp_path / "brought" / "work" / "planted").mkdir(parents=True)
    code = SPEAKER.replace("version=1", "state=True") + SCRIPTS
    async with working(tmp_path, python(code, mode=Mode.LINES)) as driver:
        assert (
            await driver.result(
                "test-1", ["", "ls"], checkpoint=files.snapshot(tmp_path / "brought", driver.chunks, print)
            )
            == []
        )


@pytest.mark.long
async def test_host_files_are_restored_after_a_node_stops_during_a_migrated_run(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(SCRIPTS, count=2)) as driver:
        await said_by(driver, "test-2", "touch host")
        await driver.heard(RunOutput, run=await moved(driver, "touch source", "echo here >&2; read drain"))
    async with working(tmp_path, speaker(SCRIPTS, count=2)) as driver:
        assert await said_by(driver, "test-2", "ls") == ["host"]


@pytest.mark.long
async def test_a_venv_and_the_changes_of_a_repository_survive_a_move(tmp_path: Path) -> None:
    (repo := tmp_path / "repo").mkdir()
    for name in ("early", "late", "same"):
        (repo / name).write_text(name)
    before = f"""{shlex.quote(sys.executable)} -m venv --without-pip v; rm $TASK/early
        printf '#!%s\\nprint("works")' $PWD/v/bin/python > v/bin/tool; chmod +x v/bin/tool"""
    pool = speaker(SCRIPTS, count=2, closed=True, standby=1)
    async with working(tmp_path, pool, sandbox=bubblewrap(tmp_path)) as driver:
        fields = {"files": files.snapshot(repo, driver.chunks, print), "repo": True, "want_files": True}
        ended = await driver.ended(await moved(driver, before, "v/bin/tool; date > $TASK/late", **fields))
        assert ended.value == b'["works"]', ended
        assert [entry.path for entry in files.entries_of(ended.files, driver.chunks)] == [b"late"]
        assert files.deleted(ended.files, driver.chunks) == ["early"]


# Asks for one effect after another, and exits as soon as it reads drain.
POSTER = """
for number, line in enumerate(heard()):
    if line["op"] == "drain": break
    if line["op"] == "effect": say("done", key=line["key"])
    if line["op"] != "start": say("effect", key=str(number))
"""


async def test_move_leaves_no_granted_effect_unexecuted(tmp_path: Path) -> None:
    async with working(tmp_path, speaker(POSTER)) as driver:
        run = await driver.start("test-1")
        await driver.heard(EffectAsked)
        driver.order(FreezeRun(run=run))
        await trio.testing.wait_all_tasks_blocked()
        driver.order(AnswerEffect(run=run, key="1", granted=True))
        assert (await driver.heard(RunCopied)).root
    effects = [report for report in driver.history if isinstance(report, EffectAsked | EffectDone)]
    assert effects == [EffectAsked(run=run, key="1"), EffectDone(run=run, key="1")]


async def test_agent_is_not_migrated_while_an_effect_is_pending(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("lending.agents.run.lines.ANSWER_S", 0.01)
    async with working(tmp_path, speaker(POSTER)) as driver:
        run = await driver.start("test-1")
        await driver.heard(EffectAsked)
        driver.order(FreezeRun(run=run))
        assert "waiting for the borrower" in (await driver.heard(RunCopied, final=True)).error
        driver.order(ThawRun(run=run))
        driver.order(AnswerEffect(run=run, key="1", granted=True))
        assert await driver.heard(EffectAsked, key="2")
