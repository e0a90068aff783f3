"""The scripts in `examples` work as documented, each with three swarms, and leave nothing behind."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.documents import ROOT

pytestmark = pytest.mark.processes


def run(script: str, scratch: Path) -> subprocess.CompletedProcess[str]:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "TMPDIR": str(scratch)}
    done = subprocess.run([ROOT / "examples" / script], env=environment, capture_output=True, text=True, timeout=600)
    assert (done.returncode, list(scratch.iterdir())) == (0, []), done.stderr
    return done


@pytest.mark.sandbox
def test_a_planner_in_a_closed_sandbox_splits_a_review(tmp_path: Path) -> None:
    done = run("planner/review.sh", tmp_path)
    assert [finding.split()[0] for finding in json.loads(done.stdout)] == ["cart.py:1:", "pay.py:2:", "price.py:1:"]
    assert [line.split()[0] for line in done.stderr.splitlines() if " reviewed " in line] == [
        "alpha",
        "beta",
        "gamma",
    ]


def test_agents_finish_one_shared_plan(tmp_path: Path) -> None:
    *lines, findings, count = run("shared/plan.sh", tmp_path).stdout.splitlines()
    assert (len(json.loads(findings)), count) == (4, "4")
    assert sorted(line for line in lines if " did " in line) == [
        "alpha did 'read the tests'",
        "alpha did 'write it down'",
        "beta did 'find the fault'",
        "gamma did 'mend it'",
    ]
