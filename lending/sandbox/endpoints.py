"""Makes each allowed HOST:PORT reachable over plain TCP in a closed sandbox, for clients that cannot use a proxy.

The sandbox has only a loopback interface. The bridge listens there for each entry, and forwards connections to the
gateway, which resolves the name and checks the address. An IP address is added to the interface. A name gets a
loopback address of its own in the sandbox's /etc/hosts. TLS is not touched, so the client verifies the real server.
"""

from __future__ import annotations

import socket
from typing import NamedTuple
from urllib.parse import urlsplit

from lending.gateway.addresses import is_address, is_loopback, joined
from lending.protocol.effects.agent_io import Pool
from lending.sandbox.packages import index_host

_ALIAS = "127.77.{}.{}"


class Endpoint(NamedTuple):
    """An allowed host and port, and the address at which the sandbox reaches it."""

    address: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.address}={joined(self.host, self.port)}"


def endpoints_of(pool: Pool) -> list[Endpoint]:
    """Return the endpoints for the `allow_hosts` entries that have a port.

    An endpoint keeps the agent's own servers from listening on that port at all addresses. Remote package indexes
    therefore get none: their clients use the proxy.
    """
    indexes = {host for host in map(index_host, pool.indexes) if not is_loopback(host)}
    places = [urlsplit(f"//{entry}") for entry in pool.allow_hosts if entry not in indexes]
    hosts = [place.hostname for place in places]
    return [
        Endpoint(address, place.hostname, place.port)
        for place in places
        if place.hostname and place.port
        for address in _addresses(place.hostname, hosts.index(place.hostname))
    ]


def _addresses(host: str, number: int) -> tuple[str, ...]:
    if host == "localhost":
        return "127.0.0.1", "::1"
    return (host if is_address(host) else _ALIAS.format(number // 250, 1 + number % 250),)


def hosts_file(pool: Pool) -> str:
    """Return the sandbox's /etc/hosts."""
    named = [one for one in endpoints_of(pool) if one.host not in ("localhost", one.address)]
    lines = [*(f"{one.address} {one.host}" for one in named), f"127.0.0.1 localhost {socket.gethostname()}"]
    return "\n".join(dict.fromkeys([*lines, "::1 localhost ip6-localhost", ""]))
