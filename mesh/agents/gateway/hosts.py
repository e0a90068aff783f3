"""An HTTP proxy to the hosts that `allow_hosts` names, so that an agent can install packages.

A name is resolved once, and the connection goes to an address that was checked. An address that is not public must
stand in `allow_hosts` itself: the owner of a name could otherwise point it into the lender's network. Nobody else
controls the name `localhost`, so it is never resolved, and means the lender's loopback.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import SplitResult, urlsplit

import h11
import trio

from mesh.agents.gateway.addresses import is_loopback as is_loopback
from mesh.agents.gateway.connection import Connection, Refused

WEB_PORTS = (80, 443)  # the ports that an entry without a port allows
CONNECT_S = 10.0  # for each address
MAX_REFUSED = 8  # the most refused hosts that are reported for a run or a pool

Resolver = Callable[[str], Awaitable[list[str]]]

_ENTRY = re.compile(r"([a-z0-9][a-z0-9._-]{0,252}|\[[0-9a-f:.]{2,45}\])(:\d+)?", re.ASCII)  # the agent chose it
_NAT64 = ip_network("64:ff9b::/96")
_NOT_PASSED = (b"host", b"connection", b"proxy-connection", b"content-length", b"transfer-encoding", b"expect")


class NotAllowed(Refused):
    """A request for a host that is not allowed. `lacks` is the entry of `allow_hosts` that would allow it."""

    def __init__(self, message: str, host: str, port: int) -> None:
        super().__init__(message, 403)
        name = f"[{host}]" if ":" in host else host
        self.lacks = name if port in WEB_PORTS else f"{name}:{port}"


class Proxy:
    """The proxy of one run. `on_refused` is called once for each refused host that has a well-formed name."""

    def __init__(
        self,
        allowed: Iterable[str],
        on_refused: Callable[[str], None],
        on_reached: Callable[[str], None] | None = None,
    ) -> None:
        self._on_reached = on_reached
        self._allowed = allowed
        self._on_refused = on_refused
        self._refused: set[str] = set()

    async def serve(self, request: h11.Request, connection: Connection) -> None:
        """Answer one request. Raises Refused."""
        try:
            await serve_host(request, connection, self._allowed, self._on_reached)
        except NotAllowed as error:
            self._report(error.lacks)
            raise

    def allows(self, host: str, port: int) -> bool:
        return host in names_for(port, self._allowed)

    def demand(self, host: str, port: int) -> None:
        """Report a host as refused and raise NotAllowed, unless it is allowed."""
        if not self.allows(host, port):
            self._report((error := _not_listed(host, port)).lacks)
            raise error

    def _report(self, entry: str) -> None:
        if _ENTRY.fullmatch(entry) and entry not in self._refused and len(self._refused) < MAX_REFUSED:
            self._refused.add(entry)
            self._on_refused(entry)


def names_for(port: int, allowed: Iterable[str]) -> set[str | None]:
    """Return the hosts for which the entries of `allow_hosts` allow this port."""
    entries = [urlsplit(f"//{entry}") for entry in allowed]
    return {entry.hostname for entry in entries if port in ((entry.port,) if entry.port else WEB_PORTS)}


def _not_listed(host: str, port: int) -> NotAllowed:
    return NotAllowed(f"{host}:{port} is not in the lender's allow_hosts", host, port)


async def _resolve(host: str) -> list[str]:
    return [str(found[4][0]) for found in await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]


async def allowed_addresses(host: str, port: int, allowed: Iterable[str], resolve: Resolver = _resolve) -> list[str]:
    """Return the addresses at which the agent may reach `host`. Raises Refused.

    Names that are not allowed are not even resolved, because a DNS query can carry data out.
    """
    if host not in (names := names_for(port, allowed)):
        raise _not_listed(host, port)
    if host == "localhost":
        return ["127.0.0.1", "::1"]
    try:
        addresses = await resolve(host)
    except (OSError, UnicodeError):
        raise Refused(f"{host} cannot be resolved", 502) from None
    if usable := [address for address in addresses if address in names or _is_public(ip_address(address))]:
        return usable
    raise Refused(f"{host} has a private address, which is not in the lender's allow_hosts", 403)


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address):
        if address.is_site_local:
            return False
        translated = IPv4Address(address.packed[-4:]) if address in _NAT64 else None
        address = address.ipv4_mapped or address.sixtofour or translated or address
    return address.is_global and not address.is_multicast and not address.is_reserved


def joined(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def target_of(request: h11.Request) -> tuple[SplitResult, str, int]:
    """Return the address in a request to the proxy, with its host and port. Raises Refused."""
    try:
        target = urlsplit(("http://" if request.method == b"CONNECT" else "") + request.target.decode())
        return target, target.hostname or "", target.port or 80
    except ValueError:
        raise Refused("the request names no host") from None


async def serve_host(
    request: h11.Request,
    connection: Connection,
    allowed: Iterable[str],
    on_reached: Callable[[str], None] | None = None,
) -> None:
    """Open a tunnel for CONNECT, or pass on one request of plain HTTP. Raises Refused."""
    target, host, port = target_of(request)
    if target.scheme != "http" or request.method not in (b"CONNECT", b"GET", b"HEAD"):
        raise Refused("the proxy takes CONNECT, and GET or HEAD for http:// addresses")
    async with await _connect(host, await allowed_addresses(host, port, allowed), port) as far:
        if on_reached is not None:
            on_reached(joined(host, port))
        near = connection.stream
        assert isinstance(near, trio.SocketStream), "the request came straight from the run's socket"
        if request.method == b"CONNECT":
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy, near, far, connection.unread)
                await _copy(far, near, b"HTTP/1.1 200 Connection established\r\n\r\n")
                nursery.cancel_scope.cancel()
            return
        headers = [(name, value) for name, value in request.headers if name not in _NOT_PASSED]
        headers += [(b"host", target.netloc.rpartition("@")[2].encode()), (b"connection", b"close")]
        path = (target.path or "/") + (f"?{target.query}" if target.query else "")
        passed = h11.Request(method=request.method, target=path, headers=headers)
        with suppress(trio.BrokenResourceError):
            await far.send_all(h11.Connection(h11.CLIENT).send(passed))
        await _copy(far, near, b"")


async def _connect(host: str, addresses: list[str], port: int) -> trio.SocketStream:
    for address in addresses:
        with suppress(OSError), trio.move_on_after(CONNECT_S):
            return await trio.open_tcp_stream(address, port)
    raise Refused(f"{host}:{port} cannot be reached", 502)


async def _copy(source: trio.SocketStream, sink: trio.SocketStream, first: bytes) -> None:
    with suppress(trio.BrokenResourceError):
        await sink.send_all(first)
        async for part in source:
            await sink.send_all(part)
    with suppress(trio.BrokenResourceError):
        await sink.send_eof()
