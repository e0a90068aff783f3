"""A hundred real nodes on this machine: they join, idle, and recover after half of them are killed.

    ZENMESH_BENCH_NODES=40 python -m benchmarks hundred

All nodes vote. They are forked processes, which start faster. Memory is measured on the first node, which is not
forked. The federation stops growing after `GROW_S`, and the figures state the size that it reached.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from benchmarks.federations import cpu_seconds
from benchmarks.idle import at_rest, found, grow, settled
from benchmarks.report import Figure
from tests.support.forking import forked
from tests.support.processes import Federation, Home
from wire.errors import NotRunning

NODES = int(os.environ.get("ZENMESH_BENCH_NODES", "100"))
GROW_S = 1200
AWAY_S = 20
SETTLE_S = 600


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory), forked) as federation:
        found(federation)
        homes, deadline, base = federation.homes, time.monotonic() + GROW_S, None
        for size in (NODES // 4, NODES // 2, NODES):
            began = time.monotonic()
            grow(federation, size, deadline)
            yield _settle(f"growing to {size} nodes", homes, began, complete=len(homes) == size)
            base = yield from at_rest(homes, base)
        yield _hang(homes)
        yield from _restart_half(homes)


def _hang(homes: list[Home]) -> Figure:
    """Pause a node, and time its detection. Its connections stay open, so only the few that probe it can notice."""
    first, victim, began = homes[0], homes[-1], time.monotonic()
    victim.pause()
    first.wait_until(lambda status: "failed" in (row["health"]["state"] for row in status["members"]), "a failure")
    victim.resume()
    return Figure(name=f"one of {len(homes)} hangs: a majority says so", value=f"{time.monotonic() - began:.1f} s")


def _restart_half(homes: list[Home]) -> Iterator[Figure]:
    survivors, victims = homes[: len(homes) // 2], homes[len(homes) // 2 :]
    addresses = [home.status()["addresses"][0].partition("/p2p/")[0] for home in victims]
    pids = [home.status()["pid"] for home in survivors]
    before = sum(map(cpu_seconds, pids))
    for home in victims:
        home.kill()
    time.sleep(AWAY_S)
    used = (sum(map(cpu_seconds, pids)) - before) / len(pids)
    yield Figure(name=f"CPU of a node in {AWAY_S} s after half were killed", value=f"{used:.2f} s")
    began = time.monotonic()
    for home, address in zip(victims, addresses, strict=True):
        home.run(listen=[address])
    yield _settle(f"those {len(victims)} start at once", homes, began)


def _settle(name: str, homes: list[Home], began: float, *, complete: bool = True) -> Figure:
    """Wait until each node is linked to all others, and sees them as healthy voters."""
    waiting, deadline = list(homes), time.monotonic() + SETTLE_S
    while waiting and time.monotonic() < deadline:
        time.sleep(1)
        with suppress(NotRunning):
            while waiting and settled(waiting[-1].status(), len(homes)):
                waiting.pop()
    value = f"{len(homes) - len(waiting)} settled after {time.monotonic() - began:.0f} s"
    return Figure(name=name, value=value, broken="" if complete and not waiting else "NOT ALL")
