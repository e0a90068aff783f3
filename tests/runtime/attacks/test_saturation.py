"""A connection that is full in both directions does not deadlock: each side keeps reading."""

from __future__ import annotations

import random
import socket
import struct
from itertools import count, takewhile

import pytest
import trio
from libp2p.stream_muxer.yamux.yamux import FLAG_SYN, TYPE_PING, YAMUX_HEADER_FORMAT

from mesh.protocol.events import MessageReceived
from mesh.runtime.hardening import tcp
from mesh.runtime.hardening.yamux import MAX_REPLIES
from tests.support.bare_libp2p import within
from tests.support.endpoint import ECHO, HONEST_SEEDS, Endpoint, open_station
from wire.frame import pack_message
from wire.ids import PeerId
from wire.types import KIB, MIB, Channel, MessageType

PATIENCE_S = 120
LANES = (Channel.MESH, Channel.SYNC)
ROUNDS, AT_ONCE = 4, 6  # the messages in flight and their echoes fit the limits of a channel
SOCKET_BUFFER = 32 * KIB
INCOMPRESSIBLE = random.Random(1).randbytes(MIB)


async def talk(endpoint: Endpoint, peer: PeerId, lane: Channel) -> None:
    """Keep several large messages and their echoes in flight on a channel, until all echoes arrive."""
    for round_ in range(ROUNDS):
        texts = [b"%d.%d of %s" % (round_, number, endpoint.peer.encode()) for number in range(AT_ONCE)]
        messages = [pack_message(MessageType.HELLO, text + INCOMPRESSIBLE) for text in texts]
        for message in messages:
            endpoint.network.send(peer, lane, message)
        for message in messages:
            echo = pack_message(MessageType.HELLO, ECHO + message)
            await endpoint.until(MessageReceived, channel=lane, message=echo)


async def ping(endpoint: Endpoint, peer: PeerId, until: trio.Event) -> None:
    """Send Yamux pings until `until` is set, so that the peer's reader must write pongs. Never cancel a write.

    Each burst waits for an echo, which the peer writes after its pongs. Endless pings would be a flood, and the peer
    would rightly end the link once `MAX_REPLIES` pongs wait for room in its socket.
    """
    [link] = endpoint.links(peer)
    for burst in takewhile(lambda _: not until.is_set(), count()):
        for _ in range(MAX_REPLIES // 16):
            await link.muxed_conn._write_frame(struct.pack(YAMUX_HEADER_FORMAT, 0, TYPE_PING, FLAG_SYN, 0, 7))
        message = pack_message(MessageType.HELLO, b"burst %d" % burst)
        endpoint.network.send(peer, Channel.PRIORITY, message)
        await endpoint.until(MessageReceived, message=pack_message(MessageType.HELLO, ECHO + message))


@pytest.fixture
def small_buffers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the sockets fill up. The kernel would let their buffers grow beyond all data in flight."""
    init = tcp._Stream.__init__

    def init_small(self: tcp._Stream, stream: trio.SocketStream) -> None:
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            stream.setsockopt(socket.SOL_SOCKET, option, SOCKET_BUFFER)
        init(self, stream)

    monkeypatch.setattr(tcp._Stream, "__init__", init_small)


@pytest.mark.long
@pytest.mark.usefixtures("small_buffers")
async def test_pings_do_not_deadlock_a_link_that_is_full_in_both_directions() -> None:
    talked = trio.Event()
    with within(PATIENCE_S):
        async with open_station(HONEST_SEEDS[0]) as one, open_station(HONEST_SEEDS[1]) as other:
            await one.link(other.address)
            async with trio.open_nursery() as pings:
                pings.start_soon(ping, one, other.peer, talked)
                pings.start_soon(ping, other, one.peer, talked)
                async with trio.open_nursery() as talks:
                    for lane in LANES:
                        talks.start_soon(talk, one, other.peer, lane)
                        talks.start_soon(talk, other, one.peer, lane)
                talked.set()
            await one.converse(other.peer)
            await other.converse(one.peer)
