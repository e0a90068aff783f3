"""`examples/zenmesh.service` is a valid unit, in which a node and its sandboxes can run."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from mesh.protocol.commands import FailureKind
from tests.support.documents import ROOT

SERVICE = ROOT / "examples" / "zenmesh.service"


@pytest.mark.systemd
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "zenmesh.service"
    unit.write_text(SERVICE.read_text().replace("/usr/local/bin/zenmesh", "/bin/sh"))
    systemd = shutil.which("systemd-analyze")
    assert systemd
    checked = subprocess.run([systemd, "verify", str(unit)], capture_output=True, text=True)
    assert (checked.returncode, checked.stderr) == (0, "")


def test_service_waits_for_readiness_and_restarts() -> None:
    settings = dict(re.findall(r"^(\w+)=(.*)$", SERVICE.read_text(), re.MULTILINE))
    assert settings["Type"] == "notify"
    assert settings["Restart"] == "on-failure"
    assert settings["RestartPreventExitStatus"] == str(int(FailureKind.USAGE))
    assert settings["TimeoutStartSec"] == "infinity"


def test_service_allows_agents_to_run_in_their_sandbox() -> None:
    """Each of these settings stops bubblewrap from starting, or ends the node together with an agent."""
    settings = dict(re.findall(r"^(\w+)=(.*)$", SERVICE.read_text(), re.MULTILINE))
    assert settings.keys().isdisjoint({"RestrictNamespaces", "ProtectKernelTunables", "ProtectKernelLogs"})
    assert settings.keys().isdisjoint({"ProtectHostname", "RestrictSUIDSGID"})
    assert "@mount" in settings["SystemCallFilter"]
    assert (settings["KillMode"], settings["OOMPolicy"]) == ("mixed", "continue")
