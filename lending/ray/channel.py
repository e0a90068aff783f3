"""Messages, requests and chunks multiplexed over one stream. The node and the worker use the same implementation.

Messages arrive in order. Each request is served by its own task. Large data is sent only in requests and replies,
which provides backpressure. Live output and log lines have no backpressure, so their sender must check `congested`
first.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec
import trio

from lending.common.threads import in_thread
from lending.ray.messages import READ_BYTES, Answer, GetChunks, RemoteError, decode, encode, take_frames
from lending.storage.chunks import ChunkStore, missing
from wire.errors import ZenmeshError
from zenmesh.common.manifest import CHUNK

BATCH = (4 << 20) // CHUNK  # chunks in one answer
BACKLOG_BYTES = 4 << 20  # a channel with this many unsent bytes is congested

Serve = Callable[[msgspec.Struct], Awaitable[object]]


class Channel:
    """One end of a channel.

    The other methods may be called only while `run` is running. When `run` ends, the calling tasks are cancelled.
    """

    def __init__(self, stream: trio.abc.Stream, chunks: ChunkStore) -> None:
        self._stream = stream
        self._chunks = chunks
        self._frames, self._unsent = trio.open_memory_channel[bytes](math.inf)
        self._backlog = 0
        self._numbers = itertools.count(1)
        self._waiting: dict[int, trio.MemorySendChannel[Answer]] = {}

    @property
    def congested(self) -> bool:
        """Whether the stream cannot keep up with the data being sent."""
        return self._backlog > BACKLOG_BYTES

    async def run(self, take: Callable[[msgspec.Struct], None], serve: Serve) -> None:
        """Read from the stream until it ends, passing each message to `take` and each request to `serve`."""
        received = bytearray()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write)
            with suppress(trio.BrokenResourceError):
                while part := await self._stream.receive_some(READ_BYTES):
                    received += part
                    for message, number in map(decode, take_frames(received)):
                        if not number:
                            take(message)
                        elif not isinstance(message, Answer):
                            nursery.start_soon(self._answer, serve, message, number)
                        elif waiting := self._waiting.pop(number, None):
                            waiting.send_nowait(message)
            nursery.cancel_scope.cancel()

    def send(self, message: msgspec.Struct, number: int = 0) -> None:
        """Send a message without blocking."""
        self._frames.send_nowait(frame := encode(message, number))
        self._backlog += len(frame)

    async def ask(self, request: msgspec.Struct) -> Any:
        """Send a request and return its answer. Raises RemoteError."""
        number = next(self._numbers)
        self._waiting[number], answers = trio.open_memory_channel[Answer](1)
        self.send(request, number)
        try:
            answer = await answers.receive()
        finally:
            self._waiting.pop(number, None)
        if answer.error:
            raise RemoteError(answer.error)
        return answer.value

    async def fetch(self, *roots: bytes | None) -> None:
        """Fetch the missing chunks of these directories, and make them durable. Raises ZenmeshError."""
        for root in filter(None, roots):
            while lacking := await in_thread(missing, root, self._chunks):
                for start in range(0, len(lacking), BATCH):
                    names = lacking[start : start + BATCH]
                    await in_thread(self._keep, names, await self.ask(GetChunks(names)))
            await in_thread(self._chunks.settle)

    def _keep(self, names: list[bytes], chunks: list[bytes]) -> None:
        for name, chunk in zip(names, chunks, strict=True):
            self._chunks.put(chunk, name)

    async def _answer(self, serve: Serve, request: msgspec.Struct, number: int) -> None:
        try:
            if isinstance(request, GetChunks):
                answer = Answer(await in_thread(list, map(self._chunks.get, request.names[:BATCH])))
            else:
                answer = Answer(await serve(request))
        except (OSError, ZenmeshError) as error:
            answer = Answer(error=str(error) or type(error).__name__)
        self.send(answer, number)

    async def _write(self) -> None:
        with suppress(trio.BrokenResourceError):
            async for frame in self._unsent:
                self._backlog -= len(frame)
                await self._stream.send_all(frame)
