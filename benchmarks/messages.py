"""Watch and subscriber latency, writes in a loop, and batches of durable messages, on three real nodes.

The write loop is compared with the last release, and the batches with a three-node NATS JetStream. The two sides
take turns, so that both see the same load.

Both acknowledge a batch once two of the three nodes have it. zenmesh calls fsync on both nodes first. nats-server 2.9
acknowledges from the page cache and syncs every two minutes, so a power cut can lose acknowledged messages.
"""

from __future__ import annotations

import random
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from statistics import median

import zenmesh
from benchmarks import jetstream
from benchmarks.federations import MAX_RSS
from benchmarks.jetstream import BATCH, VALUE
from benchmarks.releases import chosen_release
from benchmarks.report import Figure, lacks, left_out, milliseconds, over, percentile
from tests.support import earlier, pypi
from tests.support.processes import Federation, Home, agree
from tests.support.releases import COMMITS, PREVIOUS

NAMES = "alpha", "beta", "gamma"
NATS_CLIENT = "nats-py==2.15.0"
SAMPLES, WRITES, BATCHES, ROUNDS = 200, 300, 10, 5
PAUSE_S = 0.02  # between two latency samples, so that each finds the reader waiting
PATIENCE_S = 60


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        homes = federation.govern(*NAMES)
        writer, reader = _clients(homes)
        messages = reader.subscribe("timed", timeout=PATIENCE_S)
        yield from _latency("a subscriber gets a message", _delays(partial(writer.publish, "timed"), messages))
        yield _batches(writer)
        if release := chosen_release(COMMITS[PREVIOUS]):
            launch = earlier.build(Path(directory, "release"), release).launch
            with Federation(Path(directory, "release"), launch) as old:
                yield from _memory(homes, old.govern(*NAMES, trusts_all=False), release)
        else:
            yield from _latency("a watch sees a write", _watch_delays(homes, SAMPLES))
        agree(homes)
        rss = max(home.status()["rss_bytes"] for home in homes) / 1e6
        yield Figure(name="the largest node afterwards", value=f"{rss:.0f} MB", broken=over(rss, MAX_RSS / 1e6, "MB"))


def _clients(homes: list[Home]) -> tuple[zenmesh.Client, zenmesh.Client]:
    return zenmesh.connect(homes[0].directory), zenmesh.connect(homes[1].directory)


def _delays(send: Callable[[int], None], received: Iterator[object], samples: int = SAMPLES) -> list[float]:
    """Return the seconds from the start of each `send` until another thread receives it."""

    def receive() -> float:
        next(received)
        return time.perf_counter()

    took, rng = [], random.Random(1)
    with ThreadPoolExecutor(1) as thread:
        for number in range(samples):
            arrival = thread.submit(receive)
            time.sleep(PAUSE_S * (1 + rng.random()))
            start = time.perf_counter()
            send(number)
            took.append(arrival.result() - start)
    return took


def _watch_delays(homes: list[Home], samples: int) -> list[float]:
    writer, reader = _clients(homes)
    return _delays(partial(writer.memory.put, "watched"), reader.memory.watch("watched"), samples)


def _latency(name: str, took: list[float]) -> Iterator[Figure]:
    yield Figure(name=f"{name}, p50", value=milliseconds(median(took)))
    yield Figure(name=f"{name}, p99", value=milliseconds(percentile(took, 0.99)), aim="< 50 ms")


def _memory(new: list[Home], old: list[Home], release: str) -> Iterator[Figure]:
    def write(homes: list[Home]) -> float:
        with zenmesh.connect(homes[0].directory) as node:
            start = time.perf_counter()
            for number in range(WRITES):
                node.memory.put(f"key{number % 50}", number)
            return time.perf_counter() - start

    def cpu_s() -> float:
        return sum(home.status()["cpu_s"] for home in new)

    yield from _latency("a watch sees a write", _watch_delays(new, SAMPLES))
    yield Figure(name=f"the same with {release}, p50", value=milliseconds(median(_watch_delays(old, SAMPLES // 10))))
    before = cpu_s()
    yield _compare(f"writes in a loop, beside {release}", WRITES, "1 ×", partial(write, new), partial(write, old))
    each = (cpu_s() - before) / (WRITES * (1 + ROUNDS))
    yield Figure(name="CPU time of one write, on all three nodes", value=milliseconds(each))


def _batches(writer: zenmesh.Client) -> Figure:
    name = f"replicated batches of {BATCH:,}, beside JetStream"
    if why := lacks("nats-server", "nats-server"):
        return left_out(name, why)

    def ours() -> float:
        start = time.perf_counter()
        for _ in range(BATCHES):
            writer.publish_many("bench", [VALUE] * BATCH, replicated=True)
        return time.perf_counter() - start

    command = [pypi.installed("nats", NATS_CLIENT), "-I", jetstream.__file__]
    with (
        tempfile.TemporaryDirectory() as directory,
        subprocess.Popen(command, cwd=directory, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program,
    ):

        def theirs() -> float:
            assert program.stdout is not None
            print(BATCHES, file=program.stdin, flush=True)
            return float(program.stdout.readline())

        return _compare(name, BATCHES * BATCH, "0.5 ×", ours, theirs)


def _compare(name: str, count: int, aim: str, ours: Callable[[], float], theirs: Callable[[], float]) -> Figure:
    """Time both sides in turn after a warm-up, and return the ratio of their rates. Higher is better."""
    rounds = [(ours(), theirs()) for _ in range(1 + ROUNDS)][1:]
    new, other = (count / median(times) for times in zip(*rounds, strict=True))
    return Figure(name=name, value=f"{new:,.0f} / {other:,.0f} a second", ratio=new / other, aim=f"at least {aim}")
