"""An HTTP proxy for the hosts in `allow_hosts`, so that an agent can install packages.

A name is resolved once, and the gateway connects only to an address that it has checked. A non-public address must
itself be listed in `allow_hosts`, because the name's owner could otherwise point the name into the lender's network.
`localhost` is never resolved, and always means the lender's loopback.

The lender's upstream proxy could resolve a name to any address, so the gateway normally gives the proxy an address
that it has already checked. However, proxy rules are based on names, and in many companies only the proxy can resolve
public names. The gateway therefore gives the proxy a name, but only if the gateway itself makes the TLS connection
and verifies the server's certificate. This is safe because a server inside the lender's network cannot present a
valid certificate for someone else's name. In that case, the gateway also terminates the agent's TLS.

If the proxy has a password, the gateway inspects each response: see `error_pages.py`.

A plain TCP connection never uses the upstream proxy, just as a database driver outside the sandbox would not.
"""

from __future__ import annotations

import re
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable
from functools import cached_property
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import SplitResult, urlsplit

import h11
import httpx
import trio

from lending.gateway import egress, lookups
from lending.gateway.addresses import MAX_REFUSED, WEB_PORTS, is_address, joined, names_for
from lending.gateway.client import tls_context
from lending.gateway.connection import Connection, Refused
from lending.gateway.error_pages import has_login
from lending.gateway.forwarding import Forwarded, carry, join
from lending.gateway.messages import DIRECT_HEADER, UpstreamError

if TYPE_CHECKING:
    from lending.gateway.private.certificates import Identity

Resolver = Callable[[str], Awaitable[list[str]]]

KEEPALIVE_S = 60  # a driver's own keepalive probes end in the sandbox, so they cannot keep a firewall's state alive

# Host names come from the agent, so they are validated.
_ENTRY = re.compile(r"([a-z0-9][a-z0-9._-]{0,252}|\[[0-9a-f:.]{2,45}\])(:\d+)?", re.ASCII)
_NAT64 = ip_network("64:ff9b::/96")
_UNREACHED = (502, 503)  # a proxy that inspects TLS returns these when a server does not support HTTPS
_SSH = 22
_WITHOUT_TLS = (_SSH, 80)  # ports


class Unresolved(Refused):
    """Raised when this machine cannot resolve an allowed host name."""


class TlsVerificationFailed(Refused):
    """TLS verification failed for a server reached through the lender's proxy."""


class NotAllowed(Refused):
    """Raised for a host that is not allowed. `lacks` is the `allow_hosts` entry that would allow it."""

    def __init__(self, message: str, host: str, port: int) -> None:
        super().__init__(message, 403)
        name = f"[{host}]" if ":" in host else host
        self.lacks = name if port in WEB_PORTS else f"{name}:{port}"


class PrivateAddress(Refused):
    """Raised for an allowed name whose address is not allowed. Only the lender may see the entry that it `lacks`."""

    def __init__(self, host: str, lacks: str) -> None:
        super().__init__(f"{host} has a private address, which is not in the lender's allow_hosts", 403)
        self.lacks = lacks


class Far(NamedTuple):
    """A connection to a remote host. `is_proved` is true if the gateway set up TLS and verified the certificate."""

    stream: trio.abc.Stream
    is_proved: bool = False


