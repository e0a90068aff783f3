"""The example in `examples/planner`: agents in closed sandboxes use subtasks and memory through `import zenmesh`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.documents import ROOT

pytestmark = pytest.mark.processes


def test_a_planner_splits_a_review_among_three_swarms(tmp_path: Path) -> None:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "TMPDIR": str(tmp_path)}
    script = ROOT / "examples/planner/review.sh"
    done = subprocess.run([script], env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert [finding.split()[0] for finding in json.loads(done.stdout)] == ["cart.py:1:", "pay.py:2:", "price.py:1:"]
    reviewers = [line.split()[0] for line in done.stderr.splitlines() if " reviewed " in line]
    assert reviewers == ["alpha", "beta", "gamma"]
