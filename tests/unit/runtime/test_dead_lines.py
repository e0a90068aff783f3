"""A connection can be closed even if it accepts no more data."""

from __future__ import annotations

from typing import Any, cast

import pytest
import trio
import trio.testing
from libp2p.network.connection.exceptions import RawConnError
from libp2p.peer.id import ID
from libp2p.stream_muxer.yamux.yamux import Yamux, YamuxStream
from trio.testing import MockClock

from mesh.runtime.hardening.yamux import GO_AWAY_S, harden_yamux
from wire.types import MIB


class DeadLine:
    """A fake connection whose writes block until it is closed."""

    def __init__(self) -> None:
        self._closed = trio.Event()

    async def write(self, frame: bytes) -> None:
        await self._closed.wait()
        raise RawConnError("closed")

    async def close(self) -> None:
        self._closed.set()


async def test_connection_closes_even_if_a_writer_is_blocked(autojump_clock: MockClock) -> None:
    harden_yamux()
    muxer = Yamux(cast(Any, DeadLine()), ID(b"somebody"), is_initiator=True)
    stream = YamuxStream(1, muxer, True)
    stream.send_window = MIB

    async def write() -> None:
        with pytest.raises(RawConnError):
            await stream.write(bytes(MIB))

    with trio.fail_after(GO_AWAY_S + 1):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            await trio.testing.wait_all_tasks_blocked()
            await muxer.close()
    assert muxer.is_closed