class Proxy:
    """The HTTP proxy for one run. `on_refused` is called once for each refused host with a well-formed name."""

    def __init__(
        self,
        allowed: Iterable[str],
        on_refused: Callable[[str], None] = lambda host: None,
        on_reached: Callable[[str], None] = lambda host: None,
        on_failed: Callable[[UpstreamError], None] = lambda failure: None,
    ) -> None:
        self._on_failed = on_failed
        self._on_reached = on_reached
        self._allowed = allowed
        self._on_refused = on_refused
        self._refused: set[str] = set()
        self._without_https: set[str] = set()

    @cached_property
    def identity(self) -> Identity:
        """The gateway's certificate for the allowed hosts."""
        from lending.gateway.private.certificates import identity_for  # imported lazily to save memory

        return identity_for(frozenset(urlsplit(f"//{entry}").hostname or "" for entry in self._allowed))

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        try:
            return tls_context()
        except ValueError as error:
            raise Refused(str(error), 502) from None

    async def serve(self, request: h11.Request, connection: Connection) -> None:
        """Open a tunnel for CONNECT, or forward one plain HTTP request. Raises Refused."""
        target, host, port = target_of(request)
        if target.scheme != "http":
            raise Refused("the proxy only supports CONNECT, and the standard methods for http:// URLs")
        self.demand(host, port)
        if request.method != b"CONNECT":
            await self._pass_on(request, connection, host, port, path_of(target))
        elif DIRECT_HEADER in request.headers:
            async with await self.connect_directly(host, port) as far:
                self._reached(host, port)
                await carry(connection, far)
        # Most proxies allow tunnels only to port 443.
        elif port == 80 and (proxy := egress.proxy_to("http", host, port)):
            await self._addresses(proxy, host, port)
            async with connection.tunnel() as inner:
                request = await inner.request()
                await self._pass_on(request, inner, host, port, request.target.decode())
        else:
            await self._tunnel(connection, host, port)

    async def connect_directly(self, host: str, port: int) -> trio.SocketStream:
        """Return a plain TCP connection to an allowed HOST:PORT. Raises Refused.

        The agent sees only that its connection closes, so the reason is passed to `on_failed`.
        """
        if not any((one.hostname, one.port) == (host, port) for one in (urlsplit(f"//{e}") for e in self._allowed)):
            raise _not_listed(host, port)
        try:
            far = await egress.connect(host, await allowed_addresses(host, port, self._allowed), port)
        except PrivateAddress as error:
            self._on_failed(UpstreamError(reason=str(error), remedy=f"lend with `--add-host {error.lacks}`"))
            raise
        except Refused as error:
            verb = "resolve" if isinstance(error, Unresolved) else "connect to"
            self._on_failed(UpstreamError(reason=f"the lender's node failed to {verb} {joined(host, port)}"))
            raise
        far.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, True)
        far.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
        return far

    async def _tunnel(self, connection: Connection, host: str, port: int) -> None:
        proxy, far = egress.proxy_to("https", host, port), await self.open(host, port)
        async with far.stream, connection.tunnel(self.identity.context if far.is_proved else None) as inner:
            self._reached(host, port)
            if has_login(proxy):
                request, authority = await inner.request(), joined(host, port).removesuffix(":443")
                forwarded = await Forwarded.read(request, inner, authority, request.target.decode())
                await forwarded.send(inner.stream, far.stream, proxy)
            else:
                await join(inner.stream, far.stream, inner.unread)

    async def open(self, host: str, port: int) -> Far:
        """Return a connection to an allowed host. Raises Refused."""
        proxy = egress.proxy_to("http" if port == 80 else "https", host, port)
        addresses = await self._addresses(proxy, host, port)
        if proxy is not None and port not in _WITHOUT_TLS and _asks_by_name(proxy, host, addresses):
            try:
                return Far(await self._prove(proxy, host, port), is_proved=True)
            except TlsVerificationFailed:
                # The gateway could not inspect responses in an opaque tunnel.
                if not addresses or (has_login(proxy) and port == 443):
                    raise
        return Far(await _connect(proxy, host, addresses, port))

    async def _addresses(self, proxy: httpx.Proxy | None, host: str, port: int) -> list[str]:
        """Resolve `host`, and return the IP addresses that the agent is allowed to connect to. Raises Refused.

        If the name cannot be resolved locally but there is an upstream `proxy`, return an empty list, since the proxy
        may be able to resolve it.
        """
        may_choose = proxy is not None and not egress.takes_addresses(proxy)
        # Without an address, only a TLS connection is possible, which SSH cannot use.
        resolve = lookups.resolve_briefly if may_choose and port != _SSH else lookups.resolve
        try:
            return await allowed_addresses(host, port, self._allowed, resolve, each=may_choose)
        except Unresolved:
            if proxy is None:
                raise
            return []

    async def _prove(self, proxy: httpx.Proxy, host: str, port: int) -> trio.abc.Stream:
        """Open a tunnel to `host` through the upstream proxy, start TLS on it, and verify the server's certificate.

        The proxy is given the host name rather than an IP address. Raises TlsVerificationFailed, or Refused if the
        proxy rejects the request.
        """
        tls = self._tls
        secure = await egress.secured(await egress.tunnel(proxy, host, port), host, tls)
        if isinstance(secure, str):
            raise TlsVerificationFailed(f"the lender's proxy connected to {host}, but {secure}", 502)
        return secure

    async def _pass_on(self, request: h11.Request, connection: Connection, host: str, port: int, path: str) -> None:
        """Forward a plain HTTP request.

        In some cases, the upstream proxy must be given the host name rather than an IP address. The request is then
        upgraded to HTTPS, so that the gateway can verify the server's certificate.
        """
        forwarded = await Forwarded.read(request, connection, joined(host, port).removesuffix(":80"), path)
        proxy = egress.proxy_to("http", host, port)
        addresses = await self._addresses(proxy, host, port)
        has_https = port == 80 and self.allows(host, 443) and host not in self._without_https
        if proxy and has_https and not is_address(host) and _asks_by_name(proxy, host, addresses):
            try:
                async with await self._prove(proxy, host, 443) as far:
                    self._reached(host, port)
                    await forwarded.send(connection.stream, far, proxy, failures=_UNREACHED if addresses else ())
                return
            except Refused as refused:
                if refused.status == httpx.codes.FORBIDDEN:  # the proxy's rules forbid the name
                    raise
                if not addresses:
                    raise Refused(f"{refused}; {_only_https(host)}", refused.status) from None
                self._without_https.add(host)
        origin = ""
        if proxy is not None and egress.speaks_http(proxy) and addresses:
            origin = "http://" + joined(addresses[0], port).removesuffix(":80")
            far = await egress.connect_to_proxy(proxy)
        else:
            far = await _connect(proxy, host, addresses, port)
        async with far:
            self._reached(host, port)
            await forwarded.send(connection.stream, far, proxy, origin=origin)

    def _reached(self, host: str, port: int) -> None:
        self._on_reached(joined(host, port))

    def allows(self, host: str, port: int) -> bool:
        return host in names_for(port, self._allowed)

    def demand(self, host: str, port: int) -> None:
        """Check that a host is allowed. If it is not, report it and raise NotAllowed."""
        if not self.allows(host, port):
            self._report((error := _not_listed(host, port)).lacks)
            raise error

    def _report(self, entry: str) -> None:
        if _ENTRY.fullmatch(entry) and entry not in self._refused and len(self._refused) < MAX_REFUSED:
            self._refused.add(entry)
            self._on_refused(entry)


