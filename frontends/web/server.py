"""Runs the web server: binds its addresses, determines its host names, and stops on a signal."""

from __future__ import annotations

import ipaddress
import signal
import socket
from collections.abc import Callable, Sequence

import ifaddr
import trio

import zenmesh
from bootstrap.home.home import Home
from frontends.web.addresses import HOST, parse_host, parse_listen, url_of
from frontends.web.app import App
from frontends.web.connections import Connections, tls_context
from frontends.web.grants import Grants
from frontends.web.logins import Logins
from wire.errors import no_listening


async def serve(
    home: Home,
    listen: str,
    names: Sequence[str],
    token_s: int,
    started: Callable[[str, str], None],
    link_used: Callable[[str], None],
) -> None:
    """Run the web server until SIGINT or SIGTERM.

    `started` is called with the login link and the API's URL. Each time a login link is used, `link_used` is called
    with the new link that replaces it. Raises UsageError if `listen` or a name is malformed, and ConfigError or Busy
    if the address cannot be bound.
    """
    host, port = parse_listen(listen)
    names = [parse_host("--name", name) for name in names]
    listeners = await _listen(host, port)
    local, port = listeners[0].socket.getsockname()[:2]
    address = ipaddress.ip_address(local)
    hosts = {"localhost", "127.0.0.1", "::1", *names}
    if address.is_unspecified:
        host, local = socket.gethostname().lower(), "127.0.0.1" if address.version == 4 else "::1"
    elif not address.is_loopback:
        local = "127.0.0.1"
        listeners += await _listen(local, port)  # for the owner's browser
    hosts.update(filter(HOST.fullmatch, [host, local, *([] if address.is_loopback else _own_names())]))

    def link() -> str:
        return f"{url_of('http', local, port)}/login?code={logins.code}"

    grants = Grants(home)
    logins = Logins(grants, token_s, port, lambda: link_used(link()))
    with zenmesh.connect(home.path) as node, trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        connections = Connections(App(node, logins, hosts), tls_context(grants, hosts))
        started(link(), url_of("https", names[0] if names else host, port))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.serve_listeners, connections.handle, listeners)
            await anext(signals)
            nursery.cancel_scope.cancel()


async def _listen(host: str, port: int) -> list[trio.SocketListener]:
    try:
        return list(await trio.open_tcp_listeners(port, host=host))
    except OSError as error:
        raise no_listening(
            "--listen", f"{host}:{port}", error, "specify a different address with --listen"
        ) from error


def _own_names() -> list[str]:
    """Return this host's names and addresses, without a DNS lookup."""
    name = socket.gethostname().lower()
    short = name.partition(".")[0]
    found = [one.ip for adapter in ifaddr.get_adapters() for one in adapter.ips]
    return [name, short, f"{short}.local", *(ip if isinstance(ip, str) else ip[0] for ip in found)]
