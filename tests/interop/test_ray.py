"""Runs `ray_scenarios.py` on a real Ray cluster. Ray finds its own address through a public one, so everything runs
in a network namespace that has only loopback.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.loopback import loopback_only

pytestmark = [pytest.mark.processes, pytest.mark.first]


def test_a_swarm_lends_agents_from_a_ray_cluster(tmp_path):
    scenarios = Path(__file__).with_name("ray_scenarios.py")
    command = [sys.executable, "-m", "pytest", "-xv", "--durations=0", "--basetemp", tmp_path / "t", scenarios]
    if os.geteuid() == 0:  # bubblewrap masks parts of root's /proc, but a nested sandbox needs an unmasked /proc
        (tmp_path / "proc").mkdir()
        command = ["unshare", f"--mount-proc={tmp_path}/proc", *command]
    environment = {"PYTHONPATH": str(pypi.libraries(pypi.ray())), "RAY_USAGE_STATS_ENABLED": "0"}
    environment |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": os.urandom(32).hex()}
    path = os.pathsep.join((os.path.dirname(sys.executable), os.defpath))
    subprocess.run(loopback_only(command, home=tmp_path, path=path, environment=environment), timeout=900, check=True)
