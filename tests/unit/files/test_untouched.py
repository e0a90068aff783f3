"""After the count of an agent's disk, packing looks only at what has changed, and finds what a whole walk finds."""

from __future__ import annotations

import os
from pathlib import Path
from random import Random

import pytest

from tests.support.trees import MemoryChunks, scramble, sh, write
from zenmesh import files
from zenmesh.files.lender.inventory import await_tick
from zenmesh.files.lender.untouched import Untouched

SENT = {".gitignore": "*.log\n", "src/deep/one": "1", "src/deep/two": "2", "src/three": "3", "docs/four": "4"}
WORK = [
    "touch -r src/deep/one ../time; printf 9 > src/deep/one; touch -r ../time src/deep/one",
    "chmod 604 src/deep/one",
    "chmod 705 src/deep",
    "rm src/deep/one",
    "mkdir src/deep/empty",
    "touch src/deep/new.log src/deep/new",
    "mv src/deep moved; mv docs src/deep",
    "mv src/deep ../deep; ln -s ../../deep src/deep",
    "mv src ../src",
    "ln src/deep/one ../link; echo more >> ../link",
]


class Agent:
    """An agent's directories, with the files of `sent` in `task`."""

    def __init__(self, sent: Path, *, repo: bool = True) -> None:
        self.task, self._store = sent.with_name("top") / "task", MemoryChunks()
        self.task.parent.mkdir()
        self._baseline = files.receive(files.send_directory(sent, self._store, print), self._store, self.task, repo)
        await_tick(sent)

    def counted(self) -> Untouched:
        files.disk_usage(self.task.parent, (untouched := Untouched(self._baseline.stamps, b"task/")).see)
        return untouched

    def packed(self, untouched: Untouched | None = None) -> tuple[bytes, list[str]]:
        told: list[str] = []
        return files.pack_changes(self.task, self._store, self._baseline, told.append, untouched=untouched), told


@pytest.mark.matrix
@pytest.mark.parametrize("work", WORK)
def test_no_change_is_missed(tmp_path: Path, work: str) -> None:
    agent = Agent(write(tmp_path / "sent", SENT))
    nothing = agent.packed()
    sh(agent.task, work)
    assert agent.packed(agent.counted()) == agent.packed() != nothing


FURTHER_SEED = pytest.mark.covered_by(
    "tests/unit/files/test_untouched.py::test_random_changes_are_packed_the_same_as_by_a_full_scan"
)


@pytest.mark.matrix
@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=FURTHER_SEED) for seed in range(6, 20))])
def test_random_changes_are_packed_the_same_as_by_a_full_scan(tmp_path: Path, seed: int) -> None:
    scramble(sent := write(tmp_path / "sent", SENT), draw := Random(seed))
    agent = Agent(sent, repo=bool(seed % 2))
    scramble(agent.task, draw, steps=4, any_link=True)
    assert agent.packed(agent.counted()) == agent.packed()


def test_packing_scans_only_the_path_to_a_change(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    agent = Agent(write(tmp_path / "sent", SENT), repo=False)
    write(agent.task, {"src/deep/one": "edited"})
    untouched, looked_at, lstat = agent.counted(), set(), os.lstat
    monkeypatch.setattr(os, "lstat", lambda name, **place: looked_at.add(name) or lstat(name, **place))
    agent.packed(untouched)
    assert {name for name in looked_at if isinstance(name, bytes)} == {b"src", b"deep", b"one"}
