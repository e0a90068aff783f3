"""A channel batches queued messages. A node has several per member, so an idle one must not hold memory."""

import sys
from collections import Counter
from types import SimpleNamespace

import cbor2
import trio

from mesh.runtime.lanes import Lane
from wire.types import Channel


async def test_a_written_message_is_released():
    message, written = bytes(range(200)), []
    references = sys.getrefcount(message)

    async def write(frame):
        written.append(frame)

    async def open_stream():
        return SimpleNamespace(write=write)

    lane = Lane(Channel.BULK, Counter())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lane.run, open_stream)
        lane.put(message)
        await lane.drained()
        left = sys.getrefcount(message)
        nursery.cancel_scope.cancel()

    assert message in written[0]
    assert left == references


async def test_waiting_messages_leave_in_frames_of_fifty():
    written = []

    async def write(frame):
        written.append(len(cbor2.loads(frame[5:])))  # after the length and the flag

    async def open_stream():
        return SimpleNamespace(write=write)

    lane = Lane(Channel.PRIORITY, Counter())
    for number in range(120):
        lane.put(bytes([number]))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lane.run, open_stream)
        await lane.drained()
        nursery.cancel_scope.cancel()

    assert written == [50, 50, 20]
