"""The LangGraph example moves in the middle of its graph. It runs only in the closed sandbox, without a network."""

from __future__ import annotations

import subprocess
import sysconfig
from pathlib import Path

import pytest

import zenmesh
from tests.support import pypi
from tests.support.coding import TURN_S, typed, wait_idle
from tests.support.documents import ROOT
from tests.support.processes import Federation

pytestmark = pytest.mark.processes

EXAMPLE = ROOT / "examples" / "langgraph"
# The import caches the libraries' bytecode. A sandbox cannot write that cache, so each agent would recompile them.
COMPILE = "import langgraph.checkpoint.sqlite, langgraph.graph, langgraph.runtime"


def test_graph_resumes_at_another_swarm_without_repeating_finished_nodes(tmp_path: Path) -> None:
    python = pypi.installed("langgraph", *(EXAMPLE / "requirements.txt").read_text().split())
    subprocess.run([python, "-c", COMPILE], check=True)
    options = ["--to", "bob", "--mode", "lines", "--read", sysconfig.get_path("purelib")]  # see `pypi.installed`
    names = [f"part{number:02}.py" for number in range(20)]
    (source := tmp_path / "src").mkdir()
    for name in names:
        (source / name).write_text('def bare(): pass\ndef told(): "Documented."\n')
    with Federation(tmp_path) as federation:
        *lenders, bob = federation.form("alice", "carol", "bob")
        for home in lenders:
            typed(home, "lend", "survey", *options, "--", python, EXAMPLE / "survey.py")
        for home in lenders:
            wait_idle(home, "survey")
        with zenmesh.connect(bob.directory) as node:
            task, said = node.submit("survey", {"pause_s": 0.4}, dir=source), []
            for event in task.events(TURN_S):
                said.append(event.text)
                if event.text == f"read {names[2]}":
                    next(home for home in lenders if home.name == task.refresh()["swarm"]).call("drain")
            assert task.result() == {"files": 20, "undocumented": [f"{name}:1 bare" for name in names]}
    assert sorted(stay["swarm"] for stay in task.info["attempts"]) == ["alice", "carol"]
    assert [line for line in said if line.startswith("read ")] == [f"read {name}" for name in names]
