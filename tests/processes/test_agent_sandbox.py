"""Agents do not see the node's home, and those that execute what others send see nothing private at all."""

from __future__ import annotations

import os
import shutil
import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from mesh.agents.sandbox import Sandbox, find_sandbox
from mesh.protocol.agent_io import AgentReady, Pool
from tests.support.agents import working
from zenmesh.files import unpack

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(shutil.which("bwrap") is None, reason="needs bubblewrap"),
]

# What an agent can read, write and reach of what its input names.
LOOK = """
import json, os, socket, sys
asked = json.load(sys.stdin)
def can(path, mode):
    try: return bool(open(path, mode).close() or True)
    except OSError: return False
def reach(port):
    try: return bool(socket.create_connection(("127.0.0.1", port), 5).close() or True)
    except OSError: return False
print(json.dumps({
    "reads": [path for path in asked["paths"] if can(path, "rb")],
    "writes": can("mine", "w"),
    "reaches": reach(asked["port"]),
    "sees": os.path.exists(f"/proc/{asked['pid']}/environ") and asked["pid"] > 50,
}))
"""


@pytest.fixture
def port() -> Iterator[int]:
    """Somebody who listens on this machine."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@pytest.fixture(scope="module")
def program() -> str | None:
    """Bubblewrap, where it runs."""
    sandbox = find_sandbox()
    if sandbox.problem:
        pytest.skip(sandbox.problem)
    return sandbox.program


async def look(tmp_path: Path, program: str | None, port: int, *, runs_code: bool) -> dict[str, Any]:
    """What such an agent reports; of a home with a key, a program beside it, and a private file elsewhere."""
    home, private = tmp_path / "home", tmp_path / "private"
    key, script = home / "node.key", home / "agents" / "look.py"
    script.parent.mkdir(parents=True)
    for file in (key, private):
        file.write_text("secret")
    script.write_text(LOOK)
    pool = Pool(type="test", command=("/usr/bin/python3", str(script)), runs_code=runs_code, readable=(str(script),))
    names = {"key": key, "private": private, "script": script, "system": Path("/usr/bin/env")}
    asked = {"paths": [str(path) for path in names.values()], "port": port, "pid": os.getpid()}
    async with working(home, pool, sandbox=Sandbox(program=program, hidden=(home,))) as desk:
        seen: dict[str, Any] = await desk.result("test-1", asked)
    return {**seen, "reads": [name for name, path in names.items() if str(path) in seen["reads"]]}


async def test_an_agent_of_the_host_sees_all_but_the_home(tmp_path: Path, program: str, port: int) -> None:
    seen = await look(tmp_path, program, port, runs_code=False)
    assert seen == {"reads": ["private", "script", "system"], "writes": True, "reaches": True, "sees": False}


async def test_code_of_others_sees_the_system_alone(tmp_path: Path, program: str, port: int) -> None:
    seen = await look(tmp_path, program, port, runs_code=True)
    assert seen == {"reads": ["script", "system"], "writes": True, "reaches": False, "sees": False}


async def test_without_a_sandbox_everything_is_seen(tmp_path: Path, port: int) -> None:
    """Else the tests above would prove nothing."""
    seen = await look(tmp_path, None, port, runs_code=True)
    assert seen == {
        "reads": ["key", "private", "script", "system"],
        "writes": True,
        "reaches": True,
        "sees": os.getpid() > 50,
    }


async def test_a_program_in_a_sandbox_is_asked_before_it_is_ended(tmp_path: Path, program: str) -> None:
    """The sandbox itself would end at the first signal, and everything in it."""
    code = 'trap "echo politely > said; exit 0" TERM; touch begun; while :; do sleep 0.01; done'
    pool = Pool(type="test", command=("sh", "-c", code))
    async with working(tmp_path, pool, sandbox=Sandbox(program=program)) as desk:
        await desk.heard(AgentReady)
        run = desk.begin("test-1", want_files=True, duration_s=1)
        ended = await desk.ended(run)
        assert ended.error == "it took longer than 1 s"
        assert ended.files is not None
        unpack(ended.files, desk.chunks, tmp_path / "back")
    assert (tmp_path / "back" / "said").read_text() == "politely\n"


def test_where_it_does_not_run_it_says_why(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    assert find_sandbox() == Sandbox(problem="bubblewrap is not installed")
    broken = tmp_path / "bwrap"
    broken.write_text(f"#!{sys.executable}\nimport sys\nsys.exit('no namespaces')\n")
    broken.chmod(0o700)
    assert find_sandbox() == Sandbox(problem="bubblewrap does not run here: no namespaces")
