"""The time for members with no known addresses to discover each other over mDNS, on separate machines on one LAN.

The machines are network namespaces, which require root. The clock starts with the last process, so the figure
includes Python's startup, which is also measured separately.
"""

from __future__ import annotations

import functools
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.report import Figure, left_out, milliseconds
from chaos.live import netns
from chaos.live.netns import Lan
from tests.support.processes import Federation, Home

ROUNDS = 3
ANYWHERE = ("/ip4/0.0.0.0/tcp/0",)
LIMIT = 2.5  # as a multiple of the startup time


def run() -> Iterator[Figure]:
    lack = netns.missing()
    if lack is not None:
        yield left_out("two members meet by mDNS", lack)
        return
    with tempfile.TemporaryDirectory() as directory, Lan(2, ipv6=False) as lan, Federation(Path(directory)) as group:
        homes = [group.home(name, functools.partial(lan.exec, number)) for number, name in enumerate(("a", "b"))]
        _admit(homes)
        starts, meetings = zip(*(_meet(homes) for _ in range(ROUNDS)), strict=True)
    started, met = statistics.median(starts), statistics.median(meetings)
    yield Figure(name="a node answers after its start", value=milliseconds(started))
    name = "two members meet by mDNS after that start"
    yield Figure(name=name, value=milliseconds(met), ratio=met / started, aim="< 3 s", limit=LIMIT)


def _admit(homes: list[Home]) -> None:
    first, second = (home.init() for home in homes)
    first.create_federation()
    first.run(listen=ANYWHERE, mdns=True).wait_ready()
    second.join(first.invite())
    second.run(listen=ANYWHERE, mdns=True)
    for home in homes:
        home.wait_until(_linked, "the link by ticket")


def _meet(homes: list[Home]) -> tuple[float, float]:
    """Seconds from the start of the second process until it answers, and until both are linked."""
    for home in homes:
        home.stop()
        for book in (home.directory / "state").glob("book*"):
            book.unlink()
    homes[0].run(listen=ANYWHERE, mdns=True).wait_until(bool, "the first to answer")
    start = time.perf_counter()
    homes[1].run(listen=ANYWHERE, mdns=True).wait_until(bool, "the second to answer")
    answered = time.perf_counter() - start
    for home in homes:
        home.wait_until(_linked, "the link by mDNS")
    return answered, time.perf_counter() - start


def _linked(status: dict[str, object]) -> bool:
    members = status["members"]
    assert isinstance(members, list)
    return len(members) == 2 and all(member["connected"] for member in members)
