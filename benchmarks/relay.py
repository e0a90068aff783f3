"""The cost of a relay: a coding turn and 100 MiB compared with a direct connection, and its memory with idle nodes.

Two pairs of real nodes run on loopback. The nodes of one pair announce an address on which nothing listens.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import trio

from benchmarks.report import Figure, lacks, left_out, over
from lending.sandbox.sandbox import find_sandbox
from mesh.protocol.events import PeerUp
from mesh.protocol.peers.relay_io import UseRelays
from mesh.protocol.peers.relaying import relayed_address
from tests.support import small_acp_agent
from tests.support.coding import repository, submit, typed, wait_idle
from tests.support.endpoint import Endpoint, open_station
from tests.support.processes import Federation, Home
from tests.support.relay import NOWHERE, RelayProcess, relays_of, wait_carried
from wire.types import MIB

SIZE = 100 * MIB
ROUNDS, TURNS = 3, 5
FILES = 1000
IDLE = 100
MAX_MB = 110
AIM = "≤ 1.5 ×"

Pair = tuple[Home, Home]


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as scratch, RelayProcess(Path(scratch, "relay")) as relay:
        place = Path(scratch)
        relay.start()
        with Federation(place) as federation:
            pairs = _pair(federation, "near", None), _pair(federation, "far", relay)
            problem = lacks("bwrap", "bubblewrap") or find_sandbox().problem
            yield left_out("a turn through a relay", problem) if problem else _turns(pairs, place)
            yield _bulk(pairs, place)
        yield trio.run(_idle, relay)


def _pair(federation: Federation, name: str, relay: RelayProcess | None) -> Pair:
    lender, borrower = (federation.home(f"{name}-{role}").init() for role in ("lender", "borrower"))
    if relay is not None:
        lender.configure(announce=[NOWHERE], relays=[relay.address.text])
        borrower.configure(announce=[NOWHERE])
    lender.lend(type="nothing", command=["true"]).create_federation()
    lender.run().wait_ready()
    lender.wait_until(relays_of(int(relay is not None)), "the relay")
    borrower.join(lender.invite())
    borrower.run().wait_ready()
    wait_carried(borrower, lender, relay)
    return lender, borrower


def _turns(pairs: tuple[Pair, Pair], place: Path) -> Figure:
    files = {f"part{number % 30}/module{number}.py": f"VALUE = {number}\n" * 200 for number in range(FILES)}
    times: dict[str, list[float]] = {}
    for lender, borrower in pairs:
        agent = sys.executable, small_acp_agent.__file__
        typed(lender, "lend", "small", "--mode", "acp", "--to", borrower.name, "--", *agent)
        repository(place / f"{borrower.name}-repo", files)
    for lender, borrower in pairs * (TURNS + 1):  # the first one sends the repository
        wait_idle(lender, "small")
        options = "--type", "small", "--repo", place / f"{borrower.name}-repo", "--wait", "--apply"
        times.setdefault(lender.name, []).append(_timed(borrower, "$ echo turn >> turns", *options))
    direct, relayed = (median(took[1:]) for took in times.values())
    return Figure(name="a turn through a relay", value=f"{relayed:.2f} s", ratio=relayed / direct, aim=AIM, limit=2.2)


def _bulk(pairs: tuple[Pair, Pair], place: Path) -> Figure:
    times: dict[str, list[float]] = {}
    (tree := place / "tree").mkdir()
    for _ in range(ROUNDS):
        (tree / "data").write_bytes(os.urandom(SIZE))
        for lender, borrower in pairs:
            times.setdefault(lender.name, []).append(
                _timed(borrower, "x", "--type", "nothing", "--dir", tree, "--wait")
            )
    direct, relayed = map(min, times.values())
    return Figure(
        name="a task with 100 MiB through it", value=f"{relayed:.2f} s", ratio=relayed / direct, aim=AIM, limit=2.2
    )


def _timed(borrower: Home, prompt: str, *options: object) -> float:
    start = time.perf_counter()
    task = submit(borrower, prompt, *options)
    assert task["state"] == "DONE", task
    return time.perf_counter() - start


async def _idle(relay: RelayProcess) -> Figure:
    """Measure the relay's memory with `IDLE` nodes that are linked through it in a ring."""
    async with trio.open_nursery() as nursery:
        stations, relayed = [], relayed_address(relay.address.peer)
        for seed in range(IDLE):
            stations.append(endpoint := await nursery.start(_station, seed))
            endpoint.network.relays.use(UseRelays(relays=(relay.address,)))
            while not endpoint.network.relays.connected():  # noqa: ASYNC110  # it is a benchmark's setup
                await trio.sleep(0.01)
        for one, other in zip(stations, [*stations[1:], stations[0]], strict=True):
            one.network.dial(other.peer, (relayed,))
            await one.until(PeerUp, peer=other.peer)
        counted = await trio.to_thread.run_sync(relay.metrics)
        nursery.cancel_scope.cancel()  # close them concurrently: each takes seconds
    assert counted["nodes"] == counted["links"] == IDLE, counted
    memory = counted["process_resident_memory_bytes"] / 1e6
    broken = over(memory, MAX_MB, "MB")
    return Figure(name=f"a relay with {IDLE} idle links", value=f"{memory:.0f} MB", aim="100 MB", broken=broken)


async def _station(seed: int, task_status: trio.TaskStatus[Endpoint]) -> None:
    async with open_station(seed, trusts=()) as endpoint:
        task_status.started(endpoint)
        await trio.sleep_forever()
