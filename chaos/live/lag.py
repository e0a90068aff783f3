"""Computes the replication lag of writes from the nodes' traces.

A batch's lag is the time from when it is written until all other nodes have applied it. A batch that arrives in a
snapshot counts as applied when the snapshot is installed. The timestamps are comparable because all nodes run on one
machine. If a batch never reached some node, it has no lag value, and the `durability` check reports it.

Besides the workload's batches, nodes write internal ones, sometimes before the other nodes exist. Use the `only`
argument to restrict the result to the workload's batches.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Any

Line = Mapping[str, Any]  # of a node's trace file
Batches = Container[tuple[str, int]]  # each as its writer and its seq


@dataclass(frozen=True, slots=True, kw_only=True)
class Lag:
    """The median and maximum replication lag of one swarm's writes, in milliseconds."""

    median: int
    longest: int


def lags(traced: Mapping[str, Sequence[Line]], swarms: Sequence[str], only: Batches | None = None) -> dict[str, Lag]:
    """Return the median and maximum replication lag of each writer.

    A writer is omitted if none of its batches reached all other nodes.
    """
    found = waits(traced, swarms, only)
    return {writer: Lag(median=round(median(took)), longest=max(took)) for writer, took in found.items() if took}


def waits(
    traced: Mapping[str, Sequence[Line]], swarms: Sequence[str], only: Batches | None = None
) -> dict[str, list[int]]:
    """Return the lag of each batch, by writer."""
    had = {reader: _first_had(traced.get(reader, ())) for reader in swarms}
    found = {}
    for writer in swarms:
        written = [
            (line["term"], line["seq"], line["wall_ms"])
            for line in traced.get(writer, ())
            if line["kind"] == "batch_written" and (only is None or (writer, line["seq"]) in only)
        ]
        readers = [times.get(writer, {}) for reader, times in had.items() if reader != writer]
        found[writer] = [
            max(times[term, seq] for times in readers) - at
            for term, seq, at in written
            if readers and all((term, seq) in times for times in readers)
        ]
    return found


def _first_had(lines: Iterable[Line]) -> dict[str, dict[tuple[int, int], int]]:
    """Return the time at which a node first stored each batch, keyed by the log's owner and then by (term, seq)."""
    had: dict[str, dict[tuple[int, int], int]] = {}
    for line in lines:
        if line["kind"] in ("batch_applied", "snapshot_installed"):
            times = had.setdefault(line["swarm"], {})
            lowest = 1 if line["kind"] == "snapshot_installed" else line["seq"]
            for seq in range(lowest, line["seq"] + 1):
                times.setdefault((line["term"], seq), line["wall_ms"])
    return had
