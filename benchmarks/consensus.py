"""The latency and throughput of decisions, in real processes whose queens vote by policy.

A decision is timed as its user sees it: from the request at the control socket of a follower to the answer with the
outcome. The baseline is the time of its messages alone (`benchmarks.bare_round`). All nodes share this machine, so
one machine does the work of seven.

etcd (Raft, which tolerates crashes but no Byzantine faults) runs for comparison, with as many members, each with its
own fsync.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmarks import etcd
from benchmarks.bare_round import Pattern, rounds
from benchmarks.federations import cpu_seconds
from benchmarks.report import Figure, lacks, left_out, milliseconds, percentile
from consensus.bft.replica_state import ReplicaConfig
from tests.support.processes import Federation, Home

SIZES = {4: 100, 7: 60}  # nodes, decisions; one size for each `Pattern`
BESIDE = 4  # the size of the federation that is compared with etcd
OPEN, THROUGH = 16, 160  # concurrent decisions, and the total, in the throughput test
WARM_UP = 10
BARE_ROUNDS = 60
AIM, LIMIT = 2, 4  # ratios to the time of the bare messages
AIM_OF_ETCD, LIMIT_OF_ETCD = 6, 30


def run() -> Iterator[Figure]:
    for size, decisions in SIZES.items():
        with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
            homes = federation.govern(*(f"n{number}" for number in range(size)), default="approve")
            took, cpu = _latencies(homes, decisions)
            yield from _beside_bare_messages(size, took)
            yield Figure(name=f"{size} nodes: CPU of a node for a decision", value=milliseconds(cpu))
            if size == BESIDE:
                yield from _through(homes)
                yield _beside_etcd(took, decisions)


def decide(home: Home, target: str) -> None:
    """Propose something, and wait for the decision."""
    details = {"kind": "task", "target": target, "priority": "high"}
    asked = {"subject": "PRIORITY_CHANGE", "action": "set_priority", "details": details, "deadline_s": 60}
    decided = home.call("propose", {**asked, "wait": True})
    assert decided["status"] == "APPROVED", decided


def _latencies(homes: Sequence[Home], decisions: int) -> tuple[list[float], float]:
    """Return the seconds that each decision took, and the mean CPU seconds per node and decision."""
    leader = homes[0].status()["consensus"]["leader"]
    requester = next(home for home in homes if home.name != leader)
    for number in range(WARM_UP):
        decide(requester, f"warm{number}")
    pids = [int(home.status()["pid"]) for home in homes]
    before, took = sum(map(cpu_seconds, pids)), []
    for number in range(decisions):
        start = time.perf_counter()
        decide(requester, f"t{number % 50}")
        took.append(time.perf_counter() - start)
    return took, (sum(map(cpu_seconds, pids)) - before) / decisions / len(homes)


def _beside_bare_messages(size: int, took: list[float]) -> Iterator[Figure]:
    pattern = Pattern.TO_ALL if size <= ReplicaConfig().all_to_all else Pattern.COLLECTED
    ours, bare = percentile(took, 0.5), percentile(rounds(size, pattern, WARM_UP + BARE_ROUNDS)[WARM_UP:], 0.5)
    name = f"{size} nodes: a decision"
    yield Figure(name=f"{name}, p50", value=milliseconds(ours), ratio=ours / bare, aim=f"{AIM} ×", limit=LIMIT)
    yield Figure(name=f"{name}, p99", value=milliseconds(percentile(took, 0.99)))


def _through(homes: Sequence[Home]) -> Iterator[Figure]:
    """Measure the throughput with a fixed number of decisions in flight."""
    start = time.perf_counter()
    with ThreadPoolExecutor(OPEN) as pool:
        turns = [(homes[number % len(homes)], f"t{number % 50}") for number in range(THROUGH)]
        list(pool.map(lambda turn: decide(*turn), turns))
    took = time.perf_counter() - start
    yield Figure(name=f"{len(homes)} nodes: decisions a second, {OPEN} open", value=f"{THROUGH / took:.1f}")


def _beside_etcd(took: list[float], puts: int) -> Figure:
    name = f"{BESIDE} nodes: a decision beside a put of etcd, p50"
    if why := lacks("etcd", "etcd-server"):
        return left_out(name, why)
    ours, theirs = percentile(took, 0.5), percentile(etcd.puts(BESIDE, puts, WARM_UP), 0.5)
    value = f"{milliseconds(ours)} / {milliseconds(theirs)}"
    return Figure(name=name, value=value, ratio=ours / theirs, aim=f"{AIM_OF_ETCD} ×", limit=LIMIT_OF_ETCD)
