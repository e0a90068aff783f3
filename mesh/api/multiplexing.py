"""Serves multiplexed connections, so that a request needs no connection of its own.

The format is described in `zenmesh.common.frames`. The responses that are ready together are sent in one write.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import groupby
from typing import NamedTuple

import trio

from mesh.protocol.core.last_copy import LARGE
from zenmesh.common import frames

Response = tuple[int, bytes]  # the HTTP status and the body
_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
_WRITE_BYTES = 1024 * 1024  # the send timeout applies to this much, however many responses are ready


def join_small(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Join consecutive small parts, to save writes. A large one is not copied, since many responses may share it."""
    for is_large, group in groupby(parts, lambda part: len(part) >= LARGE):
        run = list(group)
        yield from run if is_large else [b"".join(run)]


class Started(NamedTuple):
    """A request in progress. After its `deadline`, it is withdrawn, and `timed_out` supplies the response."""

    withdraw: Callable[[], None]
    deadline: float = math.inf
    timed_out: Callable[[], Response] | None = None


@dataclass(slots=True, kw_only=True)
class Multiplexer:
    """Passes each request's path and body to `start`, or if that returns None, to `answer` in a new trio task.

    `start` delivers its response to a callback, because a task costs more than the rest of a request's handling.
    """

    start: Callable[[str, bytes, Callable[[Response], None]], Started | None]
    answer: Callable[[str, bytes], Awaitable[Response]]
    busy: Response  # the response to requests beyond `max_requests`
    max_requests: int
    max_body: int
    send_timeout_s: float
    check_s: float  # interval for checking the deadlines
    requests: int = 0  # on all connections, until their responses have been sent

    async def serve(self, stream: trio.SocketStream, received: bytes) -> None:
        """Serve a connection until the client closes it, sends a malformed frame, or stops reading."""
        async with trio.open_nursery() as nursery:
            await _Connection(self, stream, nursery).serve(bytearray(received))


class _Connection:
    def __init__(self, multiplexer: Multiplexer, stream: trio.SocketStream, nursery: trio.Nursery) -> None:
        self._multiplexer = multiplexer
        self._stream = stream
        self._nursery = nursery
        self._started: dict[int, Started | None] = {}  # None while `start` is running
        self._unsent: list[bytes] = []  # the header and the body of each response
        self._writer = trio.lowlevel.ParkingLot()  # where the writer waits for responses
        self._reader = trio.lowlevel.ParkingLot()  # where the reader waits for the writer
        self._requests = 0  # this connection's share of the multiplexer's count

    async def serve(self, buffer: bytearray) -> None:
        self._nursery.start_soon(self._write)
        self._nursery.start_soon(self._check_deadlines)
        try:
            with suppress(ValueError, *_BROKEN):
                await self._read(buffer)
        finally:
            self._nursery.cancel_scope.cancel()
            for number in list(self._started):
                self._withdraw(number)
            self._count(-self._requests)

    async def _read(self, buffer: bytearray) -> None:
        multiplexer = self._multiplexer
        while True:
            for number, word, body in frames.take_frames(buffer, multiplexer.max_body):
                if word == frames.CANCEL:
                    self._withdraw(number)
                elif number in self._started:
                    raise ValueError(f"request {number} is already in progress")
                elif multiplexer.requests < multiplexer.max_requests:
                    self._start(number, word, body)
                else:
                    self._count(1)
                    self._send(number, multiplexer.busy)
                    await self._reader.park()  # or a client that never reads could queue any number of these
            if not (data := await self._stream.receive_some()):
                return
            buffer += data

    def _start(self, number: int, target: str, body: bytes) -> None:
        self._count(1)
        self._started[number] = None
        if (started := self._multiplexer.start(target, body, partial(self._respond, number))) is None:
            scope = trio.CancelScope()
            self._nursery.start_soon(self._answer, number, target, body, scope)
            started = Started(scope.cancel)
        if number in self._started:
            self._started[number] = started

    async def _answer(self, number: int, target: str, body: bytes, scope: trio.CancelScope) -> None:
        with scope:
            response = await self._multiplexer.answer(target, body)
        if not scope.cancel_called:
            self._respond(number, response)

    def _withdraw(self, number: int) -> None:
        if (started := self._started.pop(number, None)) is not None:
            started.withdraw()
            self._count(-1)

    def _respond(self, number: int, response: Response) -> None:
        del self._started[number]
        self._send(number, response)

    def _send(self, number: int, response: Response) -> None:
        status, body = response
        self._unsent += frames.encode_header(number, status, len(body)), body
        if self._writer:
            self._writer.unpark()

    def _count(self, change: int) -> None:
        change = max(change, -self._requests)  # `serve` may have released a write that was still in progress
        self._requests += change
        self._multiplexer.requests += change

    async def _write(self) -> None:
        with suppress(trio.TooSlowError, *_BROKEN):
            while True:
                if not self._unsent:
                    await self._writer.park()
                self._count(-await self._send_unsent())
                if self._reader:
                    self._reader.unpark()
        self._nursery.cancel_scope.cancel()

    async def _send_unsent(self) -> int:
        """Send the responses that are ready, and return their number."""
        parts, self._unsent = self._unsent, []
        for data in join_small(parts):
            for start in range(0, len(data), _WRITE_BYTES):
                with trio.fail_after(self._multiplexer.send_timeout_s):
                    await self._stream.send_all(memoryview(data)[start : start + _WRITE_BYTES])
        return len(parts) // 2

    async def _check_deadlines(self) -> None:
        while True:
            await trio.sleep(self._multiplexer.check_s)
            now = trio.current_time()
            for number, started in list(self._started.items()):
                if started is not None and started.timed_out is not None and started.deadline <= now:
                    started.withdraw()
                    self._respond(number, started.timed_out())
