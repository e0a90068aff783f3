"""Runs the web server: binds its addresses, determines its host names, and stops on a signal."""

from __future__ import annotations

import ipaddress
import re
import signal
import socket
from collections.abc import Callable, Sequence

import ifaddr
import trio

import zenmesh
from bootstrap.home.home import Home
from frontends.web.app import App
from frontends.web.connections import Connections, tls_context
from frontends.web.grants import Grants
from frontends.web.logins import Logins
from wire.errors import UsageError, no_listening

_HOST = re.compile(r"[a-z0-9_.:-]{1,253}")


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
    host, port = _parse_listen(listen)
    names = [_parse_host("--name", name) for name in names]
    listeners = await _listen(host, port)
    local, port = listeners[0].socket.getsockname()[:2]
    address = ipaddress.ip_address(local)
    hosts = {"localhost", "127.0.0.1", "::1", *names}
    if address.is_unspecified:
        host, local = socket.gethostname().lower(), "127.0.0.1" if address.version == 4 else "::1"
    elif not address.is_loopback:
        local = "127.0.0.1"
        listeners += await _listen(local, port)  # for the owner's browser
    hosts.update(filter(_HOST.fullmatch, [host, local, *([] if address.is_loopback else _own_names())]))

    def link() -> str:
        return f"{_url('http', local, port)}/login?code={logins.code}"

    grants = Grants(home)
    logins = Logins(grants, token_s, port, lambda: link_used(link()))
    with zenmesh.connect(home.path) as node, trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        connections = Connections(App(node, logins, hosts), tls_context(grants, hosts))
        started(link(), _url("https", names[0] if names else host, port))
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


def _parse_listen(text: str) -> tuple[str, int]:
    host, _, port = text.rpartition(":")
    if not host or not re.fullmatch(r"[0-9]{1,5}", port) or int(port) > 65535:
        raise UsageError(f"--listen {text}: expected HOST:PORT, such as 127.0.0.1:7433 or 0.0.0.0:7433")
    return _parse_host("--listen", host), int(port)


def _parse_host(option: str, text: str) -> str:
    host = text.strip("[]").lower()
    if not _HOST.fullmatch(host) or host.count(":") == 1:
        raise UsageError(f"{option} {text}: expected a host name or an IP address")
    return host


def _own_names() -> list[str]:
    """Return this host's names and addresses, without a DNS lookup."""
    name = socket.gethostname().lower()
    short = name.partition(".")[0]
    found = [one.ip for adapter in ifaddr.get_adapters() for one in adapter.ips]
    return [name, short, f"{short}.local", *(ip if isinstance(ip, str) else ip[0] for ip in found)]


def _url(scheme: str, host: str, port: int) -> str:
    return f"{scheme}://[{host}]:{port}" if ":" in host else f"{scheme}://{host}:{port}"
