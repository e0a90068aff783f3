"""The cost of an idle node in a small and in a large federation: real processes, then counts in the simulated world.

    ZENMESH_BENCH_NODES=16 ZENMESH_BENCH_SIMULATED=30 python -m benchmarks idle

One federation grows from 5 members to 50, all with a vote. It stops growing when `GROW_S` is used up, and the figures
name the size that it reached. Nodes are forks, which start faster. The first one is not, and gives the memory.
Then one node hangs, and at last all are killed and start at once.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from benchmarks.federations import MAX_CPU, MAX_RSS, cpu_seconds
from benchmarks.report import Figure
from bootstrap.live_chaos.swarm import INVITES
from chaos.runner import rare_collections
from chaos.scenario import Scenario
from chaos.world import SECOND, World
from tests.support.forking import forked
from tests.support.processes import Federation, Home, Status, all_vote, zenmesh
from wire.errors import NotRunning

SMALL = 5
NODES = int(os.environ.get("ZENMESH_BENCH_NODES", "50"))
SIMULATED = int(os.environ.get("ZENMESH_BENCH_SIMULATED", "100"))
GROW_S = 600
RESTART_S = 300
SETTLE_S = 15
IDLE_S = 15
TOGETHER = 2  # nodes that join at once: new links are costly, and all nodes share this machine


def run() -> Iterator[Figure]:
    """All figures of this module."""
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory), forked) as federation:
        yield from _real(federation)
    small = _simulated(SMALL)
    for swarms, rates in ((SMALL, small), (SIMULATED, _simulated(SIMULATED))):
        name, total = f"messages a second, one of {swarms} simulated", sum(rates.values())
        causes = ", ".join(f"{kind} {rate:.1f}" for kind, rate in rates.items())
        yield Figure(name=name, value=f"{total:.1f} ({causes})", ratio=total / sum(small.values()))


def _real(federation: Federation) -> Iterator[Figure]:
    first = federation.home("n0", subprocess.Popen).init()
    first.create_federation(options=INVITES)
    first.run().wait_ready()
    small: dict[str, float] = {}
    for size in (SMALL, NODES):
        began = time.monotonic()
        _grow(federation, size, began + GROW_S)
        took, count = time.monotonic() - began, len(federation.homes)
        time.sleep(SETTLE_S)
        rates = _rates(federation.homes)
        small = small or rates
        well = sum(_settled(home.status(), count) for home in federation.homes)
        yield Figure(
            name=f"nodes that settled, {took:.0f} s to join",
            value=f"{well} of {count}",
            aim=str(size),
            broken="NOT ALL" if well < size else "",
        )
        yield Figure(
            name=f"CPU of an idle node among {count}",
            value=f"{rates['CPU']:.2%}",
            ratio=rates["CPU"] / small["CPU"],
            aim="at most 1.5 ×",
            broken="OVER 5 %" if rates["CPU"] > MAX_CPU else "",
        )
        for what in ("frames", "wake-ups"):
            yield Figure(name=f"its {what} a second", value=f"{rates[what]:.1f}", ratio=rates[what] / small[what])
        rss = first.status()["rss_bytes"]
        yield Figure(name="its memory", value=f"{rss / 1e6:.0f} MB", broken="OVER 100 MB" if rss > MAX_RSS else "")
    yield _hang(federation.homes)
    yield _restart(federation.homes)


def _hang(homes: list[Home]) -> Figure:
    """A process that hangs keeps its connections open, so only the few that probe it can notice."""
    first, victim, began = homes[0], homes[-1], time.monotonic()
    victim.pause()
    while time.monotonic() < began + RESTART_S:
        if any(row["health"]["state"] == "failed" for row in first.status()["members"]):
            break
        time.sleep(0.25)
    victim.resume()
    return Figure(name=f"one of {len(homes)} hangs: a majority says so", value=f"{time.monotonic() - began:.1f} s")


def _restart(homes: list[Home]) -> Figure:
    addresses = [home.status()["addresses"][0].partition("/p2p/")[0] for home in homes]
    for home in homes:
        home.kill()
    began = time.monotonic()
    waiting = [home.run(listen=[address]) for home, address in zip(homes, addresses, strict=True)]
    while waiting and time.monotonic() < began + RESTART_S:
        time.sleep(1)
        with suppress(NotRunning):
            while waiting and _settled(waiting[-1].status(), len(homes)):
                waiting.pop()
    return Figure(
        name=f"all {len(homes)} start at once, and settle",
        value=f"{time.monotonic() - began:.0f} s",
        broken="NOT ALL" if waiting else "",
    )


def _grow(federation: Federation, size: int, deadline: float) -> None:
    homes = federation.homes
    while len(homes) < size and time.monotonic() < deadline:
        for _ in range(min(TOGETHER, size - len(homes))):
            home = federation.home(f"n{len(homes)}")
            place = "--home", str(home.directory)
            zenmesh("init", "--swarm", home.name, "--project", "demo", "--profile", "lan", *place, launch=forked)
            zenmesh("join", homes[0].invite(), *place, launch=forked)
            home.run()
        while not _settled(homes[0].status(), len(homes)) and time.monotonic() < deadline:
            time.sleep(0.25)


def _settled(status: Status, members: int) -> bool:
    if status["lifecycle"] != "OPERATIONAL" or len(status["members"]) != members or not all_vote(status):
        return False
    return all(row["health"]["state"] == "active" for row in status["members"])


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


def _simulated(swarms: int) -> dict[str, float]:
    """Messages that a node receives in a second, by type."""
    with rare_collections():
        world = World(Scenario(seed=1, swarms=swarms, govern=True))
        for host in world.hosts.values():
            world.start(host)
        world.run(IDLE_S * SECOND)
        before = _counters(world)
        world.run(3 * IDLE_S * SECOND)
    return {
        name.removeprefix("received_"): count / swarms / (2 * IDLE_S)
        for name, count in (_counters(world) - before).most_common()
        if name.startswith("received_")
    }


def _counters(world: World) -> Counter[str]:
    return sum((host.process.node.context.counters for host in world.hosts.values() if host.process), Counter())
