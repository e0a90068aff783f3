"""Measures the cost of an idle node among 3 and among 10 real nodes. `benchmarks.hundred` measures more nodes."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Generator, Iterator
from pathlib import Path

from benchmarks.federations import MAX_CPU, MAX_RSS, cpu_seconds
from benchmarks.report import Figure, over
from chaos.live.swarm import INVITES
from tests.support.forking import forked
from tests.support.processes import Federation, Home, Status, all_vote, zenmesh

SIZES = 3, 10
GROW_S = 120
SETTLE_S = 10
IDLE_S = 15
TOGETHER = 2  # nodes that join concurrently: new connections are costly, and all nodes share this machine


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory), forked) as federation:
        found(federation)
        base = None
        for size in SIZES:
            grow(federation, size, time.monotonic() + GROW_S)
            base = yield from at_rest(federation.homes, base)


def found(federation: Federation) -> None:
    """Start the first node. It is not forked, so its memory use matches a real user's node."""
    first = federation.home("n0", subprocess.Popen).init()
    first.create_federation(options=INVITES)
    first.run().wait_ready()


def at_rest(homes: list[Home], base: dict[str, float] | None) -> Generator[Figure, None, dict[str, float]]:
    """Yield the costs of idle nodes as ratios to `base`. Return `base`, or these rates if it is None."""
    time.sleep(SETTLE_S)
    rates = _rates(homes)
    base = base or rates
    yield Figure(
        name=f"CPU of an idle node among {len(homes)}",
        value=f"{rates['CPU']:.2%}",
        ratio=rates["CPU"] / base["CPU"],
        aim="1.3 ×",
        limit=2,
        broken=over(100 * rates["CPU"], 100 * MAX_CPU, "%"),
    )
    for what in ("frames", "wake-ups"):
        yield Figure(name=f"its {what} a second", value=f"{rates[what]:.1f}", ratio=rates[what] / base[what])
    megabytes = homes[0].status()["rss_bytes"] / 1e6
    yield Figure(name="its memory", value=f"{megabytes:.0f} MB", broken=over(megabytes, MAX_RSS / 1e6, "MB"))
    return base


def grow(federation: Federation, size: int, deadline: float) -> None:
    """Let nodes join until there are `size`, or until the deadline."""
    homes = federation.homes
    while len(homes) < size and time.monotonic() < deadline:
        for _ in range(min(TOGETHER, size - len(homes))):
            home = federation.home(f"n{len(homes)}")
            place = "--home", str(home.directory)
            zenmesh("init", "--swarm", home.name, "--project", "demo", "--profile", "lan", *place, launch=forked)
            zenmesh("join", homes[0].invite(), *place, launch=forked)
            home.run()
        while not settled(homes[0].status(), len(homes)) and time.monotonic() < deadline:
            time.sleep(0.25)


def settled(status: Status, members: int) -> bool:
    """Return True if the node sees that many members, all as healthy and linked voters."""
    if status["lifecycle"] != "OPERATIONAL" or len(status["members"]) != members or not all_vote(status):
        return False
    return all(row["health"]["state"] == "active" and row["connected"] for row in status["members"])


def _rates(homes: list[Home]) -> dict[str, float]:
    """Return a node's average use per second. Nothing queries a node while its CPU time is measured."""
    pids = [home.status()["pid"] for home in homes]
    meters = {
        "frames": lambda: sum(home.metrics()["network_frames_received_total"] for home in homes),
        "wake-ups": lambda: sum(map(_wake_ups, pids)),
        "CPU": lambda: sum(map(cpu_seconds, pids)),
    }
    before = {what: (read(), time.monotonic()) for what, read in meters.items()}
    time.sleep(IDLE_S)
    return {
        what: (meters[what]() - used) / (time.monotonic() - at) / len(homes)
        for what, (used, at) in reversed(before.items())
    }


def _wake_ups(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])
