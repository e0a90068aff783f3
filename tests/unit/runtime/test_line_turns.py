"""On a slow connection, probes overtake bulk data, and a write does not time out while data still flows."""

from __future__ import annotations

import struct
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
from libp2p.peer.id import ID
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux.yamux import HEADER_SIZE, YAMUX_HEADER_FORMAT, Yamux, YamuxStream
from trio.testing import MockClock

from mesh.runtime.hardening.yamux import MAX_DATA, WINDOW_S, harden_yamux, prioritize_stream
from wire.types import MIB

PHONE = 60_000  # bytes a second


class Line:
    """A secured connection with a limited rate. It records the time and stream of each frame."""

    def __init__(self, rate: float) -> None:
        self._rate = rate
        self.sent: list[tuple[float, int, int]] = []

    async def write(self, frame: bytes) -> None:
        await trio.sleep(len(frame) / self._rate)
        _, _, _, stream, size = struct.unpack(YAMUX_HEADER_FORMAT, frame[:HEADER_SIZE])
        self.sent.append((trio.current_time(), stream, size))

    def when(self, stream: YamuxStream) -> float:
        """The time at which the last frame of a stream was sent."""
        return max(at for at, number, _ in self.sent if number == stream.stream_id)


@pytest.fixture(autouse=True)
def _hardened() -> None:
    harden_yamux()


def streams(line: Line, count: int) -> list[YamuxStream]:
    muxer = Yamux(cast(Any, line), ID(b"somebody"), is_initiator=True)
    made = [YamuxStream(2 * number + 1, muxer, True) for number in range(count)]
    for stream in made:
        stream.send_window = MIB
    return made


async def test_a_probe_waits_for_one_small_frame_whatever_is_written_on_other_streams(
    autojump_clock: MockClock,
) -> None:
    line = Line(PHONE)
    probe, *bulk = streams(line, 4)
    prioritize_stream(SimpleNamespace(muxed_stream=probe))
    async with trio.open_nursery() as nursery:
        for stream in bulk:
            nursery.start_soon(stream.write, bytes(300_000))
        for _ in range(5):
            await trio.sleep(2.5)
            began = trio.current_time()
            await probe.write(b"ping")
            assert line.when(probe) - began < 0.1
    assert sum(size for _, _, size in line.sent) == 3 * 300_000 + 5 * 4


async def test_frames_are_large_on_a_fast_connection(autojump_clock: MockClock) -> None:
    line = Line(1e8)
    (stream,) = streams(line, 1)
    await stream.write(bytes(MIB))
    assert len(line.sent) == -(-MIB // MAX_DATA)


@pytest.mark.long
async def test_a_writer_waits_for_a_slow_reader_and_not_for_one_that_never_reads(autojump_clock: MockClock) -> None:
    line = Line(PHONE)
    (stream,) = streams(line, 1)
    stream.send_window = 0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stream.write, b"patience")
        await trio.sleep(WINDOW_S - 1)
        stream.send_window = 100
    assert line.sent
    stream.send_window = 0
    with pytest.raises(MuxedStreamError, match="not read any data"):
        await stream.write(b"patience")
    stream.closed = True
    with pytest.raises(MuxedStreamError, match="closed"):
        await stream.write(b"patience")
