"""The benchmark `turns` on large repositories. The larger one fills 15 GB."""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.coding import lacks_agents
from benchmarks.report import Figure, left_out
from benchmarks.turns import turns_on

LARGE, LARGER = 30_000, 300_000
LIMIT = 12


def run() -> Iterator[Figure]:
    if why := lacks_agents():
        yield left_out("the start of a turn in a large repository", why)
        return
    large = yield from turns_on(LARGE)
    larger = yield from turns_on(LARGER)
    name = "the first turn, with ten times the files"
    yield Figure(name=name, value=f"{larger:.1f} s", ratio=larger / large, limit=LIMIT)
