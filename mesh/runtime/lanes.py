"""Outbound queues: one ordered, bounded queue and one persistent stream (a `Lane`) per peer and channel.

Each stream is one-way. The sender opens it on first use and keeps it open. Streams on the JOIN channel are not kept
open, because the receiver allows only a few of them. Up to 50 messages that were queued during a write are sent as
one frame, so an idle queue adds no delay, and a busy one shares framing and compression.

What happens when a queue is full depends on its channel. MESH drops its oldest message, and anti-entropy later
repairs the loss. PRIORITY also drops its oldest message, since a late probe is useless. SYNC, BULK and JOIN must not
lose messages, so a full queue closes the link. PRIORITY messages that contain a block have their own queue and stream
(see `has_block`), so that they neither delay nor displace votes and probes.

During each round of the node loop, the queues are corked: they collect messages without sending them. When an idle
queue is uncorked with only a few small messages, they are written immediately, without waking the queue's task (see
`mesh.runtime.hardening.short_path`).

A write is never cancelled while the connection stays open, because that would leave half a frame on the connection.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import trio

from mesh.runtime.hardening.short_path import SMALL, ShortPath, short_path_of
from wire.frame import encode_frame
from wire.types import KIB, MIB, Channel

MESSAGES_PER_FRAME = 50
BYTES_PER_FRAME = MIB
FEW_BYTES = SMALL - 256  # maximum message bytes that fit the fast path, allowing for 50 CBOR heads
LARGE = 512 * KIB  # messages of at least this many bytes are encoded in a thread
BLOCK_ABOVE = 64 * KIB  # bytes; a larger message on PRIORITY carries a block, or is a long NEW_VIEW


@dataclass(frozen=True, slots=True, kw_only=True)
class LanePolicy:
    """The size limits of one outbound queue, and its behaviour when it is full."""

    messages: int
    size: int  # bytes
    lossy: bool
    compress: bool = True
    keep: bool = True  # keep the stream open when the queue is empty


POLICIES: dict[Channel, LanePolicy] = {
    Channel.PRIORITY: LanePolicy(messages=1024, size=MIB, lossy=True, compress=False),
    Channel.MESH: LanePolicy(messages=8192, size=16 * MIB, lossy=True),
    Channel.SYNC: LanePolicy(messages=8192, size=32 * MIB, lossy=False),
    Channel.BULK: LanePolicy(messages=64, size=16 * MIB, lossy=False),
    Channel.JOIN: LanePolicy(messages=16, size=256 * KIB, lossy=False, keep=False),
}
BLOCKS = LanePolicy(messages=16, size=8 * MIB, lossy=True, compress=False)


def has_block(channel: Channel, message: bytes) -> bool:
    """Return True if `message` is a PRIORITY message that is large enough to be sent on the separate block stream."""
    return channel is Channel.PRIORITY and len(message) > BLOCK_ABOVE


class Lane:
    """The outbound queue and stream for one peer and channel."""

    def __init__(self, channel: Channel, stats: Counter[str], blocks: bool = False) -> None:
        self._channel = channel
        self.blocks = blocks
        self._policy = BLOCKS if blocks else POLICIES[channel]
        self._stats = stats
        self._queue: deque[bytes] = deque()
        self._size = 0
        self._stream: Any = None
        self._writing = False
        self._to_drain: ShortPath | None = None  # the fast path that still has the rest of the last frame to write
        self._news = trio.Event()
        self._idle = trio.Event()

    def put(self, message: bytes, corked: bool = False) -> bool:
        """Queue a message. Return False if a lossless queue is full. If `corked`, sending waits for `uncork`."""
        if self.blocks and message in self._queue:
            return True  # the same message is still queued
        self._queue.append(message)
        self._size += len(message)
        while len(self._queue) > self._policy.messages or self._size > self._policy.size:
            if not self._policy.lossy:
                return False
            self._size -= len(self._queue.popleft())
            self._stats[f"dropped_{self._channel.name.lower()}"] += 1
        if not corked:
            self._news.set()
        return True

    def uncork(self) -> None:
        """Flush the queue: write a few small messages immediately if that cannot block, or else wake the writer."""
        is_few = 0 < len(self._queue) <= MESSAGES_PER_FRAME and self._size <= FEW_BYTES
        is_idle = self._policy.keep and self._stream is not None and not self._writing
        path = short_path_of(self._stream) if is_few and is_idle else None
        if path is not None and path.can_write(self._stream):
            frame = encode_frame(self._take(), compress=self._policy.compress)
            self._count(frame)
            if path.write(self._stream, frame):
                return
            self._to_drain, self._writing = path, True
        self._news.set()

    async def drained(self) -> None:
        """Wait until all messages queued so far have been written."""
        while self._queue or self._writing:
            self._idle = trio.Event()
            await self._idle.wait()

    async def run(self, open_stream: Callable[[], Awaitable[Any]]) -> None:
        """Write queued messages until cancelled. Raises the stream's errors.

        After cancelling this, the caller must close the connection, which may contain a partial frame.
        """
        while True:
            while not self._queue and self._to_drain is None:
                self._idle.set()
                self._news = trio.Event()
                await self._news.wait()
            self._writing = True
            if self._to_drain is not None:
                await self._to_drain.drain()
                self._to_drain = None
            else:
                self._stream = self._stream or await open_stream()
                await self._write_frame(self._stream)
            if not self._policy.keep and not self._queue:
                await self._stream.close()
                self._stream = None
            self._writing = False

    async def _write_frame(self, stream: Any) -> None:
        """Write the oldest queued messages as one frame.

        This is a separate method so that `run` does not keep the messages in memory while the queue is idle.
        """
        messages = self._take()
        encode = partial(encode_frame, messages, compress=self._policy.compress)
        # Compressing a large message is slow, so it runs in a thread.
        frame = encode() if len(messages[0]) < LARGE else await trio.to_thread.run_sync(encode)
        await stream.write(frame)
        self._count(frame)

    def _count(self, frame: bytes) -> None:
        self._stats["frames_sent"] += 1
        self._stats["bytes_sent"] += len(frame)

    def _take(self) -> list[bytes]:
        taken: list[bytes] = []
        size = 0
        while self._queue and len(taken) < MESSAGES_PER_FRAME:
            if taken and size + len(self._queue[0]) > BYTES_PER_FRAME:
                break
            message = self._queue.popleft()
            size += len(message)
            taken.append(message)
        self._size -= size
        return taken
