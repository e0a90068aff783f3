"""Serves multiplexed connections, so that a waiting request needs no connection of its own.

The format is described in `zenmesh.common.frames`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from zenmesh.common import frames

Response = tuple[int, bytes]  # the HTTP status and the body
_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)


class Multiplexer:
    """Passes each request's path and body to `answer`. Beyond `max_requests` in total, it responds with `busy`."""

    def __init__(
        self,
        answer: Callable[[str, bytes], Awaitable[Response]],
        busy: Response,
        max_requests: int,
        max_body: int,
        send_timeout_s: float,
    ) -> None:
        self._answer = answer
        self._busy = busy
        self._max_requests = max_requests
        self._max_body = max_body
        self._send_timeout_s = send_timeout_s
        self._requests = 0

    async def serve(self, stream: trio.SocketStream, received: bytes) -> None:
        """Serve a connection until the client closes it, sends a malformed frame, or stops reading."""
        buffer, sending = bytearray(received), trio.StrictFIFOLock()
        scopes: dict[int, trio.CancelScope] = {}

        async def send(number: int, response: Response) -> None:
            async with sending:
                with trio.move_on_after(self._send_timeout_s), suppress(*_BROKEN):
                    await stream.send_all(frames.encode_frame(number, *response))
                    return
            nursery.cancel_scope.cancel()

        async def handle(number: int, target: str, body: bytes, scope: trio.CancelScope) -> None:
            try:
                with scope:
                    response = await self._answer(target, body)
                if not scope.cancel_called:
                    await send(number, response)
            finally:
                self._requests -= 1
                del scopes[number]

        async with trio.open_nursery() as nursery:
            with suppress(ValueError, *_BROKEN):
                while True:
                    for number, word, body in frames.take_frames(buffer, self._max_body):
                        if word == frames.CANCEL:
                            if number in scopes:
                                scopes[number].cancel()
                        elif number in scopes:
                            raise ValueError(f"request {number} is already in progress")
                        elif self._requests >= self._max_requests:
                            await send(number, self._busy)
                        else:
                            self._requests += 1
                            scopes[number] = trio.CancelScope()
                            nursery.start_soon(handle, number, word, body, scopes[number])
                    if not (data := await stream.receive_some()):
                        break
                    buffer += data
            nursery.cancel_scope.cancel()
