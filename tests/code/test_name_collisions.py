"""zenmesh's packages and a user's packages of the same name do not shadow each other."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bootstrap.daemon.releases import probe
from tests.code.sources import PACKAGES

ROOT = Path(__file__).parents[2]
IMPORT_HOOK = """
from importlib.machinery import PathFinder
class Hook:
    def find_spec(name, path=None, target=None):
        return PathFinder.find_spec(name, [project]) if name == "lending" else None
sys.meta_path.append(Hook)
"""
# By layout: whether the user's package has an `__init__.py`, and how it is made importable.
LAYOUTS = {
    "namespace package": (False, "sys.path.insert(0, project)"),
    "editable install": (True, "sys.path.append(project)"),
    "import hook": (True, IMPORT_HOOK),
}


def run(project: Path, *lines: str) -> str:
    script = "\n".join([f"import sys; project = {str(project)!r}", *lines])
    ran = subprocess.run([sys.executable, "-P", "-c", script], capture_output=True, text=True, cwd=project)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout.strip()


@pytest.fixture(params=LAYOUTS)
def setup(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """Write a user's `lending` package, and return the code that makes it importable."""
    has_init, code = LAYOUTS[request.param]
    (tmp_path / "lending").mkdir()
    (tmp_path / "lending/sandbox.py").write_text("RATE = 7")
    if has_init:
        (tmp_path / "lending/__init__.py").write_text("from lending.sandbox import RATE")
    return code


def test_a_program_imports_its_own_lending_package(tmp_path: Path, setup: str) -> None:
    assert run(tmp_path, setup, "import zenmesh.agent", "from lending.sandbox import RATE; print(RATE)") == "7"


def test_a_release_copies_the_users_lending_package(tmp_path: Path, setup: str) -> None:
    request = json.dumps({"module": "lending.sandbox", "before": [], "after": []})
    main = f"import runpy; sys.argv[1:] = [{request!r}]; runpy.run_path({probe.__file__!r}, run_name='__main__')"
    packages = json.loads(run(tmp_path, setup, main))["packages"]
    assert [one["locations"] for one in packages if one["name"] == "lending"] == [[str(tmp_path / "lending")]]


def test_the_launcher_ignores_installed_packages_with_its_names(tmp_path: Path) -> None:
    for name in PACKAGES:
        (tmp_path / f"{name}.py").write_text("raise SystemExit('imported a module of the user')")
    lines = "sys.path.insert(0, project)", "import zenmesh_launcher; zenmesh_launcher.prefer_own_packages()"
    found = run(tmp_path, *lines, "import lending", f"for name in {PACKAGES}: print(__import__(name).__file__)")
    assert found.splitlines() == [str(ROOT / name / "__init__.py") for name in PACKAGES]
