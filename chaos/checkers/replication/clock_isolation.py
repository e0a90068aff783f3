"""Property S6: a wrong clock affects only its own node, and does not pull other nodes' timestamps into the future.

The checker reports a batch whose timestamp is far ahead of all three of these values:

- The previous timestamp in the same log. Timestamps never decrease, so they may stay in the future after a wrong
  clock is corrected.
- The node's own wall clock, which the node reads once a second.
- The median of all nodes' clocks. A node whose clock is slow may advance its timestamps to match the majority.
"""

from __future__ import annotations

from collections.abc import Iterator

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.world import World
from crdt.batch import parse
from crdt.ops import Author
from mesh.protocol.core.context import FUTURE_MS
from mesh.protocol.effects import Persist, RecordKind
from wire.time import hlc_wall_ms

MOST_MS = FUTURE_MS + 1_000  # the maximum error in a node's estimate of its peers' clocks


class ClockIsolation(Checker):
    """Checks the timestamp of each batch when its owner writes it."""

    name = "punctual"

    def __init__(self) -> None:
        self._last_ms: dict[Author, int] = {}

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        if record.kind is not RecordKind.BATCH:
            return
        signed = parse(record.body).signed
        context = process.node.context
        if signed.author.swarm != context.me.swarm:
            return
        stamp_ms = hlc_wall_ms(signed.header.hlc)
        jump, self._last_ms[signed.author] = stamp_ms - self._last_ms.get(signed.author, 0), stamp_ms
        ahead = stamp_ms - _clock_ms(world, process)
        if min(ahead, jump) <= MOST_MS:  # the usual case
            return
        clocks = sorted(_clock_ms(world, host.process) for host in world.hosts.values() if host.process is not None)
        ahead = min(ahead, stamp_ms - clocks[(len(clocks) - 1) // 2])
        if ahead > MOST_MS:
            yield f"the timestamp of batch {signed.header.seq} is {ahead} ms ahead of the node's clock"


def _clock_ms(world: World, process: Running) -> int:
    return process.node.context.wall_ms(process.host.clocks.monotonic(world.now))
