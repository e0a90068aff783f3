"""One HTTP request from an agent, and its response. Local connections are cheap, so each carries one request."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager, suppress

import h11
import msgspec
import trio

from zenmesh.codes import plain

MAX_BODY = 32 * 1024 * 1024  # the largest request that the vendors take
STALL_S = 60.0  # an agent that neither sends nor reads for this long is considered gone
LINGER_S = 2.0

_ERROR_TYPES = {403: "permission_error", 404: "not_found_error", 413: "request_too_large", 502: "api_error"}


class Refused(Exception):
    """Raised to make the gateway reject a request itself, with this HTTP status."""

    def __init__(self, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.status = status


class Connection:
    """One HTTP exchange with an agent. Reading may raise `Refused`.

    Writing never fails, so a model's response is metered to the end even if the agent disconnects.
    """

    def __init__(self, stream: trio.abc.Stream) -> None:
        self.stream = stream
        self._http = h11.Connection(h11.SERVER)
        self._gone = False
        self._answered = False

    @property
    def unread(self) -> bytes:
        """The bytes that were received after the end of the request and have not been processed."""
        return self._http.trailing_data[0]

    async def request(self) -> h11.Request:
        """Read the request line and the headers."""
        request = await self._next()
        if not isinstance(request, h11.Request):
            raise Refused("the request is empty")
        return request

    async def body(self) -> bytes:
        """Read the body of the request."""
        if self._http.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        body = bytearray()
        while isinstance(event := await self._next(), h11.Data):
            body += event.data
            if len(body) > MAX_BODY:
                raise Refused(f"the request exceeds the limit of {MAX_BODY >> 20} MiB", 413)
        return bytes(body)

    @asynccontextmanager
    async def tunnel(self, tls: ssl.SSLContext | None = None) -> AsyncIterator[Connection]:
        """Accept CONNECT, and yield the connection inside the tunnel.

        If the block raises `Refused`, the error response is sent through the tunnel.
        """
        with suppress(trio.BrokenResourceError):
            await self.stream.send_all(b"HTTP/1.1 200 Connection established\r\n\r\n")
        inner = Connection(self.stream if tls is None else trio.SSLStream(self.stream, tls, server_side=True))
        if tls is None and self.unread:
            inner._http.receive_data(self.unread)
        try:
            yield inner
        except Refused as refused:
            await inner.refuse(refused)
        if tls is not None:
            with trio.move_on_after(LINGER_S), suppress(trio.BrokenResourceError):
                await inner.stream.aclose()  # this marks the end of a response that has no content length

    @asynccontextmanager
    async def while_awaited(self) -> AsyncIterator[None]:
        """Cancel the block if the agent disconnects before the first part of the response body is sent."""
        refused = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch, nursery.cancel_scope)
            try:
                yield
            except Refused as error:  # caught so that the nursery does not wrap it in an exception group
                refused = error
            nursery.cancel_scope.cancel()
        if refused:
            raise refused

    async def begin(self, status: int, headers: Iterable[tuple[bytes, bytes]]) -> None:
        await self._send(h11.Response(status_code=status, headers=[*headers, (b"connection", b"close")]))

    async def write(self, data: bytes) -> None:
        self._answered = True
        await self._send(h11.Data(data=data))

    async def end(self) -> None:
        """Mark the response as complete. Without this, the agent sees a truncated response."""
        await self._send(h11.EndOfMessage())

    async def refuse(self, refused: Refused) -> None:
        """Send an error response in a format that the Anthropic, OpenAI and Gemini clients can all parse."""
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return
        kind = _ERROR_TYPES.get(refused.status, "invalid_request_error")
        error = {"type": kind, "code": refused.status, "message": f"zenmesh: {refused}"}
        await self.begin(refused.status, [(b"content-type", b"application/json")])
        with suppress(h11.LocalProtocolError):  # the answer to HEAD has no body
            await self.write(msgspec.json.encode({"type": "error", "error": error}, enc_hook=plain))
            await self.end()
        with trio.move_on_after(LINGER_S), suppress(trio.BrokenResourceError):
            if isinstance(self.stream, trio.abc.HalfCloseableStream):  # a TLS stream cannot be half-closed
                await self.stream.send_eof()
            async for _ in self.stream:  # closing with unread input would reset the connection, and lose the answer
                pass

    async def _watch(self, scope: trio.CancelScope) -> None:
        with suppress(trio.BrokenResourceError):
            async for _ in self.stream:
                pass
        if not self._answered:
            scope.cancel()

    async def _next(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                with trio.fail_after(STALL_S):
                    self._http.receive_data(await self.stream.receive_some())
        except (h11.RemoteProtocolError, trio.BrokenResourceError, trio.TooSlowError):
            raise Refused("the request is incomplete or is not valid HTTP") from None
        return event

    async def _send(self, event: h11.Event) -> None:
        data = self._http.send(event)
        if data and not self._gone:
            try:
                with trio.fail_after(STALL_S):
                    await self.stream.send_all(data)
            except (trio.BrokenResourceError, trio.TooSlowError):
                self._gone = True
