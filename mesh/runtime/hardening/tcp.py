"""A hardened TCP transport: it frees the slots of closed connections, detects dead peers, and supports IPv6.

py-libp2p keeps one task and one inbound slot per accepted connection until the process exits. This transport releases
both when the connection closes. Unfinished handshakes are limited, so that an attacker cannot use up the file
descriptors that the store needs. One source network (see `source_network_of`) gets at most three quarters of the
slots. TCP keepalive and a user timeout close connections to hosts that have silently disappeared. Ports are bound
exclusively, because the library's SO_REUSEPORT would let two nodes share a port.

The TCP maximum segment size is set low enough for tunnels. Otherwise no link could be established across an MTU black
hole: a network path that has a small MTU and drops ICMP errors, and so silently loses every large packet.
"""

from __future__ import annotations

import contextlib
import ipaddress
import math
import os
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any

import trio
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.transport.tcp import tcp
from libp2p.transport.tcp.tcp import TCP

from mesh.runtime.dial_queue import await_answer, keep_slot
from mesh.runtime.dialling import own_turn
from mesh.runtime.hardening.locks import EagerLock
from mesh.runtime.interfaces import is_gone
from wire.types import KIB

KEEPALIVE_IDLE_S = 15
KEEPALIVE_INTERVAL_S = 5
USER_TIMEOUT_MS = 30_000
MAX_HANDSHAKES = 64  # connections accepted in addition to the link limit
READ_AHEAD = 64 * KIB
_PATIENCE = {  # each system supports only some of these options
    "TCP_KEEPIDLE": KEEPALIVE_IDLE_S,
    "TCP_KEEPALIVE": KEEPALIVE_IDLE_S,  # the same, on macOS
    "TCP_KEEPINTVL": KEEPALIVE_INTERVAL_S,
    "TCP_USER_TIMEOUT": USER_TIMEOUT_MS,
}
SEGMENT = 1_220  # the payload that fits in IPv6's minimum MTU of 1,280 bytes
LINGER_S = 1.0  # time for the library to clean up a closed connection


class _Stream(TrioTCPStream):
    """A buffered TCP stream that signals when it closes.

    It reads ahead, because its callers make many small reads: two bytes, then a few hundred.
    """

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__(stream)
        self.read_lock, self.write_lock = EagerLock(), EagerLock()
        self.gone = trio.Event()
        self.local: tuple[Any, ...] = ()  # the connection's local address, in the form that `bind` accepts
        self.allowance = math.inf  # bytes that may still be read before the stream reports EOF
        self.unsent = b""  # data left over from `write_nowait`, which the next `write` sends first
        self._ahead = memoryview(b"")
        with contextlib.suppress(OSError):
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name, value in _PATIENCE.items():
                if hasattr(socket, name):
                    stream.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        with contextlib.suppress(OSError):
            self._cached_remote_address = stream.socket.getpeername()[:2]
            host, _, *link = stream.socket.getsockname()
            self.local = (host, 0, *link)

    async def read(self, n: int | None = None) -> bytes:
        if n != 0 and not self._ahead and self.allowance > 0:
            self._ahead = memoryview(await super().read(int(min(READ_AHEAD, self.allowance))))
            self.allowance -= len(self._ahead)
            keep_slot()
        return self.take(n)

    async def peek(self) -> memoryview:
        """Wait for data, and return it without consuming it.

        On EOF or an error, the result is empty, and the next `read` reports the cause.
        """
        if not self._ahead and self.allowance == math.inf:
            with contextlib.suppress(OSError, ValueError, trio.ClosedResourceError):
                await trio.lowlevel.wait_readable(self.stream.socket)
                self._ahead = memoryview(os.read(self.stream.socket.fileno(), READ_AHEAD))
        return self._ahead

    def take(self, n: int | None) -> bytes:
        """Consume up to `n` of the buffered bytes."""
        taken, self._ahead = bytes(self._ahead[:n]), self._ahead[n:]
        return taken

    def write_nowait(self, data: bytes) -> None:
        """Write as much as the socket accepts immediately, and store the rest in `unsent`.

        Call this only if no other write is pending.
        """
        with contextlib.suppress(OSError):  # either the buffer is full, or the next `write` raises the same error
            data = data[os.write(self.stream.socket.fileno(), data) :]
        self.unsent = data

    async def write(self, data: bytes) -> None:
        data, self.unsent = self.unsent + data, b""
        await super().write(data)

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            self.gone.set()


