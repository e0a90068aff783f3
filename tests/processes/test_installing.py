"""The pip command of the manual installs a zenmesh that runs, in a fresh environment, without a compiler.

This is about the real command, as `Popen` starts it.
"""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[2]
OFFLINE = ("--no-index", "--no-deps", "--no-build-isolation", "--ignore-installed")


def run(*command: str | Path, **changes: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **changes})
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "libraries", ["of this environment", pytest.param("from the package index", marks=pytest.mark.soak)]
)
def test_the_command_of_the_manual_installs_what_runs(tmp_path: Path, libraries: str) -> None:
    (told,) = re.findall(r"^\$ pip install (.*)$", (ROOT / "docs/start/running.md").read_text(), re.MULTILINE)
    sources = shlex.split(told.replace("<this repository>", ROOT.as_uri()))
    environment = tmp_path / "environment"
    run(sys.executable, "-m", "venv", "--without-pip", environment)
    (own,) = environment.glob("lib/python*/site-packages")
    if here := libraries == "of this environment":
        (own / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    python, zenmesh = environment / "bin/python", environment / "bin/zenmesh"
    options = OFFLINE if here else ()
    run(sys.executable, "-m", "pip", "--python", python, "install", "--quiet", *options, *sources, CC="false")
    assert sorted(path.name for path in own.glob("fastecdsa*")) == [
        "fastecdsa",
        "fastecdsa-2.3.2+zenmesh.shim.dist-info",
    ]
    assert run(zenmesh, "--version").startswith("zenmesh ")
    run(python, "-m", "bootstrap.cli", "init", "--swarm", "a", "--project", "p", "--home", tmp_path / "home")
    if not here:
        run(zenmesh, "demo")
