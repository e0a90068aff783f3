"""The failover time of shared tasks beside that of an earlier release, by default the last one.

Both fleets run throughout, and their leaders are killed in turn, so that a change in load affects both. Each leader
is killed at a random phase of its heartbeats.
"""

from __future__ import annotations

import random
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import mean

from benchmarks.releases import chosen_release
from benchmarks.report import Figure, left_out
from benchmarks.shared_tasks import fill, form_fleet, time_failover
from tests.support import earlier
from tests.support.processes import Federation
from tests.support.releases import COMMITS, PREVIOUS

RELEASE, FAILOVERS = COMMITS[PREVIOUS], 15


def run(failovers: int = FAILOVERS) -> Iterator[Figure]:
    if not (release := chosen_release(RELEASE)):
        yield left_out("failover beside an earlier release", "no release is available")
        return
    with tempfile.TemporaryDirectory() as name:
        launch = earlier.build(Path(name, "release"), release).launch
        with Federation(Path(name, "new")) as new, Federation(Path(name, "old"), launch) as old:
            fleets, times = (form_fleet(new), form_fleet(old)), (list[float](), list[float]())
            for homes in fleets:
                fill(homes[0], 100)
            for _ in range(failovers):
                for homes, measured in zip(fleets, times, strict=True):
                    time.sleep(random.random())
                    measured.append(time_failover(homes))
    now, before = map(mean, times)  # not the median: a failover needs either one or two rounds of consensus
    yield Figure(
        name=f"mean of {failovers} failovers, beside {release}",
        value=f"{now:.2f} s / {before:.2f} s",
        ratio=now / before,
        aim="at most 1 ×",
        limit=1.25,
    )
