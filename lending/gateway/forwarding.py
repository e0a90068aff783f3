"""Forwards an agent's traffic to an already connected host: either a whole tunnel or a single request."""

from __future__ import annotations

from collections.abc import Container
from contextlib import suppress
from dataclasses import dataclass

import h11
import httpx
import trio

from lending.gateway import egress
from lending.gateway.connection import Connection, Refused
from lending.gateway.error_pages import has_login, is_of_proxy, safe_error

HALF_CLOSED_S = 60  # after the host's last data; sockets that an agent never closes must not use up its connections

# Not TRACE, which would echo the proxy's password.
_METHODS = (b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE", b"OPTIONS")
_NOT_PASSED = (
    *(b"host", b"connection", b"proxy-connection", b"proxy-authorization", b"upgrade"),
    *(b"content-length", b"transfer-encoding", b"expect"),
)


@dataclass(frozen=True, slots=True)
class Forwarded:
    """An agent's request, as forwarded to the host."""

    method: bytes
    path: str
    headers: list[tuple[bytes, bytes]]
    body: bytes

    @classmethod
    async def read(cls, request: h11.Request, connection: Connection, authority: str, path: str) -> Forwarded:
        """Read the body of `request`. Raises Refused."""
        if request.method not in _METHODS or not path.startswith("/"):
            raise Refused("the proxy only supports CONNECT, and the standard methods for http:// URLs")
        body = await connection.body()
        headers = [(name, value) for name, value in request.headers if name not in _NOT_PASSED]
        headers += [(b"host", authority.encode()), (b"connection", b"close")]
        if body or request.method not in (b"GET", b"HEAD"):
            headers.append((b"content-length", b"%d" % len(body)))
        return cls(request.method, path, headers, body)

    async def send(
        self,
        near: trio.abc.Stream,
        far: trio.abc.Stream,
        proxy: httpx.Proxy | None,
        *,
        origin: str = "",
        failures: Container[int] = (),
    ) -> None:
        """Send the request to `far`, and relay the response to `near`.

        If `origin` is set, `far` is a proxy that forwards the request to that origin. Raises Refused if the request
        fails, or if the response status is in `failures`.
        """
        http, address = h11.Connection(h11.CLIENT), dict(self.headers)[b"host"].decode()
        login = egress.login_of(proxy) if proxy and origin else []
        head = http.send(h11.Request(method=self.method, target=origin + self.path, headers=[*self.headers, *login]))
        with suppress(trio.BrokenResourceError):
            await far.send_all(head + self.body)
        received = bytearray()
        if proxy is not None:
            async with egress.answering(address):
                while not isinstance(answer := http.next_event(), h11.Response):
                    if answer is h11.NEED_DATA:
                        received += (part := await far.receive_some())
                        http.receive_data(part)
            status = answer.status_code
            if is_of_proxy(status, answer.headers) or status in failures:
                raise egress.refusal(status, address)
            if has_login(proxy) and status >= httpx.codes.BAD_REQUEST:
                received[:] = await safe_error(proxy, answer, http, far)
                await trio.aclose_forcefully(far)
        await _copy(far, near, bytes(received))


async def carry(connection: Connection, far: trio.abc.HalfCloseableStream) -> None:
    """Accept the bridge's CONNECT request, and relay the tunnel's data. Either side may half-close.

    A Unix socket cannot carry a reset, so each part of the host's data is preceded by its length in four bytes. A
    length of zero marks a clean end. If that is missing, the bridge resets the agent's connection.
    """
    near, was_reset = connection.stream, False

    async def upwards() -> None:
        nonlocal was_reset
        try:
            if connection.unread:
                await far.send_all(connection.unread)
            async for part in near:
                await far.send_all(part)
        except trio.BrokenResourceError as error:  # the kernel reports a reset once, and a read then returns EOF
            was_reset = not isinstance(error.__cause__, BrokenPipeError)
        with suppress(trio.BrokenResourceError):
            await far.send_eof()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(upwards)
        with suppress(trio.BrokenResourceError):
            await near.send_all(b"HTTP/1.1 200 Framed\r\n\r\n")
            async for part in far:
                await near.send_all(len(part).to_bytes(4) + part)
            await trio.lowlevel.checkpoint()  # a write that has already failed raises now
            if not was_reset:
                await near.send_all(bytes(4))
        if isinstance(near, trio.abc.HalfCloseableStream):
            with suppress(trio.BrokenResourceError):
                await near.send_eof()
        nursery.cancel_scope.deadline = trio.current_time() + HALF_CLOSED_S


async def join(near: trio.abc.Stream, far: trio.abc.Stream, unread: bytes) -> None:
    """Relay data between the agent (`near`) and the host (`far`) until the host stops sending.

    `unread` is data that was already received from the agent.
    """

    async def upwards(scope: trio.CancelScope) -> None:
        await _copy(near, far, unread)
        if not isinstance(far, trio.abc.HalfCloseableStream):
            scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(upwards, nursery.cancel_scope)
        await _copy(far, near, b"")
        nursery.cancel_scope.cancel()


async def _copy(source: trio.abc.Stream, sink: trio.abc.Stream, first: bytes) -> None:
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        if first:
            await sink.send_all(first)
        async for part in source:
            await sink.send_all(part)
    if isinstance(sink, trio.abc.HalfCloseableStream):  # a TLS stream cannot be half-closed
        with suppress(trio.BrokenResourceError):
            await sink.send_eof()
