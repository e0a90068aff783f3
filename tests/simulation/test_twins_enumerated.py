"""Exhaustive Twins runs with four queens, one of them duplicated. They pass, and they detect each mutant.

`tests.support.explored` has the expected counts, which the documents also show.
"""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

from chaos.canaries import CANARIES
from chaos.twins import QUEENS, Found, Grain, Plan, explore
from chaos.twins.explored_states import ExploredStates, Submit, Tick
from chaos.twins.patterns import CUTS, OPEN, PATTERNS, DeliveryPattern, spelled
from chaos.twins.queens import PROCESSES, TwinQueens
from tests.support.explored import FULL, SAMPLE

_ALL = (1 << PROCESSES) - 1
# Only queen 2 hears anyone.
ALONE: DeliveryPattern = tuple(_ALL if process == 2 else 0 for process in range(PROCESSES))
APART: DeliveryPattern = tuple(1 << 2 if process == 2 else _ALL - (1 << 2) for process in range(PROCESSES))


def all_of(views: int, grain: Grain, late: bool) -> list[tuple[int, int]]:
    """Check that no invariant breaks. Return the counts for each queen."""
    found = [explore(Plan(views=views, grain=grain, late=late, doubled=queen)) for queen in range(QUEENS)]
    assert [(one.violation, one.path) for one in found] == [(None, ())] * QUEENS
    return [(one.schedules, one.states) for one in found]


@pytest.mark.parametrize(("views", "grain", "late"), SAMPLE)
def test_a_sample_of_the_exhaustive_runs_breaks_no_invariant(views: int, grain: Grain, late: bool) -> None:
    assert all_of(views, grain, late) == SAMPLE[views, grain, late]


@pytest.mark.soak
@pytest.mark.parametrize(("views", "grain", "late"), FULL)
def test_the_full_exhaustive_runs_break_no_invariant(views: int, grain: Grain, late: bool) -> None:
    assert all_of(views, grain, late) == FULL[views, grain, late]


def test_the_loss_patterns_are_complete_and_distinct() -> None:
    """There are 16 two-way partitions and 32 patterns of one-way loss. One of those loses nothing."""
    assert (len(CUTS), len(PATTERNS), len(set(PATTERNS))) == (16, 47, 47)
    assert all(way[process] >> process & 1 for way in CUTS for process in range(PROCESSES))
    assert spelled(APART) == "0<0134 1<0134 2<2 3<0134 4<0134"


def hunted(name: str, **plan: object) -> Found:
    whole = Plan(**{"views": 1, "grain": Grain.VIEW, "doubled": 0, **plan})  # type: ignore[arg-type]
    return explore(whole, CANARIES[name].rules)


def test_a_quorum_of_two_is_found_immediately() -> None:
    found = hunted("quorum-less-one")
    assert (
        str(found.violation)
        == "certified: queen 1 accepted PREPARE at height 8 with weight 2 of 4, but a quorum requires 3"
    )


def test_vote_that_ignores_locks_causes_two_decisions() -> None:
    """Only queen 2 sees the first view's decision. The next leader proposes another block, and no queen objects."""
    plan = {"views": 2, "grain": Grain.PHASE, "among": (OPEN, APART, ALONE)}
    found = hunted("new-view-ignores-prepared", **plan)
    assert str(found.violation) == "agreement: two honest queens decided different blocks at the same height"
    assert found.path == tuple(map(spelled, (OPEN, ALONE, APART, OPEN)))
    assert explore(Plan(doubled=0, **plan)).violation is None  # type: ignore[arg-type]


def test_equal_states_are_merged_and_different_ones_are_not() -> None:
    states = ExploredStates(TwinQueens(0))
    begun = states.begin(1)
    assert begun == states.begin(1) != states.begin(2)
    wish, tick = states.content(Submit(states.council.transaction_of(1))), states.content(Tick())
    assert (wish, tick) == (states.content(Submit(states.council.transaction_of(1))), states.content(Tick()))
    asked, _ = states.react(begun, ((1, wish),), 0)
    assert asked != begun
    ticked, _ = states.react(begun, ((1, tick),), 0)
    assert states.react(ticked, ((1, tick),), 0) == (ticked, ())
    assert states.react(begun, ((1, wish),), 0)[0] == asked
    assert states.reactions == 3


def test_the_exploration_does_not_depend_on_the_hash_seed() -> None:
    code = (
        "from chaos.twins import *; f = explore(Plan(views=1, grain=Grain.VIEW, doubled=2)); print(f.states, f.minds)"
    )
    ran = subprocess.run(
        [sys.executable, "-c", code], env={**os.environ, "PYTHONHASHSEED": "1"}, capture_output=True, text=True
    )
    mine = explore(Plan(views=1, grain=Grain.VIEW, doubled=2))
    assert ran.stdout.split() == [str(mine.states), str(mine.minds)], ran.stderr
