"""A fast path for small frames on a direct link, which bypasses py-libp2p's layers and tasks.

On the library's path, a message wakes one task to send it and three to receive it, which costs more than handling the
message. On the fast path, the sender writes directly to the socket, and the connection's read task passes each frame
directly to its stream's sink.

The bytes on the wire are the same. The fast path is used only while nothing is queued, so it never reorders data.
Everything else uses the library's path: large or split frames, control frames, a closed window, a relayed link, and
all errors.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from libp2p.security.noise.io import SIZE_NOISE_MESSAGE_LEN
from libp2p.stream_muxer.yamux.yamux import TYPE_DATA, YAMUX_HEADER_FORMAT

from mesh.runtime.hardening.tcp import _Stream
from wire.types import KIB

SMALL = 4 * KIB  # the largest frame on the fast path, in bytes
_HEADER = struct.Struct(YAMUX_HEADER_FORMAT)  # version, type, flags, stream, length
_OVERHEAD = SIZE_NOISE_MESSAGE_LEN + _HEADER.size + 16  # 16 bytes for Noise's authentication tag

Sink = Callable[[bytes], bool]  # takes the data of one Yamux frame, or changes nothing and returns False


class ShortPath:
    """The fast path of one Yamux connection, which runs over Noise and a hardened TCP stream."""

    def __init__(self, conn: Any, tcp: _Stream) -> None:
        self._conn = conn
        self._session = conn.secured_conn
        self._tcp = tcp
        self.sinks: dict[int, Sink] = {}  # by stream ID

    # writing

    def can_write(self, stream: Any) -> bool:
        """Return True if `write` may be called for `stream` right now."""
        muxed, conn = stream.muxed_stream, self._conn
        is_open = not (muxed.send_closed or muxed.closed or conn.event_shutting_down.is_set())
        return is_open and muxed.send_window >= SMALL and not conn._write_lock.locked() and not self._tcp.unsent

    def write(self, stream: Any, data: bytes) -> bool:
        """Write at most `SMALL` bytes without blocking. Return False if the caller must `drain` the remainder."""
        muxed = stream.muxed_stream
        muxed.send_window -= len(data)
        sealed = self._session.conn.encrypt(_HEADER.pack(0, TYPE_DATA, 0, muxed.stream_id, len(data)) + data)
        self._tcp.write_nowait(len(sealed).to_bytes(SIZE_NOISE_MESSAGE_LEN, "big") + sealed)
        return not self._tcp.unsent

    async def drain(self) -> None:
        """Write the bytes that the socket did not accept immediately. Raises the connection's errors."""
        async with self._conn._write_lock:
            await self._tcp.write(b"")

    # reading

    async def read_small_frames(self) -> None:
        """Read small frames and pass each to the callback (sink) registered for its stream.

        Return when a frame arrives that py-libp2p must handle itself.

        Call this only at a frame boundary.
        """
        session = self._session
        while self.sinks and session.low_watermark == session.high_watermark:  # no decrypted bytes are buffered
            ahead = await self._tcp.peek()
            size = SIZE_NOISE_MESSAGE_LEN + int.from_bytes(ahead[:SIZE_NOISE_MESSAGE_LEN], "big")
            if not _OVERHEAD < size <= min(len(ahead), _OVERHEAD + SMALL):
                return
            frame = session.conn.decrypt(self._tcp.take(size)[SIZE_NOISE_MESSAGE_LEN:])
            if not self._offer(frame):
                session._fill(frame)

    def _offer(self, frame: bytes) -> bool:
        _, kind, flags, stream_id, length = _HEADER.unpack_from(frame)
        if kind != TYPE_DATA or flags or length != len(frame) - _HEADER.size:
            return False
        conn = self._conn
        sink, muxed, news = self.sinks.get(stream_id), conn.streams.get(stream_id), conn.stream_events.get(stream_id)
        if sink is None or muxed is None or news is None or not news.statistics().tasks_waiting:
            return False  # a reader that is not waiting may still have earlier bytes to process
        read = getattr(muxed, "_zenmesh_read", 0) + length
        if 2 * read >= muxed.target_recv_window or not sink(frame[_HEADER.size :]):  # the reader renews the window
            return False
        muxed.recv_window, muxed._zenmesh_read = max(0, muxed.recv_window - length), read
        return True


def add_short_path(conn: Any) -> None:
    """Attach a `ShortPath` to a new Yamux connection, if the connection is direct."""
    below = conn.secured_conn
    for name in ("conn", "read_writer", "read_write_closer", "stream"):  # Noise, its packets, the raw connection, TCP
        below = getattr(below, name, None)
    conn.secured_conn._zenmesh_short_path = ShortPath(conn, below) if isinstance(below, _Stream) else None


def short_path_of(stream: Any) -> ShortPath | None:
    """Return the `ShortPath` of a stream's connection, or None if the connection is relayed."""
    path: ShortPath | None = stream.muxed_stream.conn.secured_conn._zenmesh_short_path
    return path


@contextmanager
def offering(stream: Any, sink: Sink) -> Iterator[None]:
    """Register `sink` to receive the small frames of `stream` directly, for the duration of the `with` block.

    A frame is offered to `sink` only while a task is waiting in `stream.read`.
    """
    path, stream_id = short_path_of(stream), stream.muxed_stream.stream_id
    sinks = {} if path is None else path.sinks
    sinks[stream_id] = sink
    try:
        yield
    finally:
        sinks.pop(stream_id, None)
