"""Tests connectivity to the pools' hosts and indexes the same way as the gateway, for `zenmesh doctor`.

It is a separate program so that it can run with the node's environment variables. It reads a list of `Targets`, and
prints a list of lists of `Tried`, both as JSON. It never sends a token.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from urllib.parse import urlsplit

import h11
import httpx
import msgspec
import trio

from lending.gateway import egress
from lending.gateway.addresses import WEB_PORTS, is_address, joined, names_for
from lending.gateway.client import tls_context
from lending.gateway.connection import Connection, Refused
from lending.gateway.error_pages import is_of_proxy
from lending.gateway.forwarding import Forwarded
from lending.gateway.hosts import Proxy
from lending.gateway.own_settings import has_proxy

TRY_S = 15.0
ONLY_DIRECTLY = " (but not through your proxy, which HTTP clients use)"
ONLY_BY_PROXY = " (but only through your proxy, which database drivers do not use)"

_UNREACHED = (502, 503, 504)

_Attempt = Callable[[str, "Targets"], Awaitable[str]]


class Targets(msgspec.Struct, frozen=True):
    """A pool's `allow_hosts` and index URLs."""

    hosts: tuple[str, ...]
    indexes: tuple[str, ...]


class Tried(msgspec.Struct, frozen=True):
    """The result of testing a host or index. `problem` is empty if it is reachable, and `note` qualifies that."""

    name: str
    problem: str
    note: str = ""


async def try_all(pools: list[Targets]) -> list[list[Tried]]:
    """Test all targets concurrently."""
    outcomes: list[list[Tried]] = [[] for _ in pools]

    async def note(found: list[Tried], attempt: _Attempt, name: str, of: Targets) -> None:
        tried = Tried(name, await _problem_of(attempt, name, of))
        # The client is unknown: one for HTTP uses the proxy, but a database driver does not.
        has_two_routes = attempt is _try_host and urlsplit(f"//{name}").port not in (None, *WEB_PORTS) and has_proxy()
        if has_two_routes and bool(await _problem_of(_try_directly, name, of)) != bool(tried.problem):
            tried = Tried(name, "", ONLY_DIRECTLY if tried.problem else ONLY_BY_PROXY)
        found.append(tried)

    async with trio.open_nursery() as nursery:
        for targets, found in zip(pools, outcomes, strict=True):
            for url in targets.indexes:
                nursery.start_soon(note, found, _try_index, url, targets)
            for host in _hosts_to_try(targets):
                nursery.start_soon(note, found, _try_host, host, targets)
    return [sorted(found, key=lambda one: one.name) for found in outcomes]


async def _problem_of(attempt: _Attempt, name: str, targets: Targets) -> str:
    problem = f"timed out after {TRY_S:.0f} s"
    with trio.move_on_after(TRY_S):
        try:
            problem = await attempt(name, targets)
        except (Refused, ValueError) as error:
            problem = str(error)
    return problem


def _hosts_to_try(targets: Targets) -> list[str]:
    """Return the allowed hosts to test for connectivity, excluding package indexes, which are tested separately.

    An IP address is skipped if a name is allowed on its port. Such an address is often not a separate server: when an
    allowed name resolves to a private address, that address has to be listed too.
    """
    names = [host for host in targets.hosts if not is_address(urlsplit(f"//{host}").hostname or "")]
    hosts = [
        host for host in targets.hosts if host in names or not names_for(urlsplit(f"//{host}").port or 443, names)
    ]
    return [host for host in hosts if host not in {urlsplit(url).netloc for url in targets.indexes}]


async def _try_directly(entry: str, targets: Targets) -> str:
    place = urlsplit(f"//{entry}")
    async with await Proxy(targets.hosts).connect_directly(place.hostname or "", place.port or 0):
        return ""


async def _try_index(url: str, targets: Targets) -> str:
    try:
        answer = await egress.package_client(httpx.URL(url)).head(url)
    except httpx.HTTPError as error:
        return str(error) or type(error).__name__
    if is_of_proxy(answer.status_code, answer.headers.raw):
        raise egress.refusal(answer.status_code, url)
    return f"the server returned HTTP {answer.status_code}" if answer.status_code in _UNREACHED else ""


async def _try_host(entry: str, targets: Targets) -> str:
    place = urlsplit(f"//{entry}")
    host = place.hostname or ""
    try:
        return await _try_tls(Proxy(targets.hosts), host, place.port or 443)
    except Refused as refused:
        return "" if await _answers_without_tls(targets.hosts, joined(host, place.port or 80)) else str(refused)


async def _try_tls(proxy: Proxy, host: str, port: int) -> str:
    far = await proxy.open(host, port)
    async with far.stream:
        if far.is_proved:  # a proxy that inspects TLS opens every tunnel, and refuses only the request inside
            headers = [(b"host", joined(host, port).removesuffix(":443").encode()), (b"connection", b"close")]
            agent, gateway = map(trio.SocketStream, trio.socket.socketpair())
            async with agent, gateway:
                request = Forwarded(b"HEAD", "/", headers, b"")
                await request.send(gateway, far.stream, egress.proxy_to("https", host, port), failures=_UNREACHED)
        elif port == 443 and isinstance(secure := await egress.secured(far.stream, host, tls_context()), str):
            return secure
    return ""


async def _answers_without_tls(allowed: tuple[str, ...], address: str) -> bool:
    agent, gateway = map(trio.SocketStream, trio.socket.socketpair())
    request = h11.Request(method="HEAD", target=f"http://{address}/", headers=[("host", address)])
    await agent.send_all(h11.Connection(h11.CLIENT).send(request))
    connection = Connection(gateway)
    with suppress(Refused):
        await Proxy(allowed).serve(await connection.request(), connection)
        status = (await agent.receive_some()).partition(b" ")[2][:3]
        # These statuses are how a proxy rejects a request.
        return status.isdigit() and status != b"403" and not status.startswith(b"5")
    return False


if __name__ == "__main__":
    asked = msgspec.json.decode(sys.stdin.buffer.read(), type=list[Targets])
    sys.stdout.buffer.write(msgspec.json.encode(trio.run(try_all, asked)))
