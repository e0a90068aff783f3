"""Tunnels an agent's connections from a Ray worker to its run's Unix sockets on the node."""

from __future__ import annotations

import itertools
import socket
from contextlib import suppress
from pathlib import Path

import trio

from lending.ray.channel import Channel
from lending.ray.messages import Connect, Disconnect, Read, RemoteError, Service, Write
from zenmesh.common.sockets import address_of

MAX_CONNECTIONS = 64  # per socket; further connections wait
PART_BYTES = 256 * 1024
_CLOSED = "the connection is closed"


def listen(path: Path) -> socket.socket:
    """Listen on a Unix socket at `path`, which may be of any length and must be in a private directory."""
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listening, address_of(path) as address:
        listening.bind(address)
        listening.listen(socket.SOMAXCONN)
        return listening.dup()


class Forwarder:
    """The worker's end of the tunnel. It accepts the agent's connections and forwards them to the node."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._numbers = itertools.count(1)

    async def serve(self, listener: trio.SocketListener, service: Service) -> None:
        """Forward connections until cancelled, then close them all."""
        free = trio.Semaphore(MAX_CONNECTIONS)
        async with trio.open_nursery() as nursery:
            while True:
                await free.acquire()
                nursery.start_soon(self._forward, await listener.accept(), service, free)

    async def _forward(self, stream: trio.SocketStream, service: Service, free: trio.Semaphore) -> None:
        number = next(self._numbers)
        try:
            async with stream, trio.open_nursery() as nursery:
                with suppress(RemoteError, trio.BrokenResourceError):
                    await self._channel.ask(Connect(number, service))
                    nursery.start_soon(self._send, stream, number)
                    while data := await self._channel.ask(Read(number)):
                        await stream.send_all(data)
                nursery.cancel_scope.cancel()
        finally:
            self._channel.send(Disconnect(number))
            free.release()

    async def _send(self, stream: trio.SocketStream, number: int) -> None:
        with suppress(RemoteError):  # the server may respond before it has read the whole request
            with suppress(trio.BrokenResourceError):
                while data := await stream.receive_some(PART_BYTES):
                    await self._channel.ask(Write(number, data))
            await self._channel.ask(Write(number, b""))


class Connections:
    """The node's end of the tunnel. It opens one connection to the real socket per agent connection."""

    def __init__(self) -> None:
        self._streams: dict[int, trio.SocketStream] = {}

    def connect(self, number: int, path: Path) -> None:
        """Open a connection without blocking. Raises OSError."""
        with socket.socket(socket.AF_UNIX) as connection, address_of(path) as address:
            connection.setblocking(False)
            connection.connect(address)
            self._streams[number] = trio.SocketStream(trio.socket.from_stdlib_socket(connection.dup()))

    async def serve(self, request: Read | Write) -> bytes:
        """Perform a `Read` or `Write` request on its connection. Raises RemoteError."""
        if (stream := self._streams.get(request.connection)) is None:
            raise RemoteError(_CLOSED)
        try:
            if isinstance(request, Read):
                return await stream.receive_some(PART_BYTES)
            await (stream.send_all(request.data) if request.data else stream.send_eof())
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            raise RemoteError(_CLOSED) from None
        return b""

    def close(self, number: int) -> None:
        if stream := self._streams.pop(number, None):
            stream.socket.close()

    def close_all(self) -> None:
        for number in list(self._streams):
            self.close(number)
