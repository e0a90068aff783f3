"""The time for a newcomer on a slow line to catch up, relative to the transfer time of the bytes that it needs.

The members have logs of 2.7 MB and wrote everything three times. The world is simulated, so the time is virtual: it
shows how much data is sent twice, and how long the line is idle.
"""

from __future__ import annotations

from collections.abc import Iterator

from benchmarks.report import Figure
from tests.support.newcomers import Arrival

LINE = 1_250_000  # bytes a second: 10 Mbit/s
KEYS = 270  # of 10 kB
LIMIT = 1.5


def run() -> Iterator[Figure]:
    yield _figure("3 members", 3)
    yield _figure("6 members, one killed, all write", 6, busy=True)


def _figure(name: str, members: int, busy: bool = False) -> Figure:
    arrival = Arrival(members, KEYS, LINE)
    arrival.start()
    while not arrival.in_step and arrival.ratio < 10:
        arrival.step()
        if busy:
            arrival.write({"now": b"%d" % arrival.took})
            if arrival.ratio > 0.5:
                arrival.world.crash(arrival.sim["m3"])
    return Figure(
        name=f"newcomer, {name}",
        value=f"{arrival.took / 1_000_000:.1f} s",
        ratio=arrival.ratio,
        limit=LIMIT,
        broken=f"{arrival.blamed} BLAMED" if arrival.blamed else "",
    )
