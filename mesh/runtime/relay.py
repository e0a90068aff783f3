"""Connections that are relayed through a third member or a relay server.

`mesh.protocol.peers.relaying` decides which peers may be relayed, and how many connections they may have.

    source ──target's peer ID──► carrier ──target's peer ID──► target
    source ◄──────── "" ──────── carrier ◄──────── "" ──────── target     or, instead of "", an error message
    source ◄═══════ the bytes of an ordinary connection ═════► target

Each string has a one-byte length prefix. The source and the target each give libp2p one half of a socket pair, which
libp2p upgrades like a TCP connection. Writes to a relay stream are shielded from cancellation. A cancelled write
would leave half a frame on the underlying connection, which other streams share.
"""

from __future__ import annotations

import contextlib
import socket
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

import trio
from libp2p.connection_types import ConnectionType
from libp2p.custom_types import TProtocol
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from mesh.protocol.peers.relaying import MAX_PIPES, RelayedLinks, relayed_address
from mesh.runtime.hardening.yamux import MAX_DATA
from mesh.runtime.reader import reset
from mesh.runtime.tokens import Tokens
from mesh.runtime.words import begin, read_prefixed_text, write_prefixed_text
from wire.ids import PeerId
from wire.types import MIB

RELAY = TProtocol("/zenmesh/relay/1")
ANSWER_S = 5.0
LINGER_S = 1.0  # time for the last bytes in one direction, after the other direction has closed
CHUNK = 4 * MAX_DATA  # whole frames: a remainder of a few bytes would need its own frame
CARRIED_S = 8 * MIB  # total bytes per second that a member relays
CARRIED_BURST = 8 * MIB


class Relay:
    """Opens and accepts relayed connections, and relays connections for other peers.

    This class relays only between peers for which `near` returns True: a node's directly linked members, or the nodes
    that a relay server has admitted. `carriers` decides which peers may relay this node's own connections, and
    defaults to `near`. `budgets` limit the number of bytes relayed.
    """

    def __init__(
        self,
        host: Any,
        near: Callable[[PeerId], bool],
        nursery: trio.Nursery,
        stats: Counter[str],
        carriers: Callable[[PeerId], bool] | None = None,
        max_pipes: int = MAX_PIPES,
        budgets: Sequence[Tokens] = (),
    ) -> None:
        self._host = host
        self._carries = carriers or near
        self._nursery = nursery
        self._stats = stats
        self._pipes = RelayedLinks(near, max_pipes)
        self._budgets = budgets or [Tokens(burst=CARRIED_BURST, rate=CARRIED_S)]
        host.set_stream_handler(RELAY, self._serve)

    @property
    def carried(self) -> int:
        return self._pipes.count

    async def connect(self, carrier: PeerId, target: PeerId) -> None:
        """Connect to `target` through the relaying peer `carrier`.

        Raises ConnectionError if either peer refuses, and the library's errors if the handshake fails.
        """
        if not self._carries(carrier):
            raise ConnectionError("there is no direct connection to the relaying peer")
        stream = await self._ask(carrier, target)
        if self._host.get_network().get_connections(ID.from_base58(target)):
            await reset(stream)
            raise ConnectionError("the peer connected to this node first")
        end, other = _pair()
        self._nursery.start_soon(self._pass, stream, other)
        try:
            raw = RawConnection(end, True, ConnectionType.RELAYED, [Multiaddr(relayed_address(carrier))])
            await self._host.get_network().upgrade_outbound_raw_conn(raw, ID.from_base58(target))
        except BaseException:
            await trio.aclose_forcefully(end.stream)
            raise

    async def _ask(self, peer: PeerId, target: PeerId) -> Any:
        """Open a stream to `peer`, and request a relayed connection to `target` on it. Raises ConnectionError."""
        stream = None
        try:
            stream = await begin(self._host, peer, RELAY, target)
            with trio.fail_after(ANSWER_S):
                refusal = await read_prefixed_text(stream)
        except BaseException as error:
            if stream is not None:
                await reset(stream)
            if isinstance(error, Exception):
                raise ConnectionError("it did not respond") from error
            raise
        if refusal:
            await reset(stream)
            raise ConnectionError(refusal)
        return stream

    async def _serve(self, stream: Any) -> None:
        """Handle a request for a relayed connection to this node or to another member."""
        peer = PeerId(str(stream.muxed_conn.peer_id))
        try:
            with trio.fail_after(ANSWER_S):
                target = PeerId(await read_prefixed_text(stream))
            if target == str(self._host.get_id()):
                await self._take(peer, stream)
            else:
                await self._carry(peer, target, stream)
        finally:
            await reset(stream)

    async def _take(self, carrier: PeerId, stream: Any) -> None:
        if not self._carries(carrier):
            await write_prefixed_text(stream, "only members can relay connections")
            return
        await write_prefixed_text(stream, "")
        end, other = _pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._pass, stream, other)
            address = Multiaddr(relayed_address(carrier))
            raw = RawConnection(end, False, ConnectionType.RELAYED, [address])
            await self._host.get_network().upgrade_inbound_raw_conn(raw, address)

    async def _carry(self, requester: PeerId, target: PeerId, stream: Any) -> None:
        refusal = self._pipes.open(requester, target)
        if refusal:
            self._stats["pipes_refused"] += 1
            await write_prefixed_text(stream, refusal)
            return
        try:
            try:
                onward = await self._ask(target, target)
            except ConnectionError as error:
                await write_prefixed_text(stream, str(error))
                return
            self._stats["pipes_carried"] += 1
            await write_prefixed_text(stream, "")
            await self._pass(stream, onward, self._budgets)
        finally:
            self._pipes.close(requester, target)

    async def _pass(self, one: Any, other: Any, budgets: Sequence[Tokens] = ()) -> None:
        try:
            async with trio.open_nursery() as flows:
                flows.start_soon(self._flow, one, other, budgets, flows.cancel_scope)
                flows.start_soon(self._flow, other, one, budgets, flows.cancel_scope)
        finally:
            for end in (one, other):
                if isinstance(end, TrioTCPStream):
                    end.stream.socket.close()
                else:
                    await reset(end)

    async def _flow(self, source: Any, sink: Any, budgets: Sequence[Tokens], both: trio.CancelScope) -> None:
        with contextlib.suppress(Exception):  # the library raises many different errors at the end of a stream
            while data := await source.read(CHUNK):
                if budgets:
                    self._stats["bytes_carried"] += len(data)
                    if wait := max(budget.take(len(data), trio.current_time()) for budget in budgets):
                        await trio.sleep(wait)
                with trio.CancelScope(shield=True):
                    await sink.write(data)
        both.deadline = trio.current_time() + LINGER_S
        with trio.CancelScope(shield=True), contextlib.suppress(Exception):
            await sink.close()


def _pair() -> tuple[TrioTCPStream, TrioTCPStream]:
    """Return both ends of a socket pair, wrapped as the library's TCP connections."""
    one, other = (trio.SocketStream(trio.socket.from_stdlib_socket(half)) for half in socket.socketpair())
    return TrioTCPStream(one), TrioTCPStream(other)
