"""An agent migrates between nodes that run different versions of Python."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.moving import PATIENCE_S, scene
from tests.support.surroundings import ROOT

pytestmark = pytest.mark.processes


def _runs(python: Path) -> bool:
    return python.exists() and not subprocess.run([python, "-c", ""], capture_output=True).returncode


@pytest.fixture
def other_python(tmp_path: Path) -> str:
    """Create a venv of another supported Python version with the locked dependencies. Return its `python`."""
    names = [f"python3.{minor}" for minor in (14, 13, 12, 11) if minor != sys.version_info.minor]
    places = [*os.get_exec_path(), *Path.home().glob(".pyenv/versions/*/bin")]  # pyenv's own commands may be off
    found = [path for name in names for path in (Path(place, name) for place in places) if _runs(path)]
    if not found:
        pytest.skip(f"none of {', '.join(names)} is installed")
    environment = tmp_path / "python"
    subprocess.run([found[0], "-m", "venv", environment], check=True)
    (libraries,) = environment.glob("lib/python*/site-packages")
    (libraries / "zenmesh.pth").write_text(str(ROOT))
    python = str(environment / "bin" / "python")
    install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    subprocess.run([*install, "--requirement", ROOT / "requirements.lock"], check=True)
    subprocess.run([*install, *ROOT.glob("packaging/*-shim")], check=True)
    return python


@pytest.mark.soak
def test_an_agent_moves_between_versions_of_python(tmp_path: Path, other_python: str) -> None:
    with scene(tmp_path, other_python) as it:
        for source, destination in ((it.source, it.destination), (it.destination, it.source)):
            it.wait_free(1)
            before = it.shown()["progress"]
            moved = source.call("migrate", {"agent": "indexer-1", "wait": True})
            assert moved["state"] == "DONE", moved["cause"]
            it.office.wait_until(lambda _, last=before: it.shown()["progress"] > last, "progress", PATIENCE_S)
            assert it.shown()["swarm"] == destination.name
        it.check()
