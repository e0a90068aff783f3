"""The pip command of the manual installs a zenmesh that runs, in a fresh environment, without a compiler.

The libraries are those of this environment. tests/interop/test_library_versions.py takes them from the package index.
"""

from __future__ import annotations

import sys
import sysconfig
from pathlib import Path

import pytest

from tests.support.installing import PLACEHOLDERS, manual_sources, run

pytestmark = pytest.mark.processes

OFFLINE = ("--no-index", "--no-deps", "--no-build-isolation", "--ignore-installed", "--no-compile")


def test_documented_pip_command_installs_a_working_zenmesh(tmp_path: Path) -> None:
    environment = tmp_path / "environment"
    run(sys.executable, "-m", "venv", "--without-pip", environment)
    (own,) = environment.glob("lib/python*/site-packages")
    (own / "libraries.pth").write_text(sysconfig.get_path("purelib"))
    python, zenmesh = environment / "bin/python", environment / "bin/zenmesh"
    run(
        sys.executable, "-m", "pip", "--python", python, "install", "--quiet", *OFFLINE, *manual_sources(), CC="false"
    )
    assert {path.name.partition("-")[0] for path in own.glob("*+zenmesh.shim.dist-info")} == PLACEHOLDERS
    assert run(zenmesh, "--version").startswith("zenmesh ")
    run(python, "-m", "frontends.cli", "init", "--swarm", "a", "--project", "p", "--home", tmp_path / "home")
