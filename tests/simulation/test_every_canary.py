"""The checkers catch every injected bug, in its stored scenario and by a search.

`make soak` searches for all faults, and minimizes each scenario fully. Other runs search only for faults without a
stored scenario, and stop at a small number of actions.
"""

from __future__ import annotations

from contextlib import suppress

import pytest
from msgspec.structs import replace

from chaos.canaries import CANARIES, Canary
from chaos.fuzzing.bug_search import hunt, noticed
from chaos.fuzzing.minimize import Minimizer
from chaos.scenarios.scenario import dump, load
from chaos.simulator.process import Process
from chaos.simulator.rules import Rules
from chaos.simulator.runner import rules_of, run
from tests.support.caught import FOLDER, MOST_ACTIONS, Enough, enough, scenario_of
from wire.errors import UsageError

KEPT = sorted(file.stem for file in FOLDER.glob("*.json"))
# This bug depends on the timing of a long transfer, so removing unrelated traffic often hides it.
MORE_ACTIONS = {"one-staging-area": 25}


@pytest.mark.parametrize("name", KEPT)
def test_a_violation_is_reported_only_with_the_injected_bug(name: str) -> None:
    scenario = scenario_of(name)
    assert scenario.canary == name
    again = f"if the nodes changed: .venv/bin/python -m tests.support.caught {name}"
    assert noticed(CANARIES[name], scenario) is not None, again
    assert run(replace(scenario, canary=None)).violation is None, again


@pytest.mark.parametrize("name", [pytest.param(name, marks=[pytest.mark.soak] * (name in KEPT)) for name in CANARIES])
def test_an_injected_bug_is_caught_explained_and_replayed(name: str) -> None:
    catch = hunt(CANARIES[name])
    assert catch is not None, "it survived"
    search = Minimizer(catch.scenario, enough if name not in KEPT else lambda search: None)
    with suppress(Enough):
        assert search.search()
    assert len(search.best.actions) <= MORE_ACTIONS.get(name, MOST_ACTIONS)
    again = run(load(dump(search.best)))
    assert (again.digest, again.violation) == (search.best.digest, search.violation)
    assert again.violation is not None
    assert again.violation.checker == catch.violation.checker


class Misfit(Rules):
    """Patches an attribute that the node does not have."""

    def booted(self, process: Process) -> None:
        process.node.no_such_part.clear()


def test_an_outdated_injected_bug_is_not_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("chaos.fuzzing.bug_search.MOST_SEEDS", 1)
    assert hunt(Canary(name="misfit", what="-", rules=Misfit)) is None


def test_rules_of_returns_the_rules_of_the_named_canary() -> None:
    assert rules_of(None) is Rules
    assert all(rules_of(name) is canary.rules and name == canary.name for name, canary in CANARIES.items())
    with pytest.raises(UsageError, match="parrot"):
        rules_of("parrot")
