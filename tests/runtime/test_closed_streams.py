"""A connection that lives long keeps nothing of its closed streams."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
import trio
from libp2p.custom_types import TProtocol
from libp2p.network.stream.exceptions import StreamError
from libp2p.peer.id import ID

from tests.support.bare_libp2p import within
from tests.support.endpoint import HONEST_SEEDS, open_station

PATIENCE_S = 60
SHORT = TProtocol("/short/1")


async def test_stream_reset_while_being_read_is_cleaned_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mesh.runtime.hardening.yamux.SWEEP_S", 0.05)
    reading, ended = trio.Event(), trio.Event()
    read: list[Any] = []

    async def serve(stream: Any) -> None:
        read.append(stream.muxed_stream)
        reading.set()
        with suppress(StreamError):
            await stream.read(1)
        ended.set()

    with within(PATIENCE_S):
        async with open_station(HONEST_SEEDS[0]) as one, open_station(HONEST_SEEDS[1]) as other:
            other.host.set_stream_handler(SHORT, serve)
            await one.link(other.address)
            stream = await one.host.new_stream(ID.from_base58(other.peer), [SHORT])
            await reading.wait()
            await stream.reset()
            await ended.wait()
            while read[0].stream_id in read[0].conn.stream_events:  # noqa: ASYNC110
                await trio.sleep(0.01)
            await one.converse(other.peer)
