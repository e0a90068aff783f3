"""The CPU time of zenmesh and of Restate on the paths that `durable_engines` does not time, at two sizes each.

A figure covers all processes (client, node, worker and web server), less what they use when idle, and is the median
of `ROUNDS` rounds in each of two runs. Restate's two runs lie between zenmesh's, so that a drift in the machine's
speed affects both alike. Each ratio is zenmesh's time over Restate's. The growth is zenmesh's cost per unit of work
at the large size over that at the small size, so more than 1 means that the cost grows faster than the work.

To measure only some paths, name them in a variable: `ENGINE_PATHS="resume https" python -m benchmarks engine_paths`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from functools import partial
from operator import add
from statistics import median

from benchmarks.durable_engines import install_restate, lacks_disk, measure, peer_python
from benchmarks.engines.paths import WORKLOADS, Usage
from benchmarks.report import Figure, lacks, left_out

ROUNDS = 2
MAX_GROWTH = 2.0

# Limits for the ratio to Restate, at the small and at the large size.
LIMITS = {
    "steps": (1.1, 1.1),
    "once": (2.0, 2.1),
    "loop": (1.3, 1.6),
    "resume": (2.9, 3.6),
    "fanout": (1.9, 2.6),
    "input": (1.6, 1.6),
    "result": (1.5, 1.6),
    "state": (2.0, 2.0),
    "threads": (1.7, 1.8),
    "backlog": (1.6, 1.9),
    "https": (2.0, 2.8),
}


def run() -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap") or lacks("npm", "npm") or lacks_disk():
        yield left_out("beside Restate", why)
        return
    names = os.environ.get("ENGINE_PATHS", "").split() or list(WORKLOADS)
    arguments = ROUNDS, *map(list(WORKLOADS).index, names)
    zenmesh = partial(measure, "zenmesh_paths", "paths", *arguments)
    restate = partial(measure, "restate_paths", "paths", *arguments, python=peer_python(), path=install_restate())
    first, second, third, last = zenmesh(), restate(), restate(), zenmesh()
    for name in names:
        yield from _compare(name, list(map(add, first[name], last[name])), list(map(add, second[name], third[name])))


def _compare(name: str, ours: list[list[Usage]], theirs: list[list[Usage]]) -> Iterator[Figure]:
    workload, costs = WORKLOADS[name], list(map(_total, ours))
    for size, cost, other, limit in zip(workload.sizes, costs, map(_total, theirs), LIMITS[name], strict=True):
        yield Figure(
            name=workload.title.format(size),
            value=f"{cost * 1000:.2f} / {other * 1000:.2f} ms",
            ratio=cost / other,
            aim=f"1 ×, at most {2 if name == 'https' else 1.5} ×",
            limit=limit,
        )
    small, large = workload.sizes
    growth = costs[1] / costs[0] * (small / large if "kB" in workload.title else 1)
    roles = {role: median(usage.get(role, 0) for usage in ours[1]) for role in ours[1][0]}
    shares = ", ".join(f"{role} {used / costs[1]:.0%}" for role, used in roles.items() if used > costs[1] / 100)
    yield Figure(name="  growth, and shares at that size", value=shares, ratio=growth, aim="1 ×", limit=MAX_GROWTH)


def _total(rounds: list[Usage]) -> float:
    return median(sum(usage.values()) for usage in rounds)
