"""Projects that setuptools, hatchling and uv have built and installed can be lent in the closed sandbox."""

from __future__ import annotations

import os
import subprocess
import sysconfig
import venv
from itertools import product
from pathlib import Path

import pytest

import zenmesh
from tests.support import pypi
from tests.support.loopback import loopback_only
from zenmesh.common import launch

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

BACKENDS = {
    "setuptools": ("setuptools.build_meta", '[tool.setuptools.package-data]\n"*" = ["*.txt"]'),
    "hatchling": ("hatchling.build", ""),
    "hatchling_exact": ("hatchling.build", "[tool.hatch.build]\ndev-mode-exact = true"),  # uses an import hook
    "uv": ("uv_build", '[tool.uv.build-backend]\nmodule-root = "{root}"'),
}
KINDS = list(product(BACKENDS, ("flat", "src"), ("editable", "copied")))
NAMES = ["_".join(kind) for kind in KINDS]
JOBS = """
from importlib import import_module, metadata, resources

def describe_one(name):
    prompt = (resources.files(name) / "prompt.txt").read_text()
    return import_module(f"{name}.prices").PRICE, prompt, metadata.version(name)

def describe(task):
    return {name: describe_one(name) for name in task.input}
"""


def make_project(top: Path, backend: str, layout: str) -> None:
    name, root = top.name, "src" if layout == "src" else ""
    module, settings = BACKENDS[backend]
    (package := top / root / name).mkdir(parents=True)
    for file, text in {"__init__.py": "", "jobs.py": JOBS, "prices.py": "PRICE = 42", "prompt.txt": "Hello"}.items():
        (package / file).write_text(text)
    (top / "pyproject.toml").write_text(
        f'[project]\nname = "{name}"\nversion = "1.2"\n'
        f'[build-system]\nrequires = []\nbuild-backend = "{module}"\n{settings.format(root=root)}\n'
    )


def test_installed_projects_run_from_their_release(tmp_path: Path) -> None:
    """All projects share one environment and one worker, which imports each of them for the first time in a task."""
    tools = pypi.build_backends()
    venv.create(tmp_path / "env", symlinks=True)
    python = tmp_path / "env/bin/python"
    (pypi.libraries(python) / "tools.pth").write_text(f"{pypi.libraries(tools)}\n{sysconfig.get_path('purelib')}\n")
    install = [pypi.uv(), "pip", "install", "--offline", "--no-deps", "--no-build-isolation", "--python", python]
    for name, (backend, layout, how) in zip(NAMES, KINDS, strict=True):
        make_project(tmp_path / name, backend, layout)
        install += ["--editable"] * (how == "editable") + [tmp_path / name]
    isolated = loopback_only(install, home=tmp_path / "home", path=f"{tools.parent}:/usr/bin:/bin")
    ran = subprocess.run(isolated, cwd=tmp_path, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stderr

    (elsewhere := tmp_path / "elsewhere").mkdir()
    with zenmesh.LocalFederation("shop") as mesh:
        lend = "lend", "work", f"{NAMES[0]}.jobs:describe", "--closed", "--home", str(mesh.directory / "shop")
        environment = os.environ | {"VIRTUAL_ENV": str(tmp_path / "env")}
        ran = subprocess.run(
            launch.command("frontends.cli", *lend), cwd=elsewhere, env=environment, capture_output=True
        )
        assert ran.returncode == 0, ran.stderr
        for prices in tmp_path.rglob("prices.py"):
            if not prices.is_relative_to(mesh.directory):
                prices.write_text("PRICE = 'edited after the release was made'")
        assert mesh["shop"].agents()["pools"][0]["isolation"] == "closed"
        assert mesh["shop"].submit("work", NAMES).result(60) == {name: [42, "Hello", "1.2"] for name in NAMES}
