"""The HTTPS connections of `AsyncClient`. They wait through `zenmesh.common.waiting`, so they need no threads.

httpx's own asynchronous client would drop a request as soon as its caller is cancelled, and the client could then not
undo what the request has created.
"""

from __future__ import annotations

import errno
import os
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TypeVar

import h11
import httpx

from zenmesh.client.connection_errors import MAX_ANSWER
from zenmesh.client.slots import Slots
from zenmesh.client.transport import CONNECTIONS
from zenmesh.common.waiting import Deadline, begin_sending, run_foreign, use_socket
from zenmesh.errors import WaitTimeout

_REUSE_S = 5.0  # far below the server's idle timeout
_MAX_IDLE = 32

T = TypeVar("T")


class AsyncHttps(httpx.BaseTransport):
    """Sends requests to one server, and keeps idle connections open."""

    def __init__(self, context: ssl.SSLContext, connect_s: float) -> None:
        self._context = context
        self._connect_s = connect_s
        self._slots = Slots(CONNECTIONS, lend_when_suspended=True)
        self._lookups = Slots(2, lend_when_suspended=True)  # each needs a thread
        self._idle: list[tuple[ssl.SSLSocket, Deadline]] = []

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        try:
            with self._slots.acquire():
                return self._exchange(self._reuse() or self._connect(request.url), request)
        except WaitTimeout:
            raise
        except (OSError, h11.ProtocolError) as error:
            raise httpx.TransportError(str(error) or "timed out") from error

    def close(self) -> None:
        while self._idle:
            self._idle.pop()[0].close()

    def _reuse(self) -> ssl.SSLSocket | None:
        while self._idle:
            sock, usable = self._idle.pop()
            with suppress(OSError):
                try:
                    sock.recv(1)  # returns only if the server has closed the connection
                except ssl.SSLWantReadError:
                    if usable.left_s:
                        return sock
            sock.close()
        return None

    def _connect(self, url: httpx.URL) -> ssl.SSLSocket:
        with self._lookups.acquire():
            found = run_foreign(partial(socket.getaddrinfo, url.host, url.port or 443, type=socket.SOCK_STREAM))
        for family, *_, address in found[:-1]:
            with suppress(OSError):
                plain = self._open(family, address)
                break
        else:
            plain = self._open(found[-1][0], found[-1][-1])
        return self._shake_hands(plain, url.host)

    def _open(self, family: int, address: tuple[object, ...]) -> socket.socket:
        def connect() -> None:
            if (code := sock.connect_ex(address)) not in (0, errno.EISCONN):
                raise OSError(code, os.strerror(code))  # a BlockingIOError while the connection is in progress

        sock = socket.socket(family)
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            use_socket(sock, connect, self._connect_s, writes=True)
        except BaseException:
            sock.close()
            raise
        return sock

    def _shake_hands(self, plain: socket.socket, host: str) -> ssl.SSLSocket:
        sock = self._context.wrap_socket(plain, server_hostname=host, do_handshake_on_connect=False)
        try:
            _use_tls(sock, sock.do_handshake, self._connect_s)
        except BaseException:
            sock.close()
            raise
        return sock

    def _exchange(self, sock: ssl.SSLSocket, request: httpx.Request) -> httpx.Response:
        http, keep = h11.Connection(h11.CLIENT), False
        timeouts = request.extensions["timeout"]
        try:
            begin_sending()
            head = h11.Request(method=request.method, target=request.url.raw_path, headers=request.headers.raw)
            events = head, h11.Data(data=request.read()), h11.EndOfMessage()
            unsent = memoryview(b"".join(http.send(event) or b"" for event in events))
            with suppress(ConnectionError, ssl.SSLEOFError):  # refused early; the response says why
                while unsent:
                    unsent = unsent[_use_tls(sock, partial(sock.send, unsent), timeouts["write"], writes=True) :]
            response = self._read_response(sock, http, timeouts["read"])
            keep = not unsent and http.their_state is h11.DONE and len(self._idle) < _MAX_IDLE
            return response
        finally:
            if keep:
                self._idle.append((sock, Deadline(_REUSE_S)))
            else:
                sock.close()

    def _read_response(self, sock: ssl.SSLSocket, http: h11.Connection, timeout_s: float) -> httpx.Response:
        status, body = 0, bytearray()
        while not isinstance(event := http.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                if not (data := _use_tls(sock, partial(sock.recv, 1 << 16), timeout_s)) and not status:
                    raise OSError("the server closed the connection without responding")
                http.receive_data(data)
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > MAX_ANSWER:
                    raise OSError(f"the response exceeds {MAX_ANSWER} bytes")
        return httpx.Response(status, content=bytes(body))


def _use_tls(sock: ssl.SSLSocket, operation: Callable[[], T], seconds: float, *, writes: bool = False) -> T:
    def attempt() -> T:
        try:
            return operation()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None

    return use_socket(sock, attempt, seconds, writes=writes)
