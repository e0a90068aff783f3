"""Shared tasks: their batch rate beside unshared tasks, and their failover time.

The batches are the workload `batch` of `engines.on_zenmesh`. A failover lasts from killing the leader's node until a
task that is submitted on another machine has been accepted.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import zenmesh
from benchmarks.durable_engines import measure
from benchmarks.lending import echo_pool
from benchmarks.report import Figure, lacks, left_out, over
from bootstrap.home.secret_file import new_secret, write_secret
from tests.support.processes import Federation, Home, agree

BATCH, MANY, FAILOVERS = 3_000, 100_000, 5
MAX_FAILOVER_S = 10


def run(batch: int = BATCH, many: int = MANY, failovers: int = FAILOVERS) -> Iterator[Figure]:
    yield from _rates(batch)
    with tempfile.TemporaryDirectory() as name, Federation(Path(name)) as federation:
        homes = form_fleet(federation)
        fill(homes[0], 1)
        few = [time_failover(homes) for _ in range(failovers)]
        yield _failover_figure("failover", few)
        fill(homes[0], many)
        times = [time_failover(homes) for _ in range(failovers)]
        yield _failover_figure(f"the same with {many:,} finished tasks", times, median(times) / median(few))


def _rates(count: int) -> Iterator[Figure]:
    if why := lacks("bwrap", "bubblewrap"):
        yield left_out("the batch rate", why)
        return
    shared, unshared = (count / measure("zenmesh", "batch", count, is_shared) for is_shared in (1, 0))
    value = f"{shared:.0f} / {unshared:.0f}"
    yield Figure(name="shared tasks a second, beside unshared tasks", value=value, ratio=shared / unshared)


def form_fleet(federation: Federation, agents: int = 2, nap_s: float = 0) -> list[Home]:
    """Start three voters that each lend a pool of `echo` agents."""
    federation.directory.mkdir(exist_ok=True)
    write_secret(secret := federation.directory / "secret", new_secret())
    pools = dict.fromkeys("abc", echo_pool(agents, nap_s))
    return federation.form(*pools, agents=pools, trusts_all=False, secret_file=str(secret))


def fill(home: Home, count: int) -> None:
    with zenmesh.connect(home.directory, shared=True) as node:
        assert list(node.map("echo", range(count))) == list(range(count))


def time_failover(homes: list[Home]) -> float:
    name = homes[0].status()["shared_tasks"]["leader"]
    leader, other = next(one for one in homes if one.name == name), next(one for one in homes if one.name != name)
    with zenmesh.connect(other.directory, shared=True) as node:
        began = time.perf_counter()
        leader.kill()
        task = node.submit("echo", 1)
        seconds = time.perf_counter() - began
        assert task.result() == 1
    leader.run().wait_ready()
    for home in homes:
        home.wait_until(lambda status: all(member["weight"] for member in status["members"]), "all voters are back")
    agree(homes)
    return seconds


def _failover_figure(name: str, times: list[float], ratio: float | None = None) -> Figure:
    return Figure(
        name=f"{name}, median and worst",
        value=f"{median(times):.1f} s, {max(times):.1f} s",
        ratio=ratio,
        aim=f"under {MAX_FAILOVER_S} s",
        limit=1.5,
        broken=over(median(times), MAX_FAILOVER_S, "s"),
    )
