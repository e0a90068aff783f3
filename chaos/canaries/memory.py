"""Injected bugs that let a buffer grow beyond its documented limit."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from mesh.protocol.messages import Ping
from mesh.protocol.peers.links import Link
from wire.time import Instant


class UnboundedBuffer(Rules):
    """Injected bug: a link keeps every sample of the peer's clock, so its buffer grows without limit."""

    def booted(self, process: Running) -> None:
        links = process.node.context.links
        answer_of = links.pong

        def keeping(_: object, link: Link, pong: Ping, wall_ms: int, now: Instant) -> bool:
            before = list(link.clock_offsets_ms)
            known = answer_of(link, pong, wall_ms, now)
            link.clock_offsets_ms[:0] = before[: len(before) + 1 - len(link.clock_offsets_ms)] if known else []
            return known

        plant(links.pong, keeping)
