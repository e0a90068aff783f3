"""A relay: a libp2p host that admits nodes by a token and carries links between them, as a member would.

    async with open_relay(config, seed) as relay:
        print(relay.addresses())

It knows no federation, keeps nothing, and sees only the encrypted bytes of the links (`mesh.runtime.relay`). It never
dials anybody, except an admitted node that asks for it (`mesh.runtime.dial_back`).
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from typing import Any

import trio
from libp2p.peer.id import ID

from mesh.protocol.peers.relay_address import admits
from mesh.protocol.peers.relay_io import FULL, REFUSED
from mesh.runtime.dial_back import DialBack
from mesh.runtime.hardening.yamux import hurry
from mesh.runtime.host import make_host, running
from mesh.runtime.interfaces import interface_addresses, routed, told
from mesh.runtime.relay import Relay
from mesh.runtime.relay_client import ADMISSION
from mesh.runtime.relay_server.listener import MAX_WAITING, RelayListener
from mesh.runtime.tokens import Tokens
from mesh.runtime.words import hear, say
from wire.ids import PeerId
from wire.types import GIB, MIB

SILENCE_S = 30.0  # a node that is silent this long is disconnected; it repeats its token every 5 s
LINGER_S = 1.0  # time for the node to read a refusal
SHOW_PAUSE_S = 0.05  # between two tokens of one node
DAY_S = 24 * 3600
COUNTERS = (
    "admissions",
    "bytes_carried",
    "connections_refused",
    "dials_back",
    "nodes_refused",
    "pipes_carried",
    "pipes_refused",
    "strangers_dropped",
    "tokens_refused",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class RelayConfig:
    """A relay's listen addresses, token and limits."""

    listen: tuple[str, ...]
    token: str = field(repr=False)
    max_nodes: int = 256
    max_links: int = 1024
    bytes_per_second: int = 100 * MIB
    bytes_per_day: int = 100 * GIB  # beyond it, links go on at the pace that this allows


@contextlib.asynccontextmanager
async def open_relay(config: RelayConfig, seed: bytes) -> AsyncIterator[RelayServer]:
    """Run a relay. Raises ConfigError if it cannot listen on an address, or Busy if that is temporary."""
    stats = Counter(dict.fromkeys(COUNTERS, 0))
    connections = 2 * config.max_nodes + MAX_WAITING  # a node's new connection may overlap with its old one
    listener = RelayListener(connections, stats)
    host = make_host(config.listen, seed, connections, stats, listener)
    async with trio.open_nursery() as nursery:
        server = RelayServer(config, host, listener, stats, nursery)
        async with running(host, config.listen):
            yield server
        nursery.cancel_scope.cancel()


class RelayServer:
    """Admits nodes by their token, and carries links between them."""

    def __init__(
        self, config: RelayConfig, host: Any, listener: RelayListener, stats: Counter[str], nursery: trio.Nursery
    ) -> None:
        self.stats = stats
        self.peer_id = PeerId(str(host.get_id()))
        self._config = config
        self._host = host
        self._listener = listener
        self._nodes: dict[PeerId, Any] = {}  # with the stream on which each shows its token
        now = trio.current_time()
        self._day = Tokens(burst=config.bytes_per_day, rate=config.bytes_per_day / DAY_S, at=now)
        second = Tokens(burst=config.bytes_per_second, rate=config.bytes_per_second, at=now)
        admitted = self._nodes.__contains__
        self._carrier = Relay(
            host, admitted, nursery, stats, lambda peer: False, config.max_links, (second, self._day)
        )
        DialBack(host, admitted, stats)
        host.set_stream_handler(ADMISSION, self._serve)

    def addresses(self) -> tuple[str, ...]:
        """Return the relay's addresses, as multiaddrs without /p2p/."""
        return told(map(str, self._host.get_transport_addrs()), interface_addresses(), routed())

    def gauges(self) -> dict[str, int]:
        """Return the current values for the metrics."""
        self._day.take(0, trio.current_time())
        return {
            "nodes": len(self._nodes),
            "links": self._carrier.carried,
            "strangers": self._listener.waiting,
            "day_budget_bytes": max(0, int(self._day.level)),
        }

    async def _serve(self, stream: Any) -> None:
        """Serve one node as long as it shows a good token. Then its connection ends, with all that it carried."""
        peer = PeerId(str(stream.muxed_conn.peer_id))
        hurry(stream)
        try:
            with contextlib.suppress(Exception):  # the library raises many different errors at the end of a stream
                while not (refusal := await self._judge(peer, stream)):
                    with trio.fail_after(SILENCE_S):
                        await say(stream, "")
                    await trio.sleep(SHOW_PAUSE_S)
                self._leave(peer, stream)
                with trio.move_on_after(LINGER_S):
                    await say(stream, refusal)
                    await stream.read(1)
        finally:
            self._leave(peer, stream)
            await self._hang_up(peer, lambda muxed: muxed is stream.muxed_conn)

    async def _judge(self, peer: PeerId, stream: Any) -> str:
        """Read a token and admit the node, or return the reason for refusing it."""
        with trio.fail_after(SILENCE_S):
            shown = await hear(stream)
        if not admits(self._config.token, shown, time.time()):
            self.stats["tokens_refused"] += 1
            return REFUSED
        if self._nodes.get(peer) is stream:
            return ""
        if peer not in self._nodes and len(self._nodes) >= self._config.max_nodes:
            self.stats["nodes_refused"] += 1
            return FULL
        self.stats["admissions"] += 1
        self._listener.admit(stream.get_remote_address())
        self._nodes[peer] = stream
        await self._hang_up(peer, lambda muxed: muxed is not stream.muxed_conn)  # close its older connections
        return ""

    def _leave(self, peer: PeerId, stream: Any) -> None:
        if self._nodes.get(peer) is stream:
            del self._nodes[peer]

    async def _hang_up(self, peer: PeerId, chosen: Callable[[Any], bool]) -> None:
        for connection in self._host.get_network().get_connections(ID.from_base58(peer)):
            if chosen(connection.muxed_conn):
                with contextlib.suppress(Exception):
                    await connection.close()
