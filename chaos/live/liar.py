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
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from bootstrap.home.home import Home
from bootstrap.run_options import RunOptions
from chaos.simulator.rules import Rules
from wire.ids import PeerId
from wire.rng import Rng
from wire.types import Channel

if TYPE_CHECKING:
    from mesh.runtime.loop import Network

RATE = 0.3  # the share of outgoing messages that are corrupted
_MYSELF = "liar"


class CorruptingNetwork:
    """Wraps a network and corrupts outgoing messages at `rate`. Incoming events are unchanged."""

    def __init__(self, network: Network, rng: Rng, rate: float = RATE) -> None:
        self._network = network
        self._rules = Rules(rng)
        self._rules.lies[_MYSELF] = rate

    def send(self, peer: PeerId, channel: Channel, message: bytes) -> None:
        for said in self._rules.spoken(_MYSELF, message):
            self._network.send(peer, channel, said)

    def publish(self, topic: str, message: bytes) -> None:
        for said in self._rules.spoken(_MYSELF, message):
            self._network.publish(topic, said)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._network, name)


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
