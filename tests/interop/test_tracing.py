"""Tracing with OpenTelemetry's real SDK and exporter, which run only in a loopback-only namespace."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.loopback import loopback_only
from tests.support.surroundings import ROOT

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]


def test_cases_with_an_otlp_receiver(tmp_path: Path) -> None:
    project = shutil.copytree(Path(__file__).with_name("tracing"), tmp_path / "project")
    manual = (ROOT / "docs/reference/tracing.md").read_text(encoding="utf-8")
    (project / "telemetry.py").write_text(re.search(r"# telemetry\.py\n(.*?)```", manual, re.DOTALL)[1])
    options = ["-c", "/dev/null", "--rootdir", project, "--noconftest", "--tb=short", "-p", "no:cacheprovider", "-vv"]
    environment = {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": str(ROOT),
        "OTEL_BSP_SCHEDULE_DELAY": "3600000",
    }
    command = [pypi.tracing(), "-m", "pytest", *options, "trace_cases.py"]
    isolated = loopback_only(command, home=tmp_path / "home", environment=environment, starts_sandboxes=True)
    ran = subprocess.run(isolated, capture_output=True, text=True, timeout=900, cwd=project)
    assert ran.returncode == 0, ran.stdout + ran.stderr
