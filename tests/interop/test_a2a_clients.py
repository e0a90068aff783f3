"""Real A2A clients against a fleet. The nodes, servers and clients all run in one loopback-only namespace."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.documents import ROOT
from tests.support.loopback import loopback_only

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

SCENARIO = Path(__file__).with_name("frameworks") / "a2a_fleet.py"


def test_clients_continue_their_tasks_after_a_machine_is_killed(tmp_path: Path) -> None:
    options = ["-c", "/dev/null", "--noconftest", "--import-mode=importlib", "--tb=short", "-p", "no:cacheprovider"]
    command = [pypi.agent_framework(), "-m", "pytest", *options, "--basetemp", tmp_path / "run", SCENARIO]
    environment = {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    isolated = loopback_only(command, home=tmp_path, environment=environment)
    ran = subprocess.run(isolated, capture_output=True, text=True, timeout=900)
    assert ran.returncode == 0, ran.stdout + ran.stderr
