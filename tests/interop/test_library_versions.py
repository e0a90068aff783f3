"""The manual's pip command gives a zenmesh that works, with the newest libraries and with the oldest that it allows.

All other tests have the locked versions. The oldest are the lower ends of the ranges in pyproject.toml; pip chooses
the libraries that these need.
"""

from __future__ import annotations

import re
import sys
import tomllib
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.cases import in_soak
from tests.support.coding import repository
from tests.support.installing import PLACEHOLDERS, ROOT, copy_source, manual_sources, run

pytestmark = [pytest.mark.processes, pytest.mark.first]

# The demo would also play without the stubs, and has neither a web server nor prices.
# Importing the adapter caches its bytecode, which every sandbox would otherwise compile again.
IMPORTS = """
from mesh.runtime.stubs import import_libp2p_lean
assert import_libp2p_lean()
import frontends.web.connections, lending.gateway.prices, lending.gateway.server
import lending.coding.acp.adapter
"""


def oldest() -> list[str]:
    ranges = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    return [re.sub(r">=([^,]+).*", r"==\1", text) for text in ranges]


@pytest.mark.parametrize("versions", [[], *in_soak(oldest())], ids=["newest", "oldest"])
def test_documented_pip_command_installs_a_zenmesh_that_runs_the_demo(tmp_path: Path, versions: list[str]) -> None:
    source = repository(copy_source(tmp_path / "source"), {})  # without history, since pip clones it four times
    packages = [one.replace(ROOT.as_uri(), source.as_uri()) for one in manual_sources()]
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path)
    python = tmp_path / "bin/python"
    pip = (sys.executable, "-m", "pip", "--python", python, "install", "--quiet", "--no-compile")
    run(*pip, *packages, *versions, CC="false")
    shims = tmp_path.glob("lib/python*/site-packages/*+zenmesh.shim.dist-info")
    assert {path.name.partition("-")[0] for path in shims} == PLACEHOLDERS
    run(python, "-I", "-c", IMPORTS)
    shown = run(tmp_path / "bin/zenmesh", "demo", PYTHONDONTWRITEBYTECODE="")
    assert "Your refund is on its way" in shown


def test_uv_needs_only_one_url_and_no_compiler(tmp_path: Path) -> None:
    source = repository(copy_source(tmp_path / "source"), {})
    (url,) = (one.replace(ROOT.as_uri(), source.as_uri()) for one in manual_sources("uv add"))
    run(pypi.uv(), "init", "--bare", "--python", sys.executable, app := tmp_path / "app")
    run(pypi.uv(), "add", "--project", app, "--python", sys.executable, url, CC="false")
    shims = app.glob(".venv/lib/python*/site-packages/*+zenmesh.shim.dist-info")
    assert {path.name.partition("-")[0] for path in shims} == PLACEHOLDERS
    run(app / ".venv/bin/python", "-I", "-c", IMPORTS)
