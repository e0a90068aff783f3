"""Accepts connections and passes them to Hypercorn.

One port serves mutual TLS to any host, and plain HTTP on loopback only, so the owner's browser needs no certificate.
We use our own accept loop because Hypercorn's does not expose the client certificate, does not limit connections, and
stops the server when one connection raises an exception.
"""

from __future__ import annotations

import ipaddress
import logging
import socket
import ssl
import sys
import tempfile
from collections.abc import Iterable
from typing import Any, cast

import trio
from cryptography import x509
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.config import Config
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.types import ASGIApp

from frontends.web.certificates import issue_server
from frontends.web.grants import Grants
from mesh.runtime.patched import require_names

MAX_CONNECTIONS = 256
MAX_HANDSHAKES = 256  # a separate limit, so that stalled handshakes cannot lock clients out
_HANDSHAKE_S = 10.0
_IDLE_S = 30.0
_TLS_HANDSHAKE = b"\x16"  # the first byte of every ClientHello
_LOGGER = logging.getLogger("zenmesh.web")


def tls_context(grants: Grants, hosts: Iterable[str]) -> ssl.SSLContext:
    """Return a TLS server context with a fresh certificate for `hosts`.

    The context only accepts client certificates that were issued by this swarm's certificate authority.
    """
    authority = grants.authority()
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=authority.public_pem().decode())
    with tempfile.NamedTemporaryFile(dir=grants.directory, prefix=".") as file:  # `ssl` reads keys from files only
        file.write(issue_server(authority, hosts).pem())
        file.flush()
        context.load_cert_chain(file.name)
    return context


class _Connection(TCPServer):
    """A Hypercorn connection that ends as soon as the client disconnects.

    With Hypercorn's own class, a disconnected client would occupy a connection slot until the idle timeout.
    """

    async def _read_data(self) -> None:
        await super()._read_data()
        await self.idle_task.stop()


class Connections:
    """Serves `app` on each connection. The application finds the client's certificate in `state.certificate`."""

    def __init__(self, app: ASGIApp, tls: ssl.SSLContext) -> None:
        require_names("hypercorn", {"hypercorn.trio.tcp_server:TCPServer": "_read_data idle_task"})
        self._app = ASGIWrapper(cast(Any, app))
        self._tls = tls
        self._context = WorkerContext(None)
        self._config = Config()
        self._config.include_server_header = False
        self._config.keep_alive_timeout = _IDLE_S
        # If this queue is full, Hypercorn never closes a rejected, unread request. All other bodies are read
        # immediately.
        self._config.max_app_queue_size = sys.maxsize
        self._handshakes: dict[trio.CancelScope, None] = {}  # the oldest first
        self._slots = trio.CapacityLimiter(MAX_CONNECTIONS)

    async def handle(self, stream: trio.SocketStream) -> None:
        """Serve one connection until it closes. Never raises."""
        try:
            accepted = await self._accept(stream)
            if accepted is not None and self._slots.available_tokens:
                inner, certificate = accepted
                state = {"certificate": certificate}
                async with self._slots:
                    await _Connection(self._app, self._config, self._context, state, cast(Any, inner))
        except Exception as error:
            _LOGGER.debug("a connection failed: %r", error)

    async def _accept(self, stream: trio.SocketStream) -> tuple[trio.abc.Stream, x509.Certificate | None] | None:
        if len(self._handshakes) >= MAX_HANDSHAKES:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
        with trio.move_on_after(_HANDSHAKE_S) as scope:
            self._handshakes[scope] = None
            try:
                first = await stream.socket.recv(1, socket.MSG_PEEK)
                if first != _TLS_HANDSHAKE:
                    return (stream, None) if first and _on_loopback(stream) else None
                secure = trio.SSLStream(stream, self._tls, server_side=True, https_compatible=True)
                await secure.do_handshake()
                return secure, x509.load_der_x509_certificate(cast(bytes, secure.getpeercert(binary_form=True)))
            finally:
                self._handshakes.pop(scope, None)
        return None  # type: ignore[unreachable]  # reached when the scope is cancelled


def _on_loopback(stream: trio.SocketStream) -> bool:
    ends = stream.socket.getpeername(), stream.socket.getsockname()
    return all(ipaddress.ip_address(end[0]).is_loopback for end in ends)