class MeshTCP(TCP):
    """The hardened TCP transport. The host offers no other transport."""

    def __init__(self, max_links: int, offences: Counter[str]) -> None:
        super().__init__()
        self._room = max_links + MAX_HANDSHAKES
        self._room_of_one_place = self._room * 3 // 4
        self._places: Counter[str] = Counter()
        self._offences = offences
        self._streams: set[_Stream] = set()
        tcp._set_reuse_flags = _prepare  # called for each socket before it listens

    async def close_stranded(self) -> int:
        """Close the connections whose local address no longer exists, and return their number.

        Without this, such connections would linger for 30 s.
        """
        gone = {local for local in {stream.local for stream in self._streams} if local and is_gone(local)}
        stranded = [stream for stream in self._streams if stream.local in gone]
        for stream in stranded:
            with contextlib.suppress(Exception):
                await stream.close()
        return len(stranded)

    def _keep(self, stream: _Stream) -> _Stream:
        self._streams = {one for one in self._streams if not one.gone.is_set()} | {stream}
        return stream

    def create_listener(self, handler_function: Callable[[Any], Awaitable[None]]) -> Any:
        async def accept(accepted: Any) -> None:
            stream = self._keep(_Stream(accepted.stream))
            place = source_network_of(stream.get_remote_address())
            if self._room == 0 or self._places[place] >= self._room_of_one_place:
                self._offences["connections_refused"] += 1
                await trio.aclose_forcefully(accepted.stream)
                return
            self._room -= 1
            self._places[place] += 1
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_end_with, stream, nursery.cancel_scope)
                    await self._serve(stream, handler_function)
                    nursery.cancel_scope.cancel()
            finally:
                self._room += 1
                self._places[place] -= 1
                self._places += Counter()  # drops sources without connections

        return super().create_listener(accept)

    async def _serve(self, stream: _Stream, handler: Callable[[Any], Awaitable[None]]) -> None:
        """Pass an accepted connection to the library. The relay's listener overrides this."""
        await handler(stream)

    async def _dial_resolved(self, maddr: Any, source: tuple[str, int] | None = None) -> RawConnection:
        address = str(maddr)
        if address.startswith("/ip6zone/"):  # the library does not support zones
            _, _, zone, _, host, _, port, *_ = address.split("/")
            plain = await trio.open_tcp_stream(f"{host}%{zone}", int(port))
        else:
            raw: Any = await super()._dial_resolved(maddr, source)
            plain = raw.stream.stream
        stream = self._keep(_Stream(plain))
        await_answer()
        try:
            await own_turn()
        except trio.Cancelled:
            await trio.aclose_forcefully(stream.stream)
            stream.gone.set()
            raise
        return RawConnection(stream, True)


def _prepare(sock: Any) -> None:
    """Configure a listening socket to bind its port exclusively, and for one address family only.

    IPv4 and IPv6 use separate sockets on the same port. The TCP maximum segment size is set low enough for any
    network path.
    """
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if sock.family == socket.AF_INET6:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    with contextlib.suppress(OSError, AttributeError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT)


def source_network_of(address: tuple[str, int] | None) -> str:
    """Return the source network of a remote address: the IPv4 address itself, or its IPv6 /64 prefix.

    IPv6 addresses are grouped because a single machine may own a whole /64.
    """
    host = "" if address is None else address[0].partition("%")[0]
    with contextlib.suppress(ValueError):
        if ipaddress.ip_address(host).version == 6:
            return str(ipaddress.ip_network((host, 64), strict=False))
    return host


async def _end_with(stream: _Stream, scope: trio.CancelScope) -> None:
    await stream.gone.wait()
    await trio.sleep(LINGER_S)
    scope.cancel()
