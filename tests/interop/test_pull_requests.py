"""Runs `pull_request_scenarios.py` with loopback only and a scratch home: Gitea, gh and glab may call home."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import npm, pypi
from tests.support.cases import in_soak
from tests.support.documents import ROOT
from tests.support.forges import PROGRAMS
from tests.support.loopback import QUIET

pytestmark = [pytest.mark.processes, pytest.mark.first]

# Not `loopback_only`: bubblewrap covers parts of /proc, and the lender's sandbox cannot start below that.
ISOLATED = "unshare", "--map-root-user", "--net", "--pid", "--kill-child", "--mount-proc"


@pytest.mark.parametrize("markers", ["not soak", *in_soak("soak")])
def test_pull_requests_reach_a_real_gitea_and_pass_the_real_gh_and_glab(tmp_path, markers):
    (programs := tmp_path / "bin").mkdir()  # without the git that comes with them
    for name in ("gitea", "gh", "glab", "git-lfs"):
        assert (PROGRAMS / name).exists(), f"this test needs {name} in {PROGRAMS}: see .ci/run"
        (programs / name).symlink_to(PROGRAMS / name)
    pypi.pre_commit()  # while there is a network
    scenarios = Path(__file__).with_name("pull_request_scenarios.py")
    (home := tmp_path / "home").mkdir()
    path = os.pathsep.join([str(programs), os.defpath, "/usr/sbin", "/sbin"])
    environment = {**QUIET, "HOME": str(home), "PATH": path, "ZENMESH_INTEROP_CACHE": str(npm.CACHE)}
    environment["ZENMESH_SOAK"] = os.environ.get("ZENMESH_SOAK", "")
    command = *ISOLATED, "sh", "-c", 'ip link set lo up && "$@"', "sh", sys.executable, "-m", "pytest", scenarios
    options = (
        "-q",
        "-m",
        markers,
        "--no-skips",
        "--tb=short",
        "-p",
        "no:cacheprovider",
        f"--basetemp={tmp_path / 't'}",
    )
    ran = subprocess.run([*command, *options], cwd=ROOT, env=environment, input="", capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
