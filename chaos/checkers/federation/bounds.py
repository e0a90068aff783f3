"""Property S16: every buffer of a node stays within its stated limit, under any input."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from operator import attrgetter

from chaos.checkers.base import Checker
from chaos.simulator.host import Running
from chaos.simulator.process import MAX_INBOX
from chaos.simulator.world import World
from mesh.protocol.config import MeshConfig
from mesh.protocol.discovery.announcing import MAX_HELD, Announcing
from mesh.protocol.events import InEvent
from mesh.protocol.peers.links import CLOCK_SAMPLES
from mesh.protocol.replication.anti_entropy import AntiEntropy
from mesh.protocol.replication.sync_scheduler import MAX_ROOTS
from mesh.protocol.replication.writer import Writer

_SAMPLES = attrgetter("clock_offsets_ms")

# For each buffer: a function that returns its size, and one that returns its limit.
CAPS: dict[str, tuple[Callable[[Running], int], Callable[[MeshConfig], int]]] = {
    "inbox": (lambda process: len(process.inbox), lambda config: MAX_INBOX),
    "links": (lambda process: len(process.node.context.links), lambda config: config.max_links),
    "strangers": (lambda process: len(process.node.context.links.non_members()), lambda config: config.max_strangers),
    "contacts": (lambda process: len(process.node.context.dialer.contacts()), lambda config: config.max_book),
    "logs": (lambda process: len(process.node.context.replica.logs), lambda config: 4096),
    "clock samples for one link": (
        lambda process: max(map(len, map(_SAMPLES, process.node.context.links.all())), default=0),
        lambda config: CLOCK_SAMPLES,
    ),
    "foreign roots": (
        lambda process: process.node.services.find(AntiEntropy).scheduler.roots,
        lambda config: MAX_ROOTS,
    ),
    "discovered non-members": (
        lambda process: process.node.services.find(Announcing).held,
        lambda config: MAX_HELD,
    ),
    "pending writes": (lambda process: process.node.services.find(Writer).pending, attrgetter("max_pending_ops")),
}


class Bounds(Checker):
    """Checks buffer sizes after the first step of a process, and then periodically. `every` is the interval in steps.

    Sampling is sufficient: limits are enforced on insertion, so a buffer that exceeds its limit will still exceed it
    a few steps later.
    """

    name = "bounds"
    every = 16

    def stepped(self, world: World, process: Running, event: InEvent) -> Iterator[str]:
        for what, (count, cap) in CAPS.items():
            found, most = count(process), cap(process.node.context.config)
            if found > most:
                yield f"{found} {what} exceed the limit of {most}"
