"""The scripts in `examples` work as documented, each with three swarms, and leave nothing behind."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.documents import ROOT, documents
from tests.support.earlier import unpack
from tests.support.releases import COMMITS

pytestmark = pytest.mark.processes


def run(script: str, scratch: Path, root: Path = ROOT, code: int = 0) -> subprocess.CompletedProcess[str]:
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "TMPDIR": str(scratch)}
    done = subprocess.run([root / "examples" / script], env=environment, capture_output=True, text=True, timeout=600)
    assert (done.returncode, list(scratch.iterdir())) == (code, []), done.stderr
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


@pytest.mark.sandbox
@pytest.mark.history
def test_a_script_that_polls_for_a_private_pool_ends_with_the_command_that_lends_it(tmp_path: Path) -> None:
    earlier = unpack(tmp_path, COMMITS["0.11"], "examples/planner")  # its `lend` names no borrowers
    (scratch := tmp_path / "scratch").mkdir()
    done = run("planner/review.sh", scratch, earlier, code=6)
    assert "ask beta to run `zenmesh lend planner --add alpha`" in done.stderr.splitlines()[-1]


@pytest.mark.long
def test_the_python_application_and_the_readme_script_run_without_bubblewrap(tmp_path: Path) -> None:
    def run_python(source: str) -> str:
        (tmp_path / "app.py").write_text(source)
        environment = {**os.environ, "PATH": str(tmp_path)}
        done = subprocess.run(
            [sys.executable, "app.py"], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=600
        )
        assert (done.returncode, done.stderr) == (0, "")
        return done.stdout

    (readme,) = (one for one in documents() if one.name == "README.md")
    (script,) = (block.text for block in readme.blocks() if block.language == "python")
    assert run_python(script) == "refunded $480\n"

    application = (ROOT / "examples/three_swarms.py").read_text()
    assert len(application.splitlines()) < 100
    output = re.sub(r"pause of \d+ ms", "pause of N ms", run_python(application))
    output = re.sub(r"round ([2-9]|[12]\d) ", "round N ", output)  # round 1 would mean that the checkpoint was lost
    assert output.splitlines() == [
        "message:   researcher reports that /search is slow",
        "memory:    analyst sees the patch 'cache /search'",
        "lease:     coder leases benchmark-1 from analyst for 2 units an hour",
        "migration: DONE, from analyst to researcher, with a pause of N ms",
        "result:    researcher resumed at round N and measured 99.5 ms",
        "vote:      deploying 'cache /search' is APPROVED",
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
