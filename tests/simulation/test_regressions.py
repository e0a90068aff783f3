"""Scenarios that once broke an invariant still pass. Each file says why it is kept.

A file with a canary must fail instead: the checkers must detect its planted fault.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.scenarios.scenario import Scenario, dump, load
from chaos.simulator.runner import run

FILES = sorted((Path(__file__).parent / "regressions").glob("*.json"))
assert FILES


def scenario_of(file: Path) -> Scenario:
    return load(file.read_bytes())


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_a_stored_scenario_breaks_an_invariant_only_if_it_has_a_canary(file: Path) -> None:
    scenario = scenario_of(file)
    report = run(scenario)
    assert (report.violation is not None) == (scenario.canary is not None), report.violation


@pytest.mark.parametrize("file", FILES, ids=lambda file: file.stem)
def test_each_stored_scenario_has_a_note_and_is_in_canonical_form(file: Path) -> None:
    scenario = scenario_of(file)
    assert len(scenario.note) > 40
    assert scenario.name == file.stem
    assert scenario.digest is None, "the next change of the code would make it wrong"
    assert file.read_bytes() == dump(scenario)
