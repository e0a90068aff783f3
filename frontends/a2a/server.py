"""Accepts connections, passes them to Hypercorn, and stops on a signal.

Hypercorn's own server does not limit connections, and keeps a disconnected client's socket until it times out.
"""

from __future__ import annotations

import asyncio
import logging
import signal
import ssl
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, cast

from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.asyncio.tcp_server import TCPServer
from hypercorn.asyncio.worker_context import WorkerContext
from hypercorn.config import Config
from starlette.types import ASGIApp

from bootstrap.daemon.open_files import raise_limit
from mesh.runtime.patched import require_names
from wire.errors import UsageError, no_listening

MAX_CONNECTIONS = 1000
_HANDSHAKE_S = 10.0
_IDLE_S = 75.0  # longer than the usual timeout of a load balancer
_LOGGER = logging.getLogger("zenmesh.a2a")


class _Connection(TCPServer):
    async def _read_data(self) -> None:
        await super()._read_data()
        await self.idle_task.stop()


def load_certificate(certificate: Path, key: Path | None) -> ssl.SSLContext:
    """Return a TLS server context. Raises UsageError."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    try:
        context.load_cert_chain(certificate, key, password="")  # never prompt for a password
    except OSError as error:
        raise UsageError(
            f"cannot load {certificate} and its key: expected unencrypted PEM files ({error.strerror})"
        ) from None
    return context


async def serve(
    app: ASGIApp, host: str, port: int, tls: ssl.SSLContext | None, started: Callable[[int], None]
) -> None:
    """Serve until SIGINT or SIGTERM. `started` receives the port. Raises ConfigError or Busy."""
    require_names("hypercorn", {"hypercorn.asyncio.tcp_server:TCPServer": "_read_data idle_task"})
    raise_limit(2 * MAX_CONNECTIONS, "--max-requests")  # a request also needs a connection to the node
    loop, context, config = asyncio.get_running_loop(), WorkerContext(None), Config()
    config.include_server_header = False
    config.keep_alive_timeout = _IDLE_S
    config.max_app_queue_size = sys.maxsize  # if this queue is full, a rejected and unread request is never closed
    connections: dict[asyncio.Task[Any], asyncio.StreamWriter] = {}

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = cast(asyncio.Task[Any], asyncio.current_task())
        connections[task] = writer
        try:
            if len(connections) <= MAX_CONNECTIONS:
                await _Connection(ASGIWrapper(cast(Any, app)), loop, config, context, {}, reader, writer)
        except Exception as error:
            _LOGGER.debug("a connection failed: %r", error)
        finally:
            del connections[task]
            writer.transport.abort()

    stopping = asyncio.Event()
    for number in signal.SIGINT, signal.SIGTERM:
        loop.add_signal_handler(number, stopping.set)
    try:
        server = await asyncio.start_server(
            handle, host, port, ssl=tls, ssl_handshake_timeout=_HANDSHAKE_S if tls else None, backlog=MAX_CONNECTIONS
        )
    except OSError as error:
        raise no_listening(
            "--listen", f"{host}:{port}", error, "specify a different address with --listen"
        ) from error
    started(server.sockets[0].getsockname()[1])
    await stopping.wait()
    server.close()
    for writer in connections.values():
        writer.transport.abort()  # the tasks keep running, and their clients reconnect
    if connections:
        await asyncio.wait(list(connections), timeout=_HANDSHAKE_S)
