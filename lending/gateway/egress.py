"""Opens connections to remote hosts, through the lender's upstream proxy if one is configured for the host.

The gateway sends the proxy's password only to the proxy. Error messages never quote the proxy's error pages, because
those pages may contain the password.
"""

from __future__ import annotations

import base64
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from urllib.request import getproxies_environment

import h11
import httpx
import socksio
import trio
from socksio import socks5

from lending.gateway.addresses import is_loopback, joined
from lending.gateway.client import client_for, is_exempt, parsed_proxy
from lending.gateway.connection import Refused
from lending.gateway.own_settings import own_proxy

CONNECT_S = 10.0  # for each address
PROXY_S = 30.0  # for the proxy to reach a host
MAX_HEAD = 64 * 1024  # bytes

_PORTS = {"http": 80, "https": 443, "socks5": 1080, "socks5h": 1080}


def proxy_to(scheme: str, host: str, port: int) -> httpx.Proxy | None:
    """Return the lender's proxy for a host, or None if it is reached directly. Raises Refused."""
    try:
        address = _address_of_proxy(scheme, host, port)
        return parsed_proxy(address) if address else None
    except ValueError as error:
        raise Refused(f"the lender's proxy cannot be used: {error}", 502) from None


def package_client(url: httpx.URL) -> httpx.AsyncClient:
    """Return the shared HTTP client for a package index. Raises ValueError if the lender's settings are invalid.

    The client uses the lender's proxy even for plain HTTP. This cannot leak a token to the proxy, because tokens are
    allowed over plain HTTP only for loopback addresses, which are never proxied.
    """
    proxy = _address_of_proxy(url.scheme, url.host, url.port or _PORTS.get(url.scheme, 80))
    return client_for(f"{url.scheme}://{url.netloc.decode()}", proxy)


def _address_of_proxy(scheme: str, host: str, port: int) -> str:
    if is_loopback(joined(host, port)):
        return ""
    variables = getproxies_environment()
    proxy, exempt = variables.get(scheme) or variables.get("all", ""), ""
    if not proxy:
        proxy, exempt = own_proxy(host)
    url = f"{scheme}://{joined(host, port)}"
    return "" if is_exempt(url, f"{variables.get('no', '')},{exempt}") else proxy.strip()


async def connect(host: str, addresses: Sequence[str], port: int) -> trio.SocketStream:
    """Connect to a host directly, trying each of its addresses in order. Raises Refused."""
    for address in addresses:
        with suppress(OSError), trio.move_on_after(CONNECT_S):
            return await trio.open_tcp_stream(address, port)
    raise Refused(
        f"failed to connect to {joined(host, port)}, and the lender's node has no proxy configured for it", 502
    )


async def connect_to_proxy(proxy: httpx.Proxy) -> trio.abc.Stream:
    """Connect to the proxy itself. Raises Refused."""
    host, port = proxy.url.host, proxy.url.port or _PORTS[proxy.url.scheme]
    with suppress(OSError), trio.move_on_after(CONNECT_S):
        stream = await trio.open_tcp_stream(host, port)
        if proxy.ssl_context is None:
            return stream
        return trio.SSLStream(stream, proxy.ssl_context, server_hostname=host, https_compatible=True)
    raise Refused("failed to connect to the lender's proxy", 502)


async def tunnel(proxy: httpx.Proxy, host: str, port: int) -> trio.abc.Stream:
    """Connect to `host` through the proxy. If `host` is a name, the proxy resolves it. Raises Refused."""
    stream = await connect_to_proxy(proxy)
    try:
        async with answering(joined(host, port)):
            with trio.fail_after(PROXY_S):
                await (_ask_http if speaks_http(proxy) else _ask_socks)(stream, proxy, joined(host, port))
    except BaseException:
        await trio.aclose_forcefully(stream)
        raise
    return stream


async def tunnel_to_any(proxy: httpx.Proxy, addresses: Sequence[str], port: int) -> trio.abc.Stream:
    """Connect to a host through the proxy, trying each of the host's addresses in order. Raises Refused."""
    for address in addresses[:-1]:
        with suppress(Refused):
            return await tunnel(proxy, address, port)
    return await tunnel(proxy, addresses[-1], port)


def speaks_http(proxy: httpx.Proxy) -> bool:
    return proxy.url.scheme in ("http", "https")


