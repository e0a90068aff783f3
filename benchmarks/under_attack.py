"""The time until a write is readable elsewhere, compared with a bare round trip, and with the writer under attack.

The attacker has a dedicated core; the nodes and this process share the others, with or without an attack. Each write
follows a pause, so that it is sent immediately: the figure is the delivery time, without the 100 ms that batching
adds under load.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median

from benchmarks.bare_echo import stream_trips
from benchmarks.report import Figure, left_out, milliseconds
from tests.support.processes import Federation, Home

# The attacks that cause the most load. True if the attacker has a member's keys.
ATTACKS = {"flood": True, "gossip-flood": True, "stranger-flood": False, "connections": False}
WRITES = 50
PAUSE_S = 0.15
POLL_S = 0.0005
LIMIT, LIMIT_IN_QUIET = 3, 12  # multiples of a write without an attack, and of a bare round trip


def _cores() -> tuple[set[int], set[int]]:
    """Return the attacker's core, and all other cores."""
    *honest, hostile = sorted(os.sched_getaffinity(0))
    return {hostile}, set(honest or [hostile])


def _latencies(writer: Home, reader: Home, tag: str) -> list[float]:
    took = []
    for number in range(WRITES):
        value = f"{tag}{number}"
        start = time.perf_counter()
        writer.put("news", value)
        while reader.get("news").get(writer.name) != value:
            time.sleep(POLL_S)
        took.append(time.perf_counter() - start)
        time.sleep(PAUSE_S)
    return took


@contextmanager
def _attacked(victim: Home, attack: str, core: set[int], *, member: bool) -> Iterator[None]:
    command = [sys.executable, "-m", "tests.support.hostile_peer", attack, victim.addresses()[0]]
    command += [victim.invite()] if member else []
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as hostile:
        os.sched_setaffinity(hostile.pid, core)
        assert hostile.stdout is not None
        try:
            assert hostile.stdout.readline(), f"{attack} did not begin"
            yield
        finally:
            hostile.kill()


def run() -> Iterator[Figure]:
    everywhere = os.sched_getaffinity(0)
    hostile, honest = _cores()
    if hostile == honest:
        yield left_out("a write under attack", "it needs two cores")
        return
    os.sched_setaffinity(0, honest)  # child processes inherit it from here on
    try:
        yield from _figures(hostile)
    finally:
        os.sched_setaffinity(0, everywhere)


def _figures(hostile: set[int]) -> Iterator[Figure]:
    bare = median(stream_trips(WRITES, PAUSE_S))
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        alpha, beta = federation.form("alpha", "beta")
        quiet = median(_latencies(alpha, beta, "quiet"))
        name = "a write in quiet, beside a bare round trip, p50"
        yield Figure(name=name, value=milliseconds(quiet), ratio=quiet / bare, limit=LIMIT_IN_QUIET)
        for attack, member in ATTACKS.items():
            with _attacked(alpha, attack, hostile, member=member):
                took = _latencies(alpha, beta, attack)
            value = f"{milliseconds(median(took))}, {milliseconds(max(took))} at most"
            yield Figure(name=f"a write under {attack}, p50", value=value, ratio=median(took) / quiet, limit=LIMIT)
        rss = max(int(home.status()["rss_bytes"]) for home in (alpha, beta))
        yield Figure(name="resident memory after the attacks", value=f"{rss / 1e6:.0f} MB")
