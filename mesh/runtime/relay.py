"""Connections through a third member (`mesh.protocol.peers.relaying` says for whom, and how many).

    asker ──target's peer id──► carrier ──target's peer id──► target
    asker ◄──────── "" ──────── carrier ◄──────── "" ──────── target     or, instead of "", why not
    asker ◄═══════ the bytes of an ordinary connection ═════► target

Each word is a byte for its length, and text. The ends hand the library one half of a socket pair, and it upgrades
that as it does what TCP gives it. Writes on the stream of a link are shielded: one that is cancelled leaves half a
frame on the connection below, which carries more than this stream.
"""

from __future__ import annotations

import contextlib
import socket
from collections import Counter
from collections.abc import Callable
from typing import Any

import trio
from libp2p.connection_types import ConnectionType
from libp2p.custom_types import TProtocol
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.peer.id import ID
from multiaddr import Multiaddr

from mesh.protocol.peers.relaying import Pipes, through
from mesh.runtime.reader import reset
from mesh.runtime.tokens import Tokens
from wire.ids import PeerId
from wire.types import KIB, MIB

RELAY = TProtocol("/zenmesh/relay/1")
ANSWER_S = 5.0
LINGER_S = 1.0  # for the last words of the other direction, once one has ended
CHUNK = 64 * KIB
CARRIED_S = 8 * MIB  # bytes that a carrier passes on in a second, for all together
CARRIED_BURST = 8 * MIB


class Relay:
    """Asks for pipes, takes them, and carries those of others. `near`: a member with a direct link."""

    def __init__(self, host: Any, near: Callable[[PeerId], bool], nursery: trio.Nursery, stats: Counter[str]) -> None:
        self._host = host
        self._near = near
        self._nursery = nursery
        self._stats = stats
        self._pipes = Pipes(near)
        self._tokens = Tokens(burst=CARRIED_BURST, rate=CARRIED_S)
        host.set_stream_handler(RELAY, self._serve)

    async def connect(self, carrier: PeerId, target: PeerId) -> None:
        """Make a connection to `target` through `carrier`. Raises ConnectionError when one of them does not want it,
        and what the library raises when the handshake fails."""
        if not self._near(carrier):
            raise ConnectionError("there is no direct link to the carrier")
        stream = await self._ask(carrier, target)
        if self._host.get_network().get_connections(ID.from_base58(target)):
            await reset(stream)
            raise ConnectionError("it was faster to connect here")
        end, other = _pair()
        self._nursery.start_soon(self._pass, stream, other)
        try:
            raw = RawConnection(end, True, ConnectionType.RELAYED, [Multiaddr(through(carrier))])
            await self._host.get_network().upgrade_outbound_raw_conn(raw, ID.from_base58(target))
        except BaseException:
            await trio.aclose_forcefully(end.stream)
            raise

    async def _ask(self, peer: PeerId, target: PeerId) -> Any:
        """A stream to `peer` that leads to `target`. Raises ConnectionError."""
        stream = None
        try:
            with trio.CancelScope(shield=True):
                stream = await self._host.new_stream(ID.from_base58(peer), [RELAY])
                await _say(stream, target)
            with trio.fail_after(ANSWER_S):
                refusal = await _hear(stream)
        except BaseException as error:
            if stream is not None:
                await reset(stream)
            if isinstance(error, Exception):
                raise ConnectionError("it does not answer, or is of an older version") from error
            raise
        if refusal:
            await reset(stream)
            raise ConnectionError(refusal)
        return stream

    async def _serve(self, stream: Any) -> None:
        """Somebody asks for a pipe: to this node, or to another member."""
        peer = PeerId(str(stream.muxed_conn.peer_id))
        try:
            with trio.fail_after(ANSWER_S):
                target = PeerId(await _hear(stream))
            if target == str(self._host.get_id()):
                await self._take(peer, stream)
            else:
                await self._carry(peer, target, stream)
        finally:
            await reset(stream)

    async def _take(self, carrier: PeerId, stream: Any) -> None:
        """The other end of a pipe is here."""
        if not self._near(carrier):
            await _say(stream, "only members carry")
            return
        await _say(stream, "")
        end, other = _pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._pass, stream, other)
            address = Multiaddr(through(carrier))
            raw = RawConnection(end, False, ConnectionType.RELAYED, [address])
            await self._host.get_network().upgrade_inbound_raw_conn(raw, address)

    async def _carry(self, asker: PeerId, target: PeerId, stream: Any) -> None:
        """Pass on what two others say to each other, as long as they do."""
        refusal = self._pipes.open(asker, target)
        if refusal:
            self._stats["pipes_refused"] += 1
            await _say(stream, refusal)
            return
        try:
            try:
                onward = await self._ask(target, target)
            except ConnectionError as error:
                await _say(stream, str(error))
                return
            self._stats["pipes_carried"] += 1
            await _say(stream, "")
            await self._pass(stream, onward, self._tokens)
        finally:
            self._pipes.close(asker, target)

    async def _pass(self, one: Any, other: Any, tokens: Tokens | None = None) -> None:
        """Bytes both ways, until one side ends."""
        try:
            async with trio.open_nursery() as flows:
                flows.start_soon(self._flow, one, other, tokens, flows.cancel_scope)
                flows.start_soon(self._flow, other, one, tokens, flows.cancel_scope)
        finally:
            for end in (one, other):
                if isinstance(end, TrioTCPStream):
                    end.stream.socket.close()
                else:
                    await reset(end)

    async def _flow(self, source: Any, sink: Any, tokens: Tokens | None, both: trio.CancelScope) -> None:
        with contextlib.suppress(Exception):  # the library has many words for the end of a stream
            while data := await source.read(CHUNK):
                if tokens is not None:
                    self._stats["bytes_carried"] += len(data)
                    await trio.sleep(tokens.take(len(data), trio.current_time()))
                with trio.CancelScope(shield=True):
                    await sink.write(data)
        both.deadline = trio.current_time() + LINGER_S
        with trio.CancelScope(shield=True), contextlib.suppress(Exception):
            await sink.close()


def _pair() -> tuple[TrioTCPStream, TrioTCPStream]:
    """Two ends of a pipe, each as the library knows a TCP connection."""
    one, other = (trio.SocketStream(trio.socket.from_stdlib_socket(half)) for half in socket.socketpair())
    return TrioTCPStream(one), TrioTCPStream(other)


async def _say(stream: Any, text: str) -> None:
    """One word."""
    data = text.encode()[:255]
    await stream.write(bytes((len(data),)) + data)


async def _hear(stream: Any) -> str:
    """One word, and not a byte more. Raises what the stream raises, and UnicodeDecodeError."""
    (left,) = await stream.read(1)
    heard = b""
    while len(heard) < left:
        heard += await stream.read(left - len(heard))
    return heard.decode()
