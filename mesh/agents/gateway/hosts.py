"""An HTTP proxy to the hosts that `allow_hosts` names, so that an agent can install packages.

A name is resolved once, and the connection goes to an address that was checked. An address that is not public must
stand in `allow_hosts` itself: the owner of a name could otherwise point it into the lender's network. Nobody else
controls the name `localhost`, so it is never resolved, and means the lender's loopback.

A socks5:// proxy gets an address that was checked. Any other gets the name, after the same check, because its rules
go by names. In many companies only the proxy can resolve public names. Then no address can be checked, and the server
must prove with a certificate that the name is its own. A server of the lender's network cannot do that for a
stranger's name.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from urllib.parse import SplitResult, urlsplit

import h11
import httpx
import trio

from mesh.agents.gateway import way_out
from mesh.agents.gateway.addresses import is_loopback as is_loopback
from mesh.agents.gateway.addresses import joined as joined
from mesh.agents.gateway.connection import Connection, Refused

WEB_PORTS = (80, 443)  # the ports that an entry without a port allows
MAX_REFUSED = 8  # the most refused hosts that are reported for a run or a pool

Resolver = Callable[[str], Awaitable[list[str]]]

_ENTRY = re.compile(r"([a-z0-9][a-z0-9._-]{0,252}|\[[0-9a-f:.]{2,45}\])(:\d+)?", re.ASCII)  # the agent chose it
_NAT64 = ip_network("64:ff9b::/96")
_METHODS = (b"CONNECT", b"GET", b"HEAD", b"POST", b"PUT", b"PATCH", b"DELETE", b"OPTIONS")  # TRACE shows a password
_NOT_PASSED = (
    *(b"host", b"connection", b"proxy-connection", b"proxy-authorization", b"upgrade"),
    *(b"content-length", b"transfer-encoding", b"expect"),
)
_PASSED_OF_ERRORS = (b"www-authenticate", b"retry-after")
_WITHOUT_TLS = (22, 80)  # ports


class Unresolved(Refused):
    """This machine has no address for an allowed name."""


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
        self._proved: set[tuple[str, int]] = set()

    async def serve(self, request: h11.Request, connection: Connection) -> None:
        """Open a tunnel for CONNECT, or pass on one request of plain HTTP. Raises Refused."""
        target, host, port = target_of(request)
        if target.scheme != "http" or request.method not in _METHODS:
            raise Refused("the proxy takes CONNECT, and the usual methods for http:// addresses")
        self.demand(host, port)
        if request.method == b"CONNECT":
            async with await self.open(host, port) as far:
                self._reached(host, port)
                await _join(connection.stream, far, connection.unread)
        else:
            await self._pass_on(request, connection)

    async def open(self, host: str, port: int) -> trio.abc.Stream:
        """Return a connection to an allowed host. Raises Refused."""
        proxy = way_out.proxy_to("http" if port == 80 else "https", host, port)
        return await self._open(proxy, host, port, 443 if port in _WITHOUT_TLS else port)

    async def _open(self, proxy: httpx.Proxy | None, host: str, port: int, tls_port: int) -> trio.abc.Stream:
        if proxy is None:
            return await way_out.connect(host, await allowed_addresses(host, port, self._allowed), port)
        if way_out.takes_addresses(proxy):
            with suppress(Unresolved):
                return await way_out.tunnel_to_any(proxy, await allowed_addresses(host, port, self._allowed), port)
        await self._check(proxy, host, port, tls_port)
        return await way_out.tunnel(proxy, host, port)

    async def _check(self, proxy: httpx.Proxy, host: str, port: int, tls_port: int) -> None:
        """Raise Refused unless the lender's proxy may be asked for this host. It may choose any of its addresses."""
        if (host, port) in self._proved:
            return
        try:
            await allowed_addresses(host, port, self._allowed, each=True)
        except Unresolved:
            if problem := await way_out.handshake(await way_out.tunnel(proxy, host, tls_port), host):
                raise Refused(f"only the lender's proxy can resolve {host}, and {problem}", 502) from None
            self._proved.add((host, port))

    async def _pass_on(self, request: h11.Request, connection: Connection) -> None:
        target, host, port = target_of(request)
        body = await connection.body()
        authority = joined(host, port).removesuffix(":80")
        path = (target.path or "/") + (f"?{target.query}" if target.query else "")
        headers = [(name, value) for name, value in request.headers if name not in _NOT_PASSED]
        headers += [(b"host", authority.encode()), (b"connection", b"close")]
        if body or request.method not in (b"GET", b"HEAD"):
            headers.append((b"content-length", b"%d" % len(body)))
        proxy, http = way_out.proxy_to("http", host, port), h11.Connection(h11.CLIENT)
        login = []
        if proxy is not None and way_out.speaks_http(proxy):  # most proxies open tunnels only to port 443
            await self._check(proxy, host, port, 443)
            path, login = f"http://{authority}{path}", way_out.login_of(proxy)
            far = await way_out.connect_to_proxy(proxy)
        else:
            far = await self._open(proxy, host, port, 443)
        async with far:
            self._reached(host, port)
            head = http.send(h11.Request(method=request.method, target=path, headers=[*headers, *login]))
            with suppress(trio.BrokenResourceError):
                await far.send_all(head + body)
            begun = await _without_error_page(far, http, authority) if login else b""
            await _copy(far, connection.stream, begun)

    def _reached(self, host: str, port: int) -> None:
        if self._on_reached is not None:
            self._on_reached(joined(host, port))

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


