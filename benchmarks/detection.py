"""The time until all nodes see a killed member as failed: ten real nodes, compared with ten serf agents.

The clock runs from the kill until the last node shows `failed`. In `zenmesh status` that requires accusations from
more than half of the weight. In `serf members` it requires one accusation and no refutation.
"""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from statistics import mean
from typing import Any, TypeVar

from benchmarks import serf
from benchmarks.report import Figure, lacks, left_out
from tests.support.processes import Federation, Home, patiently
from wire.errors import NotRunning

WatcherT = TypeVar("WatcherT")

NODES = 10
KILLS = 3
PATIENCE_S = 60.0
STEADY_S = 5.0  # before a kill, so that the last join is over


def run() -> Iterator[Figure]:
    ours = mean(_ours())
    yield Figure(name=f"one of {NODES} nodes is killed: failed everywhere", value=f"{ours:.1f} s", aim="< 9 s")
    name = f"the same among {NODES} agents of serf"
    if why := lacks("serf", "serf"):
        yield left_out(name, why)
        return
    theirs = mean(_serfs())
    yield Figure(name=name, value=f"{theirs:.1f} s", ratio=ours / theirs, limit=1)


def _ours() -> list[float]:
    """Return the seconds for each of several kills. The killed node restarts in between."""
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        homes = federation.govern(*(f"n{number}" for number in range(NODES)), default="approve")
        took = []
        for victim in homes[1 : 1 + KILLS]:
            time.sleep(STEADY_S)
            others = [home for home in homes if home is not victim]
            victim.kill()
            took.append(_until(others, partial(_shows, victim.name, "failed")))
            victim.run()
            _until(homes, partial(_shows, victim.name, "active"))
        return took


def _shows(name: str, health: str, home: Home) -> bool:
    """Return True if a node shows this health for a member. A node that is starting shows nothing yet."""
    with contextlib.suppress(NotRunning):
        return any(row["health"] and row["health"]["state"] == health for row in _rows(home, name))
    return False


def _rows(home: Home, name: str) -> list[dict[str, Any]]:
    return [row for row in home.status()["members"] if row["swarm"] == name]


def _serfs() -> list[float]:
    took = []
    for _ in range(KILLS):
        with tempfile.TemporaryDirectory() as directory, serf.agents(Path(directory), NODES) as agents:
            time.sleep(STEADY_S)
            victim = agents.pop()
            victim.kill()
            took.append(_until(agents, partial(_has_noticed, victim.name)))
    return took


def _has_noticed(name: str, agent: serf.Agent) -> bool:
    return agent.sees().get(name) == "failed"


def _until(watchers: Sequence[WatcherT], holds: Callable[[WatcherT], bool]) -> float:
    """Return the seconds until `holds` is true for all watchers."""
    start, waiting = time.perf_counter(), list(watchers)
    for _ in patiently(PATIENCE_S):
        while waiting and holds(waiting[-1]):
            waiting.pop()
        if not waiting:
            return time.perf_counter() - start
    raise AssertionError(f"not everywhere within {PATIENCE_S:g} s")
