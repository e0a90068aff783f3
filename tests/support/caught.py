"""Stores one scenario that exposes each injected bug. `make test-all` replays them, and `make soak` searches again.

After a change of the nodes a fault may need another scenario. Search for it with

    .venv/bin/python -m tests.support.caught NAME
"""

from __future__ import annotations

import sys
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from chaos.canaries import CANARIES
from chaos.fuzzing.bug_search import hunt
from chaos.fuzzing.minimize import Minimizer
from chaos.scenarios.scenario import Scenario, dump, load
from chaos.validation import validate
from wire.errors import UsageError

FOLDER = Path(__file__).parents[1] / "simulation" / "canaries"
MOST_ACTIONS = 15


class Enough(Exception):
    """Ends the minimizer's search when the scenario is short enough."""


def scenario_of(name: str) -> Scenario:
    return load((FOLDER / f"{name}.json").read_bytes())


def enough(search: Minimizer) -> None:
    """End the search when the best scenario has at most `MOST_ACTIONS` actions."""
    if len(search.best.actions) <= MOST_ACTIONS:
        raise Enough


def storable(search: Minimizer) -> None:
    """End the search when the best scenario is short enough, and passes the checks of a hand-written one."""
    with suppress(UsageError):
        validate(replace(search.best, name="stored", digest=None), FOLDER)
        enough(search)


def write(name: str) -> None:
    """Search for a scenario that exposes an injected bug, and store it."""
    catch = hunt(CANARIES[name])
    if catch is None:
        raise SystemExit(f"{name}: no seed shows it")
    search = Minimizer(catch.scenario, storable)
    with suppress(Enough):
        search.search()
    note = f"Planted: {CANARIES[name].what}. Seen: {search.violation}"
    (FOLDER / f"{name}.json").write_bytes(dump(replace(search.best, name=name, note=note, digest=None)))


if __name__ == "__main__":
    for wanted in sys.argv[1:] or CANARIES:
        write(wanted)
