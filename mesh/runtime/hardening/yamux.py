"""Patches py-libp2p's Yamux to prevent deadlocks and unbounded buffering, and to let probes overtake bulk data.

The library's read loop responds to pings and new streams by writing, and waits for that write. If both directions are
saturated, the two peers' read loops wait for each other forever. With the patch, a separate task performs such
writes. If more than `MAX_REPLIES` such writes pile up, the peer has stopped reading, and is disconnected.

The library does not enforce the receive window. With the patch, a connection is closed if a data frame would take its
unread data over `MAX_UNREAD`. The maximum stream window is also reduced, so that well-behaved peers stay far below
that limit.

The library's largest frames are 17 bytes too big for one Noise message, so each needs two messages. With the patch,
every frame fits into one. The library also sends a window update after each read, which costs more than a consensus
message of a few hundred bytes. With the patch, an update is sent once half of the window has been read, as in the Go
implementation.

On a slow network, each frame waits for everything written before it. With the patch, control frames and the frames of
urgent streams (see `prioritize_stream`) wait for at most one ordinary frame. Ordinary frames are made small enough to
be sent within `FRAME_S` seconds.

The library fails a write if the window stays closed for five seconds. That is too short on a shared network, so the
patch waits for `WINDOW_S`.

The library sends GO_AWAY before it closes a connection. On a dead connection with a full buffer, that write blocks
until the kernel times out, which delays the next dial. With the patch, the socket is closed after `GO_AWAY_S`.
"""

from __future__ import annotations

import contextlib
import struct
from typing import Any

import trio
from libp2p.io.utils import read_exactly
from libp2p.network.connection.exceptions import RawConnError
from libp2p.network.stream.net_stream import NetStream
from libp2p.security.noise.io import MAX_PLAINTEXT_LENGTH
from libp2p.stream_muxer.exceptions import MuxedStreamError
from libp2p.stream_muxer.yamux import yamux
from libp2p.stream_muxer.yamux.yamux import HEADER_SIZE, TYPE_DATA, YAMUX_HEADER_FORMAT, Yamux, YamuxStream

from mesh.runtime.hardening.locks import EagerLock
from mesh.runtime.hardening.short_path import add_short_path
from wire.types import KIB, MIB

MAX_REPLIES = 1024  # control frames waiting to be written
MAX_WINDOW = MIB  # bytes that a peer may send ahead on one stream
MAX_UNREAD = 16 * MIB  # bytes in the unread streams of one connection
MAX_DATA = MAX_PLAINTEXT_LENGTH - HEADER_SIZE  # bytes of one frame
MIN_DATA = 4 * KIB
FRAME_S = 0.05
WINDOW_S = 60.0
WINDOW_POLL_S = 0.01
BODY_S = 60.0  # the timeout for a frame's body, measured from its header
GO_AWAY_S = 1.0
SWEEP_S = 30
RTT_S = 600  # the interval between Yamux pings, which only tune the window and add traffic to every idle link

_init = Yamux.__init__
_close = Yamux.close
_init_stream = NetStream.__init__
_handle_incoming = Yamux.handle_incoming
_release = YamuxStream._auto_tune_and_send_window_update


def prioritize_stream(stream: Any) -> None:
    """Give this stream's writes priority over the other streams of its connection."""
    muxed = stream.muxed_stream
    muxed.conn._zenmesh_urgent.add(muxed.stream_id)


def _init_with_turns(self: Any, *args: Any, **named: Any) -> None:
    _init(self, *args, **named)
    self.streams_lock, self._write_lock = EagerLock(), EagerLock()
    self._zenmesh_urgent = set()
    self._zenmesh_turn = EagerLock()  # normal streams take this first, so only one of them waits for the write lock
    self._zenmesh_data = MAX_DATA  # the current maximum frame size, in bytes
    add_short_path(self)


def _init_stream_eagerly(self: Any, *args: Any, **named: Any) -> None:
    _init_stream(self, *args, **named)
    self._state_lock = EagerLock()


