"""The time until a write is readable on another of three real nodes, with writes sent back to back.

The baseline is a read on that node's control socket, which ends each measurement.
"""

from __future__ import annotations

import os
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from benchmarks.report import Figure, milliseconds, percentile
from tests.support.processes import Federation, Home

WRITES = 300
LIMIT = 25
MAX_RSS = 100_000_000
MAX_CPU = 0.05


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        writer, reader, _ = federation.form("alpha", "beta", "gamma")
        reads, writes = reads_and_writes(writer, reader)
    name, took = "a write is readable elsewhere", percentile(writes, 0.5)
    yield Figure(name=f"{name}, p50", value=milliseconds(took), ratio=took / percentile(reads, 0.5), limit=LIMIT)
    yield Figure(name=f"{name}, p99", value=milliseconds(percentile(writes, 0.99)), aim="< 300 ms")


def reads_and_writes(writer: Home, reader: Home) -> tuple[list[float], list[float]]:
    """Return the seconds of reads at `reader`, and of writes until they are readable there."""
    reads, writes = [], []
    for number in range(WRITES):
        key = f"latency{number % 50}"
        start = time.perf_counter()
        reader.get(key)
        read = time.perf_counter()
        writer.put(key, number)
        while reader.get(key).get(writer.name) != number:
            pass
        reads.append(read - start)
        writes.append(time.perf_counter() - read)
    return reads, writes


def cpu_seconds(pid: int) -> float:
    """CPU seconds that a process has used."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
