"""The client's HTTPS connections. They wait through `zenmesh.common.waiting`, so `AsyncClient` needs no threads.

httpx would drop a request as soon as its caller is cancelled, and the client could then not undo what the request has
created. It also needs more CPU time for each request.
"""

from __future__ import annotations

import errno
import os
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import TypeVar

import h11

from zenmesh.client.connection_errors import MAX_ANSWER
from zenmesh.client.slots import Slots
from zenmesh.client.transport import CONNECTIONS
from zenmesh.common.waiting import Deadline, begin_sending, run_foreign, use_socket

_REUSE_S = 5.0  # far below the server's idle timeout
_MAX_IDLE = 32  # further connections are closed after `_TRIM_S`, since the server accepts only a few hundred
_TRIM_S = 1.0

T = TypeVar("T")


class HttpsPool:
    """Sends requests to one server, and keeps idle connections open. Threads and event loops can share it."""

    def __init__(self, host: str, port: int, context: ssl.SSLContext, connect_s: float) -> None:
        self._host, self._port = host, port
        self._context = context
        self._connect_s = connect_s
        self._slots = Slots(CONNECTIONS, lend_when_suspended=True)
        self._lookups = Slots(2, lend_when_suspended=True)  # each needs a thread
        self._idle: list[tuple[ssl.SSLSocket, Deadline]] = []
        self._next_trim = Deadline(0)

    def request(self, head: h11.Request, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        """Return the response's status code and body. Raises OSError and h11.ProtocolError."""
        with self._slots.acquire():
            return self._exchange(self._reuse() or self._connect(), head, body, timeout_s)

    def close(self) -> None:
        for sock, _ in self._take_idle():
            sock.close()

    def _take_idle(self) -> Iterator[tuple[ssl.SSLSocket, Deadline]]:
        with suppress(IndexError):
            while True:
                yield self._idle.pop()

    def _reuse(self) -> ssl.SSLSocket | None:
        for sock, usable in self._take_idle():
            with suppress(OSError):
                try:
                    sock.setblocking(False)
                    sock.recv(1)  # returns only if the server has closed the connection
                except ssl.SSLWantReadError:
                    if usable.left_s:
                        return sock
            sock.close()
        return None

    def _connect(self) -> ssl.SSLSocket:
        with self._lookups.acquire():
            found = run_foreign(partial(socket.getaddrinfo, self._host, self._port, type=socket.SOCK_STREAM))
        for family, *_, address in found[:-1]:
            with suppress(OSError):
                plain = self._open(family, address)
                break
        else:
            plain = self._open(found[-1][0], found[-1][-1])
        return self._shake_hands(plain)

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

    def _shake_hands(self, plain: socket.socket) -> ssl.SSLSocket:
        sock = self._context.wrap_socket(plain, server_hostname=self._host, do_handshake_on_connect=False)
        try:
            _use_tls(sock, sock.do_handshake, self._connect_s)
        except BaseException:
            sock.close()
            raise
        return sock

    def _exchange(self, sock: ssl.SSLSocket, head: h11.Request, body: bytes, timeout_s: float) -> tuple[int, bytes]:
        http, keep = h11.Connection(h11.CLIENT), False
        try:
            begin_sending()
            events = head, h11.Data(data=body), h11.EndOfMessage()
            unsent = memoryview(b"".join(http.send(event) or b"" for event in events))
            with suppress(ConnectionError, ssl.SSLEOFError):  # refused early; the response says why
                while unsent:
                    unsent = unsent[_use_tls(sock, partial(sock.send, unsent), timeout_s, writes=True) :]
            response = self._read_response(sock, http, timeout_s)
            keep = not unsent and http.their_state is h11.DONE
            return response
        finally:
            if keep:
                self._keep(sock)
            else:
                sock.close()

    def _keep(self, sock: ssl.SSLSocket) -> None:
        """Return a connection to the pool. Surplus ones are closed only later, because responses arrive in bursts."""
        self._idle.append((sock, Deadline(_REUSE_S)))
        if len(self._idle) > _MAX_IDLE and not self._next_trim.left_s:
            self._next_trim, timer = Deadline(_TRIM_S), threading.Timer(_TRIM_S, self._trim)
            timer.daemon = True
            with suppress(RuntimeError):  # out of threads. The server closes them eventually
                timer.start()

    def _trim(self) -> None:
        with suppress(IndexError):
            while len(self._idle) > _MAX_IDLE:
                self._idle.pop(0)[0].close()

    def _read_response(self, sock: ssl.SSLSocket, http: h11.Connection, timeout_s: float) -> tuple[int, bytes]:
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
        return status, bytes(body)


def _use_tls(sock: ssl.SSLSocket, operation: Callable[[], T], seconds: float, *, writes: bool = False) -> T:
    def attempt() -> T:
        try:
            return operation()
        except (ssl.SSLWantReadError, ssl.SSLWantWriteError):
            raise BlockingIOError from None

    return use_socket(sock, attempt, seconds, writes=writes)
