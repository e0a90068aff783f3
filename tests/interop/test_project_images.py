"""Runs `image_scenarios.py` as an ordinary user, with loopback only, on a machine without Lua and PostgreSQL."""

from __future__ import annotations

import glob
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from tests.support import npm, registry
from tests.support.ordinary_user import AS_NOBODY, NOBODY, readable_by_all
from zenmesh import files

pytestmark = [pytest.mark.processes, pytest.mark.first]

TOP = Path(__file__).parents[2]
HIDDEN = ("/usr/lib/postgresql", "/usr/bin/lua*", "/usr/local/bin/lua*")


def as_ordinary_user(scratch):
    """Return the prefix of a command. Root becomes nobody, who may then read the tests and their programs."""
    words = ["bwrap", "--dev-bind", "/", "/", "--unshare-net", "--die-with-parent"]
    for path in (path for pattern in HIDDEN for path in glob.glob(pattern) if not os.path.islink(path)):
        words += ["--tmpfs", path] if os.path.isdir(path) else ["--ro-bind", os.devnull, path]
    if os.getuid():
        return words
    os.chown(scratch, NOBODY, NOBODY)
    return [*words, *readable_by_all(npm.node_directory().parent), *AS_NOBODY]


@pytest.mark.parametrize("scenarios", ["TestConversations", "TestSandbox", "TestHostileImages"])
def test_image_scenarios_pass(scenarios):
    for program in ("skopeo", "umoci", "docker-registry"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed (on Debian: apt install {program})")
    registry.tools()
    scratch = Path(tempfile.mkdtemp(prefix="images-"))
    environment = {"HOME": str(scratch), "PATH": os.defpath, "LANG": "C.UTF-8", "AGENTS_PATH": npm.coding_agents()}
    environment |= {"ZENMESH_INTEROP_CACHE": str(npm.CACHE), "PYTEST_ADDOPTS": os.environ.get("PYTEST_ADDOPTS", "")}
    command = [sys.executable, "-m", "pytest", "--no-skips", "-p", "no:cacheprovider", f"--basetemp={scratch}/t"]
    try:
        command = [*as_ordinary_user(scratch), *command, f"tests/interop/image_scenarios.py::{scenarios}"]
        assert subprocess.run(command, cwd=TOP, env=environment, timeout=900).returncode == 0
    finally:
        files.remove(scratch)