async def _write_in_parts(self: Any, data: bytes) -> None:
    conn, sent = self.conn, 0
    while sent < len(data):
        if self.send_window <= 0 or self.send_closed or self.closed:
            await _window(self)
        if self.stream_id in conn._zenmesh_urgent:
            sent += await _write_part(self, data, sent)
            continue
        async with conn._zenmesh_turn:
            began = trio.current_time()
            size = await _write_part(self, data, sent)
            took = trio.current_time() - began
        sent += size
        if took > FRAME_S:
            conn._zenmesh_data = max(MIN_DATA, size // 2)
        elif 4 * took < FRAME_S:
            conn._zenmesh_data = min(MAX_DATA, 2 * conn._zenmesh_data)


async def _write_part(self: Any, data: bytes, start: int) -> int:
    part = data[start : start + min(self.send_window, self.conn._zenmesh_data)]
    self.send_window -= len(part)
    await self.conn._write_frame(struct.pack(YAMUX_HEADER_FORMAT, 0, TYPE_DATA, 0, self.stream_id, len(part)) + part)
    return len(part)


async def _window(self: Any) -> None:
    """Wait until the stream's send window opens. Raises MuxedStreamError if it closes or times out."""
    with trio.move_on_after(WINDOW_S):
        while True:
            if self.send_closed or self.closed:
                raise MuxedStreamError("the stream is closed")
            if self.send_window > 0:
                return
            await trio.sleep(WINDOW_POLL_S)
    raise MuxedStreamError(f"the peer has not read any data for {WINDOW_S:g} s")


async def _write_frame(self: Any, data: bytes) -> None:
    async with self._write_lock:
        await self.secured_conn.write(data)


async def _write_later(self: Any, data: bytes) -> None:
    try:
        await _write_frame(self, data)
    except Exception:
        pass  # the connection is closing, and its read loop reports that
    finally:
        self._zenmesh_replies -= 1


async def _write_frame_without_waiting(self: Any, data: bytes) -> None:
    reader = getattr(self, "_zenmesh_reader", None)
    if trio.lowlevel.current_task() is not reader or self._nursery is None:
        await _write_frame(self, data)
        return
    if self._zenmesh_replies >= MAX_REPLIES:
        raise RawConnError("the peer is not reading the replies to its control frames")
    self._zenmesh_replies += 1
    self._nursery.start_soon(_write_later, self, data)


async def _remember_reader(self: Any) -> None:
    self._zenmesh_reader, self._zenmesh_replies = trio.lowlevel.current_task(), 0
    await _handle_incoming(self)


async def _read_data_body_if_room(self: Any, length: int) -> Any:
    if sum(map(len, self.stream_buffers.values())) + length > MAX_UNREAD:
        raise trio.TooSlowError  # the only error at this point that closes the connection rather than just the stream
    session = self.secured_conn
    if length <= session.high_watermark - session.low_watermark:  # it came with its header, and needs no timeout
        return await session.read(length)
    with trio.fail_after(BODY_S):
        return await read_exactly(session, length)


async def _read_header(session: Any, size: int) -> Any:
    """Read a frame header, first passing any small frames to the fast path.

    This replaces the `read_exactly` function in the library's Yamux module. Frame bodies are read by the patched
    `_read_data_body`, so the only remaining calls are for headers.
    """
    if path := getattr(session, "_zenmesh_short_path", None):
        await path.read_small_frames()
    return await read_exactly(session, size)


async def _release_by_halves(self: Any, *, bytes_read: int = 0) -> None:
    self._zenmesh_read = getattr(self, "_zenmesh_read", 0) + bytes_read
    if 2 * self._zenmesh_read >= self.target_recv_window:
        read, self._zenmesh_read = self._zenmesh_read, 0
        await _release(self, bytes_read=read)


async def _sweep_together(self: Any) -> None:
    """Forget closed streams periodically. All connections sweep at the same moment, so the node wakes only once."""
    while not self.event_shutting_down.is_set():
        with trio.move_on_at((trio.current_time() // SWEEP_S + 1) * SWEEP_S):
            await self.event_shutting_down.wait()
        async with self.streams_lock:
            self._sweep_stale_streams()
            self._zenmesh_urgent &= set(self.streams)
            # A waking reader may have re-added its event.
            for gone in self.stream_events.keys() - self.streams.keys():
                self.stream_events.pop(gone).set()


async def _close_in_time(self: Any, *code: int) -> None:
    async def hang_up() -> None:
        await trio.sleep(GO_AWAY_S)
        with contextlib.suppress(Exception):
            await self.secured_conn.close()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(hang_up)
        await _close(self, *code)
        nursery.cancel_scope.cancel()


def harden_yamux() -> None:
    """Patch the methods and limits of py-libp2p's Yamux, for the whole process."""
    Yamux.__init__ = _init_with_turns
    YamuxStream.write = _write_in_parts
    YamuxStream._auto_tune_and_send_window_update = _release_by_halves
    NetStream.__init__ = _init_stream_eagerly
    Yamux._stale_stream_sweeper = _sweep_together
    Yamux.close = _close_in_time
    Yamux._write_frame = _write_frame_without_waiting
    Yamux.handle_incoming = _remember_reader
    Yamux._read_data_body = _read_data_body_if_room
    yamux.read_exactly = _read_header
    yamux.RTT_MEASURE_INTERVAL = RTT_S
    yamux.MAX_WINDOW_SIZE = MAX_WINDOW
    yamux.MAX_MESSAGE_SIZE = MAX_PLAINTEXT_LENGTH
