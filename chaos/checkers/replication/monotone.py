"""Property S6: the chain's height, log heads and a node's own timestamps never decrease.

For the chain's height and the heads of unforked logs, this holds during the lifetime of a process. For a host's own
log, it also holds across restarts, unless the host's disk was lost or rolled back.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from chaos.checkers.base import Checker, PerProcess
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.batch import parse
from crdt.ops import Author
from crdt.owner_log import Flag
from crdt.replica import Row
from mesh.protocol.effects import Persist, RecordKind
from wire.ids import SwarmId


@dataclass(slots=True)
class _Seen:
    """The highest chain height and log heads seen in one process."""

    height: int = 0
    heads: dict[Author, Row] = field(default_factory=dict)


class Monotone(Checker):
    """Checks that chain heights, log heads and timestamps never decrease, by recording the highest values seen."""

    name = "monotone"

    def __init__(self) -> None:
        self._seen: PerProcess[_Seen] = PerProcess(_Seen)
        self._own: dict[Author, dict[int, int]] = {}  # the timestamps of each author's durable batches, by seq

    def grew(self, world: World, process: Running) -> Iterator[str]:
        height = process.node.context.chain.height
        seen = self._seen.of(process)
        if height < seen.height:
            yield f"the chain went from height {seen.height} back to {height}"
        seen.height = height

    def changed(self, world: World, process: Running, rows: Sequence[Row]) -> Iterator[str]:
        heads = self._seen.of(process).heads
        for row in rows:
            before = heads.get(row.author)
            if before is not None and row.seq < before.seq and row.flag is Flag.LIVE:
                yield f"{world.owner(row.swarm).name}'s log went back from batch {before.seq} to {row.seq}"
            heads[row.author] = row

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is not RecordKind.BATCH:
            return
        header = parse(record.body).signed.header
        author = Author(SwarmId(header.swarm), header.term)
        owner = world.owner(header.swarm)
        if author != process.node.context.me.author or not owner.honest or owner.rotten:
            return  # a corrupted batch may be rewritten once all peers confirm that they lack it
        known = self._own.setdefault(author, {})
        if header.seq in known:  # fetched back from peers after disk damage
            if known[header.seq] != header.hlc:
                yield (
                    f"the timestamp of the node's batch {header.seq} changed from {known[header.seq]} to {header.hlc}"
                )
            return
        seq = max(known, default=0)
        if header.seq < seq or header.hlc <= known.get(seq, 0):
            yield (
                f"the node's batch {header.seq} (timestamp {header.hlc}) is out of order after batch {seq} (timestamp"
                f" {known[seq]})"
            )
        known[header.seq] = header.hlc
