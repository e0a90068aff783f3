"""The tests of hooks and commits pass with the oldest git that zenmesh supports, and with the newest."""

import os
import subprocess
import sys

import pytest

from tests.code.sources import ROOT
from tests.support import npm

TESTS = ["tests/unit/files/test_git_command.py", "tests/unit/files/test_commit_shapes.py"]
TESTS += "-m", "not soak"
ALL = "test_git_command or graph or signed or merge_is_concluded"
# The newest git adds hooks that are defined in the config. The other tests already run with two older versions.
OF_THE_NEWEST = "run_no_program or hooks_in or (graph and merge)"


@pytest.mark.parametrize(
    ("name", "selection"),
    [
        pytest.param("oldest-git", ALL, id="oldest-git"),
        pytest.param("newest-git", OF_THE_NEWEST, id="newest-git"),
        pytest.param("newest-git", ALL, id="newest-git-all", marks=pytest.mark.soak),
    ],
)
def test_git_tests_pass_with_other_git_versions(name, selection, tmp_path):
    program = npm.CACHE / name / "bin" / "git"
    if not program.exists():
        pytest.skip(f"{program} is missing: .ci/run installs it")
    (tmp_path / "git").symlink_to(program)
    environment = os.environ | {"PATH": f"{tmp_path}{os.pathsep}{os.environ['PATH']}"}
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 't'}", *TESTS]
    command += "-k", selection
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
