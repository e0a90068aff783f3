"""Tests whether others can connect to this node: the node asks a member or a relay to dial back.

    node ──ports──► helper         "4150 40001": at most four
    node ◄──host─── helper         the address that the node's connection comes from; empty if it refuses
    node ◄──ports── helper         the ports on which the helper reached the node

The node cannot choose which host is dialled: the helper dials only the address that the request came from. The helper
rate-limits requests, and accepts them only from peers whose connections it is willing to relay. It reports a port
only if the requesting node itself answers on that port. The helper disconnects right after the Noise handshake, so
the test does not create or replace a link.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from typing import Any

import trio
from libp2p.custom_types import TProtocol
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID

from mesh.protocol.peers.reach import Reach, reach_of
from mesh.runtime.reader import reset
from mesh.runtime.tokens import Tokens
from mesh.runtime.words import begin, read_prefixed_text, write_prefixed_text
from wire.ids import PeerId
from zenmesh import results

DIAL_BACK = TProtocol("/zenmesh/dial-back/1")
MAX_PORTS = 4
MAX_HELPERS = 3
DIAL_S = 3.0
ANSWER_S = 8.0
BURST, PER_SECOND = 6, 0.1  # rate limit per requester


class DialBack:
    """The dial-back protocol, which tests whether a node accepts inbound connections.

    This class implements both sides. It asks other peers to dial this node, and it dials back any requesting peer for
    which `near(peer)` returns True.
    """

    def __init__(self, host: Any, near: Callable[[PeerId], bool], stats: Counter[str]) -> None:
        self._host = host
        self._near = near
        self._stats = stats
        self._paces: dict[PeerId, Tokens] = {}
        host.set_stream_handler(DIAL_BACK, self._serve)

    async def ask(self, helpers: Mapping[PeerId, str], ports: Iterable[int]) -> list[results.DialBack]:
        """Ask the `helpers` to dial this node on `ports`, and return one result per helper that responds.

        At most `MAX_HELPERS` are asked, preferring those with public addresses.
        """
        farthest = sorted(helpers, key=lambda peer: -list(Reach).index(reach_of(helpers[peer])))
        wanted = list(dict.fromkeys(ports))[:MAX_PORTS]
        rows: dict[PeerId, results.DialBack] = {}

        async def ask_one(peer: PeerId) -> None:
            with contextlib.suppress(Exception):  # the helper refuses
                seen, reached = await self._ask(peer, wanted)
                host = str(ip_address(seen.partition("%")[0]))
                rows[peer] = {"peer_id": peer, "seen_at": host, "ports": wanted, "reached": reached}

        async with trio.open_nursery() as nursery:
            for peer in farthest[:MAX_HELPERS]:
                nursery.start_soon(ask_one, peer)
        return [rows[peer] for peer in farthest if peer in rows]

    async def _ask(self, peer: PeerId, ports: list[int]) -> tuple[str, list[int]]:
        stream = await begin(self._host, peer, DIAL_BACK, " ".join(map(str, ports)))
        try:
            with trio.fail_after(ANSWER_S):
                seen, reached = await read_prefixed_text(stream), _ports(await read_prefixed_text(stream))
            return seen, [port for port in ports if port in reached]
        finally:
            await reset(stream)

    async def _serve(self, stream: Any) -> None:
        peer = PeerId(str(stream.muxed_conn.peer_id))
        try:
            with trio.fail_after(ANSWER_S):
                ports = _ports(await read_prefixed_text(stream))
            observed = stream.get_remote_address()
            host = observed[0] if observed and self._may_ask(peer) else ""
            reached: list[int] = []
            async with trio.open_nursery() as nursery:
                for port in ports if host else ():
                    nursery.start_soon(self._dial, peer, host, port, reached)
            await write_prefixed_text(stream, host)
            await write_prefixed_text(stream, " ".join(map(str, sorted(reached))))
            with trio.move_on_after(ANSWER_S), contextlib.suppress(Exception):
                await stream.read(1)  # wait for the requester to close: a reset would discard the response
        finally:
            await reset(stream)

    def _may_ask(self, peer: PeerId) -> bool:
        if not self._near(peer):
            return False
        now = trio.current_time()
        self._paces = {one: pace for one, pace in self._paces.items() if now < pace.at + BURST / PER_SECOND}
        return self._paces.setdefault(peer, Tokens(burst=BURST, rate=PER_SECOND, at=now)).try_take(now)

    async def _dial(self, peer: PeerId, host: str, port: int, reached: list[int]) -> None:
        self._stats["dials_back"] += 1
        with trio.move_on_after(DIAL_S), contextlib.suppress(Exception):
            async with await trio.open_tcp_stream(host, port) as plain:
                raw = RawConnection(TrioTCPStream(plain), True)
                await self._host.get_network().upgrader.upgrade_security(raw, True, ID.from_base58(peer))
                reached.append(port)


def _ports(text: str) -> list[int]:
    numbers = [int(word) for word in text.split() if word.isascii() and word.isdigit()]
    return [port for port in dict.fromkeys(numbers) if 0 < port <= 0xFFFF][:MAX_PORTS]
