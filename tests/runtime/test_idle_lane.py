"""A node has several lanes to each member, so an idle one must hold nothing."""

import sys
from collections import Counter
from types import SimpleNamespace

import trio

from mesh.runtime.lanes import Lane
from wire.ids import PeerId
from wire.types import Channel


async def test_a_written_message_is_released():
    message, written = bytes(range(200)), []
    references = sys.getrefcount(message)

    async def write(frame):
        written.append(frame)

    async def open_stream():
        return SimpleNamespace(write=write)

    lane = Lane(PeerId("peer"), Channel.BULK, Counter())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lane.run, open_stream)
        lane.put(message)
        await lane.drained()
        left = sys.getrefcount(message)
        nursery.cancel_scope.cancel()

    assert message in written[0]
    assert left == references
