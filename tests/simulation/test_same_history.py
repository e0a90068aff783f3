"""A scenario has the same digest in any process, with any PYTHONHASHSEED, from the command line, and from its saved
file.
"""

from __future__ import annotations

import math
import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario, dump
from chaos.simulator.runner import run
from tests.support.processes import zenmesh

COVERED = pytest.mark.covered_by(
    "tests/simulation/test_same_history.py::test_saving_checkers_and_tracing_do_not_change_the_digest",
    "tests/simulation/test_same_history.py::test_a_run_has_the_same_digest_in_another_process",
)


def digest_elsewhere(*arguments: str) -> str:
    """Return the digest from a new interpreter, whose hash seed differs from this one's."""
    hash_seed = "1" if os.environ.get("PYTHONHASHSEED") == "0" else "0"
    ran = zenmesh("chaos", *arguments, "--json", env={"PYTHONHASHSEED": hash_seed}, patience_s=math.inf)
    return str(ran.json["trace_digest"])


@pytest.mark.processes
@pytest.mark.parametrize(
    ("name", "seed"), [("byzantine", 3), *(pytest.param("random", seed, marks=pytest.mark.soak) for seed in (16, 21))]
)
def test_a_run_has_the_same_digest_in_another_process(name: str, seed: int) -> None:
    found = digest_elsewhere("run", name, "--swarms", "4", "--seed", str(seed), "--for", "30s")
    assert found == run(named(name, seed=seed, swarms=4, faults_s=30)).digest


@pytest.mark.processes
@pytest.mark.parametrize(
    "scenario",
    [
        pytest.param(named("recovery", seed=5, swarms=3, faults_s=6), id="all nodes restart"),
        pytest.param(
            named("random", seed=9, swarms=3, faults_s=20, govern=False), id="a creator governs", marks=COVERED
        ),
        pytest.param(named("random", seed=155, swarms=4, faults_s=15, govern=True), id="who is late is let in"),
    ],
)
def test_saving_checkers_and_tracing_do_not_change_the_digest(tmp_path: Path, scenario: Scenario) -> None:
    """The first run is traced and has no checkers. Its replay in another process is checked and not traced."""
    first = run(scenario, checkers=(), keep=True, progress=lambda now: None)
    file = tmp_path / "kept.json"
    file.write_bytes(dump(replace(scenario, digest=first.digest, note="kept")))
    assert digest_elsewhere("replay", str(file)) == first.digest


def test_another_seed_gives_another_digest() -> None:
    assert len({run(named("random", seed=seed, swarms=3, faults_s=5)).digest for seed in range(2)}) == 2
