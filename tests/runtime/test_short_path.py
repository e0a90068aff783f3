"""Small frames on the short path keep their order, the window and the limits of the library's path."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest
import trio
import trio.testing

from mesh.protocol.events import MessageReceived, NetworkEvent, PeerDown
from mesh.runtime.hardening import tcp
from mesh.runtime.hardening.short_path import SMALL
from mesh.runtime.inbox import Inbox
from mesh.runtime.lanes import Lane
from mesh.runtime.reader import MEMBER_BURST, Bucket, Reader
from tests.support.bare_libp2p import within
from tests.support.endpoint import ECHO, Endpoint, open_station
from wire.frame import encode_frame, pack_message
from wire.ids import PeerId
from wire.types import Channel, MessageType

PATIENCE_S = 60
PEER = PeerId("a peer")
FRAME = encode_frame([pack_message(MessageType.HELLO, b"small")])


@asynccontextmanager
async def linked() -> AsyncIterator[tuple[Endpoint, Endpoint]]:
    with within(PATIENCE_S):
        async with open_station(200) as one, open_station(201) as other:
            await one.converse(await one.link(other.address))
            await trio.testing.wait_all_tasks_blocked()
            other.events.clear()
            yield one, other


def message_of(content: bytes) -> bytes:
    return pack_message(MessageType.HELLO, ECHO + content)  # nobody answers an echo


def heard(endpoint: Endpoint) -> list[bytes]:
    return [event.message for event in endpoint.events if isinstance(event, MessageReceived)]


async def test_corked_messages_share_a_frame_without_waking_channel_or_reader(monkeypatch) -> None:
    async with linked() as (one, other):
        monkeypatch.delattr(Lane, "_write_frame")
        monkeypatch.delattr(Reader, "_exactly")
        messages, before = [message_of(b"1"), message_of(b"2")], one.network.stats["frames_sent"]
        with one.network.corked():
            for message in messages:
                one.network.send(other.peer, Channel.MESH, message)
        assert one.network.stats["frames_sent"] == before + 1
        await other.until(MessageReceived, message=messages[-1])
        assert heard(other) == messages


@pytest.mark.long
@pytest.mark.parametrize(
    "takes", [(0, 1, 100, SMALL, SMALL, SMALL), (2 * SMALL,)], ids=["a full socket", "an empty one"]
)
async def test_both_paths_together_keep_the_order_over_many_windows(monkeypatch, takes: tuple[int, ...]) -> None:
    rng = random.Random(1)
    sizes = [rng.choice((10, 1000, 3000, 3000, 3000, 3000, 3 * SMALL)) for _ in range(200)]
    messages = [message_of(rng.randbytes(size)) for size in sizes]
    monkeypatch.setattr(
        tcp, "os", SimpleNamespace(read=os.read, write=lambda to, data: os.write(to, data[: rng.choice(takes)]))
    )
    async with linked() as (one, other):
        for message in messages:
            with one.network.corked():
                one.network.send(other.peer, Channel.MESH, message)
            for _ in range(rng.randrange(8)):
                await trio.lowlevel.checkpoint()
        await other.until(MessageReceived, message=messages[-1])
        assert heard(other) == messages
        assert not [event for event in one.events + other.events if isinstance(event, PeerDown)]


async def test_a_write_to_a_closed_socket_ends_the_link() -> None:
    async with linked() as (one, other):
        for stream in one.network._host.tcp._streams:
            stream.stream.socket.close()
        with one.network.corked():
            one.network.send(other.peer, Channel.MESH, message_of(b"lost"))
        await one.until(PeerDown, peer=other.peer)


def reader_of(inbox: Inbox, channel: Channel = Channel.MESH, trusted: bool = True) -> Reader:
    return Reader(PEER, channel, inbox, Counter(), lambda: trusted, lambda: True)


async def test_short_path_handles_at_most_one_burst(mock_clock: trio.testing.MockClock) -> None:
    inbox, bucket = Inbox(), Bucket()
    inbox.take = lambda event: True
    assert sum(reader_of(inbox).take_now(FRAME, bucket) for _ in range(2 * MEMBER_BURST)) == MEMBER_BURST


async def test_short_path_leaves_unusual_input_to_the_reader() -> None:
    inbox, bomb = Inbox(), encode_frame([pack_message(MessageType.HELLO, bytes(2 * SMALL))])
    assert not reader_of(inbox, trusted=False).take_now(FRAME, Bucket())
    assert not reader_of(inbox, Channel.JOIN).take_now(FRAME, Bucket())
    for frame in (b"", bytes(4), FRAME[:-1], FRAME + FRAME, FRAME[:4] + bytes(len(FRAME) - 4), bomb):
        assert not reader_of(inbox).take_now(frame, Bucket())
    assert inbox.is_empty
    assert reader_of(inbox).take_now(FRAME, Bucket())
    assert not reader_of(inbox).take_now(FRAME, Bucket()), "the node has not taken the first yet"


async def test_events_are_not_delivered_ahead_of_queued_ones() -> None:
    inbox, taken = Inbox(), list[NetworkEvent]()
    first, second, third = (PeerDown(peer=PEER, reason=reason) for reason in "123")
    inbox.post(PEER, first)
    inbox.take = lambda event: taken.append(event) is None
    inbox.post(PEER, second)
    assert [await inbox.get(), await inbox.get()] == [first, second]
    inbox.post(PEER, third)
    assert (taken, inbox.events) == ([third], 0)
