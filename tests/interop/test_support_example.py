"""Runs the tests of examples/support with the real frameworks, in a namespace that has only loopback."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.support import pypi
from tests.support.cases import in_soak
from tests.support.documents import ROOT
from tests.support.loopback import loopback_only

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

EXAMPLE = ROOT / "examples" / "support"
TIMEOUT_S = 900


def test_requirements_are_the_tested_versions() -> None:
    tested = (pypi.frameworks().parents[1] / "installed").read_text().split()
    assert set((EXAMPLE / "requirements.txt").read_text().split()) <= set(tested)


# In CI, test_task_commands.py and test_behaviours.py cover what the retry of a hundred tickets shows.
@pytest.mark.parametrize("further", ["nodes", *in_soak("retry")])
def test_example_passes_its_own_tests(tmp_path: Path, further: str) -> None:
    # The worker tests run first, and their imports cache the frameworks' bytecode, which a sandbox cannot write.
    files = [EXAMPLE / f"test_support_{name}.py" for name in ("workers", further)]
    command = [pypi.frameworks(), "-m", "pytest", "-q", "-p", "no:cacheprovider", *files]
    if os.geteuid() == 0:  # bubblewrap masks parts of root's /proc, but a nested sandbox needs an unmasked /proc
        (tmp_path / "proc").mkdir()
        command = ["unshare", f"--mount-proc={tmp_path}/proc", *command]
    isolated = loopback_only(command, home=tmp_path, environment={"PYTHONPATH": str(ROOT)})
    ran = subprocess.run(isolated, cwd=EXAMPLE, capture_output=True, text=True, timeout=TIMEOUT_S)
    assert ran.returncode == 0, ran.stdout + ran.stderr