def allows_url(url: str, allowed: Iterable[str]) -> bool:
    """Return True if the entries of `allow_hosts` allow the host and the port of `url`."""
    with suppress(ValueError):
        place = urlsplit(url)
        return place.hostname in names_for(place.port or (80 if place.scheme == "http" else 443), allowed)
    return False


def _not_listed(host: str, port: int) -> NotAllowed:
    return NotAllowed(f"{host}:{port} is not in the lender's allow_hosts", host, port)


async def _resolve(host: str) -> list[str]:
    return [str(found[4][0]) for found in await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]


async def allowed_addresses(
    host: str, port: int, allowed: Iterable[str], resolve: Resolver = _resolve, *, each: bool = False
) -> list[str]:
    """Return the addresses at which the agent may reach `host`. With `each`, all must be allowed. Raises Refused.

    Names that are not allowed are not even resolved, because a DNS query can carry data out.
    """
    if host not in (names := names_for(port, allowed)):
        raise _not_listed(host, port)
    if host == "localhost":
        return ["127.0.0.1", "::1"]
    try:
        addresses = await resolve(host)
    except (OSError, UnicodeError):
        raise Unresolved(f"{host} cannot be resolved", 502) from None
    usable = [address for address in addresses if address in names or _is_public(ip_address(address))]
    if usable and (usable == addresses or not each):
        return usable
    raise Refused(f"{host} has a private address, which is not in the lender's allow_hosts", 403)


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address):
        if address.is_site_local:
            return False
        translated = IPv4Address(address.packed[-4:]) if address in _NAT64 else None
        address = address.ipv4_mapped or address.sixtofour or translated or address
    return address.is_global and not address.is_multicast and not address.is_reserved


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
    """Answer one request outside of a run, where nobody is told of a refused host. Raises Refused."""
    await Proxy(allowed, lambda host: None, on_reached).serve(request, connection)


async def _without_error_page(proxy: trio.abc.Stream, http: h11.Connection, address: str) -> bytes:
    """Return the beginning of a proxy's answer. An error ends after its head: its page may quote the password."""
    received = bytearray()
    async with way_out.answering(address):
        while not isinstance(answer := http.next_event(), h11.Response):
            if answer is h11.NEED_DATA:
                received += (part := await proxy.receive_some())
                http.receive_data(part)
    if not httpx.codes.is_error(answer.status_code):
        return bytes(received)
    if answer.status_code == httpx.codes.PROXY_AUTHENTICATION_REQUIRED:
        raise way_out.refusal(answer.status_code, address)
    await trio.aclose_forcefully(proxy)
    headers = [header for header in answer.headers if header[0] in _PASSED_OF_ERRORS]
    headers += [(b"connection", b"close"), (b"content-length", b"0")]
    return h11.Connection(h11.SERVER).send(h11.Response(status_code=answer.status_code, headers=headers))


async def _join(near: trio.abc.Stream, far: trio.abc.Stream, unread: bytes) -> None:
    async def upwards(scope: trio.CancelScope) -> None:
        await _copy(near, far, unread)
        if not isinstance(far, trio.abc.HalfCloseableStream):
            scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(upwards, nursery.cancel_scope)
        await _copy(far, near, b"HTTP/1.1 200 Connection established\r\n\r\n")
        nursery.cancel_scope.cancel()


async def _copy(source: trio.abc.Stream, sink: trio.abc.Stream, first: bytes) -> None:
    with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
        await sink.send_all(first)
        async for part in source:
            await sink.send_all(part)
    if isinstance(sink, trio.abc.HalfCloseableStream):  # TLS to a proxy is not
        with suppress(trio.BrokenResourceError):
            await sink.send_eof()