def takes_addresses(proxy: httpx.Proxy) -> bool:
    """Return True if clients of this proxy resolve host names locally, as with socks5:// but not socks5h://."""
    return proxy.url.scheme == "socks5"


def login_of(proxy: httpx.Proxy) -> list[tuple[bytes, bytes]]:
    """Return a list with the Proxy-Authorization header for `proxy`, or an empty list if it has no credentials."""
    if proxy.raw_auth is None:
        return []
    return [(b"proxy-authorization", b"Basic " + base64.b64encode(b":".join(proxy.raw_auth)))]


def refusal(status: int, address: str) -> Refused:
    """Return the error to raise when the proxy responds with this status."""
    if status == httpx.codes.PROXY_AUTHENTICATION_REQUIRED:
        return Refused("the lender's proxy requires a password, or rejected the configured one", 502)
    return Refused(f"the lender's proxy returned HTTP {status} for {address}", 403 if status == 403 else 502)


@asynccontextmanager
async def answering(address: str) -> AsyncIterator[None]:
    """Within this block, convert the proxy's protocol errors, timeouts and dropped connections to Refused."""
    try:
        yield
    except (trio.BrokenResourceError, trio.TooSlowError, h11.ProtocolError, socksio.ProtocolError):
        raise Refused(f"the lender's proxy returned an incomplete response for {address}", 502) from None


async def secured(stream: trio.abc.Stream, host: str, tls: ssl.SSLContext) -> trio.abc.Stream | str:
    """Start TLS on `stream`, and return the TLS stream.

    If the handshake or the verification of `host` fails, close the stream and return the reason as a string.
    """
    secure = trio.SSLStream(stream, tls, server_hostname=host, https_compatible=True)
    try:
        with trio.fail_after(PROXY_S):
            await secure.do_handshake()
    except BaseException as error:
        await trio.aclose_forcefully(stream)
        if not isinstance(error, trio.BrokenResourceError | trio.TooSlowError):
            raise
        if isinstance(error.__cause__, ssl.SSLCertVerificationError):
            return f"its certificate is not trusted: {error.__cause__.verify_message}"
        return "the TLS handshake failed"
    return secure


async def _ask_http(stream: trio.abc.Stream, proxy: httpx.Proxy, address: str) -> None:
    http = h11.Connection(h11.CLIENT, MAX_HEAD)
    request = h11.Request(method="CONNECT", target=address, headers=[(b"host", address.encode()), *login_of(proxy)])
    await stream.send_all(http.send(request) + http.send(h11.EndOfMessage()))
    while not isinstance(answer := http.next_event(), h11.Response):
        if answer is h11.NEED_DATA:
            http.receive_data(await stream.receive_some(1))  # the host's own data may follow immediately
    if not httpx.codes.is_success(answer.status_code):
        raise refusal(answer.status_code, address)


async def _ask_socks(stream: trio.abc.Stream, proxy: httpx.Proxy, address: str) -> None:
    socks = socks5.SOCKS5Connection()

    async def answer(size: int) -> object:
        await stream.send_all(socks.data_to_send())
        return socks.receive_data(await stream.receive_some(size))

    methods = socks5.SOCKS5AuthMethod
    method = methods.USERNAME_PASSWORD if proxy.raw_auth else methods.NO_AUTH_REQUIRED
    socks.send(socks5.SOCKS5AuthMethodsRequest([method]))
    is_let_in = await answer(2) == socks5.SOCKS5AuthReply(method)
    if is_let_in and proxy.raw_auth:
        socks.send(socks5.SOCKS5UsernamePasswordRequest(*proxy.raw_auth))
        is_let_in = await answer(2) == socks5.SOCKS5UsernamePasswordReply(success=True)
    if not is_let_in:
        raise refusal(httpx.codes.PROXY_AUTHENTICATION_REQUIRED, address)
    socks.send(socks5.SOCKS5CommandRequest.from_address(socks5.SOCKS5Command.CONNECT, address))
    reply = await answer(MAX_HEAD)
    if not (isinstance(reply, socks5.SOCKS5Reply) and reply.reply_code is socks5.SOCKS5ReplyCode.SUCCEEDED):
        raise Refused(f"the lender's proxy failed to connect to {address}", 502)
