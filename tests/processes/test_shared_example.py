"""The example in `examples/shared` does what it says: agents of three swarms finish one plan."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.processes

EXAMPLE = Path(__file__).parents[2] / "examples" / "shared" / "plan.sh"


def test_agents_of_three_swarms_finish_one_plan(tmp_path: Path) -> None:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "TMPDIR": str(tmp_path)}
    done = subprocess.run([EXAMPLE], env=environment, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    *_, findings, count = done.stdout.splitlines()
    assert (len(json.loads(findings)), count) == (4, "4")
    assert sorted(line for line in done.stdout.splitlines() if " did " in line) == [
        "alpha did 'read the tests'",
        "alpha did 'write it down'",
        "beta did 'find the fault'",
        "gamma did 'mend it'",
    ]
    assert list(tmp_path.iterdir()) == []
