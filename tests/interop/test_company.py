"""Runs `company_scenario.py` in namespaces of its own, with a scratch home and a clean environment."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.interop.test_pull_requests import ISOLATED
from tests.support import npm, pypi
from tests.support.company import has_squid
from tests.support.documents import ROOT
from tests.support.loopback import QUIET

pytestmark = [pytest.mark.processes, pytest.mark.first]

_PREPARE = 'ip link set lo up && mount -t tmpfs none /dev/shm && "$@"'  # Squid leaves its shared memory there


def test_a_lender_behind_a_proxy_gets_from_lend_to_a_passing_check(tmp_path):
    assert has_squid(), "this test needs Debian's squid-openssl: see .ci/run"
    pypi.litellm()  # while there is a network
    npm.coding_agents()
    (programs := tmp_path / "bin").mkdir()
    (programs / "uv").symlink_to(pypi.uv())
    (home := tmp_path / "home").mkdir()
    agents = npm.CACHE / "coding-agents/node_modules/.bin"
    path = os.pathsep.join(map(str, [programs, agents, npm.node_directory(), os.defpath, "/usr/sbin", "/sbin"]))
    environment = {**QUIET, "HOME": str(home), "PATH": path, "ZENMESH_INTEROP_CACHE": str(npm.CACHE)}
    scenario = Path(__file__).with_name("company_scenario.py")
    command = *ISOLATED, "sh", "-c", _PREPARE, "sh", sys.executable, "-m", "pytest", scenario
    options = "-q", "--no-skips", "--tb=short", "-p", "no:cacheprovider", f"--basetemp={tmp_path / 't'}"
    ran = subprocess.run([*command, *options], cwd=ROOT, env=environment, input="", capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
