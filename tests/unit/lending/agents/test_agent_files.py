"""Directories sent with tasks: agents receive them and return their changes."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from lending.protocol.effects.agent_io import AgentReady, RunEnded
from tests.support.agents import AgentDriver, python, speaker, working
from zenmesh.files import snapshot, unpack

COPY = """
import shutil
for line in heard():
    if line["op"] == "task":
        shutil.copytree(line["dir"], line["out"] + "/copy", symlinks=True)
        os.mkfifo(line["out"] + "/pipe")
        os.symlink("/", line["out"] + "/leads-out")
        say("result", task=line["id"], value=sorted(os.listdir(line["dir"])))
"""

CHANGE = """
import os
print(sorted(os.listdir()))
open("notes", "a").write("more")
open("new", "w").write("new")
os.mkdir("locked"); open("locked/x", "w").close(); os.chmod("locked", 0o500)
"""


@pytest.fixture
def corpus(tmp_path: Path) -> Path:
    corpus = tmp_path / "corpus"
    (corpus / "sub" / "empty").mkdir(parents=True)
    (corpus / "notes").write_text("some")
    (corpus / "sub" / "kept").write_text("as it was")
    return corpus


def texts(directory: Path) -> dict[str, str]:
    """Return the files below `directory` with their text, and its empty directories."""
    found = {}
    for path in sorted(directory.rglob("*")):
        if path.is_file():
            found[path.relative_to(directory).as_posix()] = path.read_text()
        elif not any(path.iterdir()):
            found[path.relative_to(directory).as_posix() + "/"] = ""
    return found


def made(driver: AgentDriver, ended: RunEnded, copy: Path) -> dict[str, str]:
    """Return the files that a run sent back."""
    assert ended.files is not None, ended
    unpack(ended.files, driver.chunks, copy)
    return texts(copy)


async def test_a_program_runs_in_the_directory_and_its_changes_come_back(tmp_path: Path, corpus: Path) -> None:
    async with working(tmp_path, python(CHANGE)) as driver:
        ended = await driver.work("test-1", files=snapshot(corpus, driver.chunks, print), want_files=True)
        assert ended.value == b"\"['notes', 'sub']\""
        assert made(driver, ended, tmp_path / "back") == {"notes": "somemore", "new": "new", "locked/x": ""}
        assert await driver.result("test-1") == [], "the next task finds nothing"


@pytest.mark.long
async def test_lines_agent_gets_separate_input_and_output_directories(tmp_path: Path, corpus: Path) -> None:
    async with working(tmp_path, speaker(COPY)) as driver:
        root = snapshot(corpus, driver.chunks, print)
        ended = await driver.work("test-1", files=root, want_files=True)
        assert ended.value == b'["notes", "sub"]'
        expected = {f"copy/{name}": text for name, text in texts(corpus).items()}
        assert made(driver, ended, tmp_path / "back") == expected
        assert "pipe: left out" in ended.log
        assert not (tmp_path / "back" / "leads-out").is_symlink(), "it travels as data, and the borrower drops it"
        assert await driver.result("test-1") == []
        assert (await driver.work("test-1", files=root)).files is None


@pytest.mark.long
async def test_incomplete_directory_is_an_error(tmp_path: Path) -> None:
    async with working(tmp_path, python(""), speaker("for line in heard(): pass", type="other")) as driver:
        for agent in ("other-1", "test-1"):
            ended = await driver.ended(await driver.start(agent, files=bytes(32)))
            assert "data is missing" in ended.error
            assert str(tmp_path) not in ended.error, "where the lender keeps things is nobody's business"
            assert ended.lost


async def test_leftovers_of_a_killed_node_are_removed_before_the_next_task(tmp_path: Path) -> None:
    left = tmp_path / "agents" / "test-1" / "task" / "old"
    left.mkdir(parents=True)
    (left / "file").touch()
    left.chmod(0o500)
    async with working(tmp_path, python("import os; print(os.listdir())")) as driver:
        assert await driver.result("test-1") == []


@pytest.mark.long
async def test_an_agent_keeps_its_own_directory(tmp_path: Path) -> None:
    code = """
seen = os.path.exists("state")
open("state", "w").close()
for line in heard():
    if line["op"] == "task": say("result", task=line["id"], value=seen)
"""
    for expected in (False, True):
        async with working(tmp_path, speaker(code)) as driver:
            assert await driver.result("test-1") is expected


@pytest.mark.long
async def test_agent_crash_during_unpacking_is_handled(tmp_path: Path, corpus: Path) -> None:
    code = """
pid = os.getpid()
for line in heard():
    if line["op"] == "task": say("result", task=line["id"], value=[pid, os.listdir(line["dir"])])
"""
    async with working(tmp_path, speaker(code)) as driver:
        pid, _ = await driver.result("test-1")
        await driver.heard(AgentReady)
        os.kill(pid, 9)
        run = driver.begin("test-1", files=snapshot(corpus, driver.chunks, print))
        assert (await driver.ended(run)).lost
        assert (await driver.result("test-1"))[1] == []
