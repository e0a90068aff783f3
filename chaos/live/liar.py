"""A Byzantine member: runs the real node, and corrupts its outgoing messages.

    python -m chaos.live.liar --home HOME [--listen ADDRESS] [--trace FILE] [--mdns | --no-mdns]

The process has a member's keys, so its connections and signatures are valid. As in the simulator, a fraction of its
direct and gossip messages is altered, truncated, replayed or replaced by garbage. Only `zenmesh chaos live byzantine`
starts this module.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from bootstrap.home.home import Home
from bootstrap.run_options import RunOptions
from chaos.simulator.rules import Rules
from mesh.protocol.events import NetworkEvent
from wire.ids import PeerId
from wire.rng import Rng
from wire.types import Channel

if TYPE_CHECKING:
    from mesh.runtime.loop import Network

RATE = 0.3  # the share of outgoing messages that are corrupted


@dataclass(frozen=True, slots=True)
class _Speaker:
    name: str


_MYSELF = _Speaker("liar")


class CorruptingNetwork:
    """Wraps a network and corrupts outgoing messages at `rate`. Incoming events are unchanged."""

    def __init__(self, network: Network, rng: Rng, rate: float = RATE) -> None:
        self._network = network
        self._rules = Rules(rng)
        self._rules.lies[_MYSELF.name] = rate

    def send(self, peer: PeerId, channel: Channel, message: bytes) -> None:
        for said in self._rules.spoken(_MYSELF, message):
            self._network.send(peer, channel, said)

    def publish(self, topic: str, message: bytes) -> None:
        for said in self._rules.spoken(_MYSELF, message):
            self._network.publish(topic, said)

    async def receive(self) -> NetworkEvent:
        return await self._network.receive()

    def deliver_directly(self, take: Callable[[NetworkEvent], bool]) -> None:
        self._network.deliver_directly(take)

    def corked(self) -> AbstractContextManager[None]:
        return self._network.corked()

    def subscribe(self, topic: str) -> None:
        self._network.subscribe(topic)

    def dial(self, peer: PeerId, addresses: tuple[str, ...]) -> None:
        self._network.dial(peer, addresses)

    def disconnect(self, peer: PeerId, reason: str) -> None:
        self._network.disconnect(peer, reason)

    def set_trusted(self, peer: PeerId, trusted: bool) -> None:
        self._network.set_trusted(peer, trusted)


def main(arguments: Sequence[str]) -> None:
    """Run the Byzantine node until it is stopped."""
    parser = argparse.ArgumentParser(prog="liar")
    parser.add_argument("--home", type=Path, required=True)
    parser.add_argument("--listen", action="append", default=[])
    parser.add_argument("--trace", type=Path)
    parser.add_argument("--mdns", action=argparse.BooleanOptionalAction)
    told = parser.parse_args(arguments)
    options = RunOptions(listen=tuple(told.listen), trace=told.trace, mdns=told.mdns)

    from mesh.runtime.stubs import import_libp2p_lean

    import_libp2p_lean()  # must run before any module that it stubs is imported
    from bootstrap.daemon.daemon import run_daemon
    from mesh.runtime.allocator import one_arena

    one_arena()
    rng = Rng(os.urandom(32))
    run_daemon(Home.open(told.home), options, between=lambda network: CorruptingNetwork(network, rng))


if __name__ == "__main__":
    main(sys.argv[1:])