def _asks_by_name(proxy: httpx.Proxy, host: str, addresses: list[str]) -> bool:
    """Return True if the gateway should first ask the upstream proxy for `host` by name, not by IP address.

    In that case, the gateway makes the TLS connection itself, so that it can verify the server's certificate.
    """
    return has_login(proxy) or not addresses or not (egress.takes_addresses(proxy) or is_address(host))


async def _connect(proxy: httpx.Proxy | None, host: str, addresses: list[str], port: int) -> trio.abc.Stream:
    if proxy is None:
        return await egress.connect(host, addresses, port)
    if not addresses:
        raise Refused(_only_https(host), 502)
    return await egress.tunnel_to_any(proxy, addresses, port)


def _only_https(host: str) -> str:
    return f"only the lender's proxy can resolve {host}, so that host can be reached only with HTTPS"


def _not_listed(host: str, port: int) -> NotAllowed:
    return NotAllowed(f"{host}:{port} is not in the lender's allow_hosts", host, port)


async def allowed_addresses(
    host: str, port: int, allowed: Iterable[str], resolve: Resolver = lookups.resolve, *, each: bool = False
) -> list[str]:
    """Return the IP addresses at which the agent may reach `host`. Raises Refused.

    If `each` is true, the host is refused unless all of its addresses are allowed. A name that is not allowed is
    never resolved, because a DNS query can exfiltrate data.
    """
    if host not in (names := names_for(port, allowed)):
        raise _not_listed(host, port)
    if host == "localhost":
        return ["127.0.0.1", "::1"]
    try:
        addresses = await resolve(host)
    except (OSError, UnicodeError):
        raise Unresolved(f"failed to resolve {host}", 502) from None
    usable = [address for address in addresses if address in names or _is_public(ip_address(address))]
    if usable and (usable == addresses or not each):
        return usable
    raise PrivateAddress(host, joined(next(one for one in addresses if one not in usable), port))


def _is_public(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address):
        if address.is_site_local:
            return False
        translated = IPv4Address(address.packed[-4:]) if address in _NAT64 else None
        address = address.ipv4_mapped or address.sixtofour or translated or address
    return address.is_global and not address.is_multicast and not address.is_reserved


def target_of(request: h11.Request) -> tuple[SplitResult, str, int]:
    """Return the target URL, host and port of a proxy request. Raises Refused."""
    try:
        target = urlsplit(("http://" if request.method == b"CONNECT" else "") + request.target.decode())
        return target, target.hostname or "", target.port or 80
    except ValueError:
        raise Refused("the request does not specify a host") from None


def path_of(target: SplitResult) -> str:
    """Return a URL's path and query."""
    return (target.path or "/") + (f"?{target.query}" if target.query else "")
