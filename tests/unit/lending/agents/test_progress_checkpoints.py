"""A `lines` agent's checkpoint is consistent however often it saves, and another machine can resume from it."""

from __future__ import annotations

import sys
from pathlib import Path

import msgspec
import pytest

from lending.agents.run import saved_progress
from lending.agents.run.saved_progress import interval_s
from lending.protocol.effects.agent_io import Mode, Pool, Project, RunSaved
from tests.support.agents import working
from zenmesh import files

AGENT = """
import itertools
from zenmesh.agent import agent
@agent(version="1")
def work(task):
    if task.resumed or task.input == "look":
        return [task.resumed, task.saved, sum(path.stat().st_size for path in task.out.iterdir())]
    with open(task.out / "steps", "wb", buffering=0) as steps:
        for step in itertools.count(task.input):
            steps.write(b".")
            task.save(step)
work.run()
"""
EDITOR = """
import itertools
from zenmesh.agent import agent
@agent(version="1")
def work(task):
    if task.resumed:
        return [task.saved, (task.dir / "steps").stat().st_size, (task.dir / "built").exists()]
    with open(task.dir / "steps", "ab", buffering=0) as steps:
        for step in itertools.count(1):
            steps.write(b".")
            task.save(step)
work.run()
"""
POOL = Pool(type="test", command=(sys.executable, "-c", AGENT), mode=Mode.LINES)


@pytest.mark.parametrize(
    ("age_s", "took_s", "size", "expected_s"),
    [(0, 0, 0, 1), (150, 0.01, 100, 5), (7200, 0.01, 100, 15), (0, 3, 100, 30), (0, 0, 100 << 20, 400)],
)
def test_checkpoints_back_off_with_age_and_cost(age_s: float, took_s: float, size: int, expected_s: float) -> None:
    assert interval_s(age_s, took_s, size) == expected_s


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux pauses an agent")
async def test_busy_agent_resumes_from_the_latest_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(saved_progress, "interval_s", lambda *_: 0.01)
    async with working(tmp_path, POOL) as driver:

        async def seen(first_step: int, **fields: object) -> list[int]:
            ended = await driver.work("test-1", first_step, key="k", **fields)
            return list(msgspec.json.decode(ended.value))

        async def interrupted(first_step: int) -> list[bytes]:
            run = await driver.start("test-1", first_step, key="k", saves_meanwhile=True)
            roots = [(await driver.heard(RunSaved)).state for _ in range(5)]
            driver.stop(run)
            await driver.ended(run)
            return roots

        roots = await interrupted(1)
        steps = []
        for root in roots[1:]:  # the first run also has a newer copy on this disk, and must not take it
            resumed, saved, written = await seen(1, progress=root)
            assert (resumed, written - saved in (0, 1)) == (True, True)
            steps.append(saved)
        assert steps == sorted(steps)

        await interrupted(10**9)
        assert (await seen(10**9, progress=roots[1], was_here=True))[1] >= 10**9


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux pauses an agent")
async def test_repository_task_resumes_with_checkpointed_changes_and_a_new_setup(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(saved_progress, "interval_s", lambda *_: 0.01)
    (source := tmp_path / "source").mkdir()
    (source / ".gitignore").write_text("built\n")
    (source / "steps").touch()
    pool = Pool(type="test", command=(sys.executable, "-c", EDITOR), mode=Mode.LINES, runs_code=True)
    async with working(tmp_path, pool) as driver:
        sent = files.snapshot(source, driver.chunks, print)
        task = {"files": sent, "repo": True, "want_files": True, "project": Project(setup="touch built")}
        run = await driver.start("test-1", saves_meanwhile=True, **task)
        last = await driver.heard(RunSaved)
        driver.stop(run)
        await driver.ended(run)
        ended = await driver.work("test-1", progress=last.state, state=last.state, changes=last.files, **task)
        saved, written, is_built = msgspec.json.decode(ended.value)
        assert (written - saved in (0, 1), is_built) == (True, True)
        assert [entry.path for entry in files.entries_of(ended.files, driver.chunks)] == [b"steps"]


@pytest.mark.long
async def test_unusable_checkpoint_restarts_the_task(tmp_path: Path) -> None:
    (forged := tmp_path / "forged").mkdir()
    (forged / "out").mkdir()
    (forged / "state").symlink_to(tmp_path)
    async with working(tmp_path, POOL) as driver:
        ended = await driver.work("test-1", "look", progress=files.snapshot(forged, driver.chunks, print))
    assert ended.value == b"[false, null, 0]"
