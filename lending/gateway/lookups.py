"""Resolves host names for the gateway's HTTP proxy.

In some networks only the upstream proxy can resolve public names, and local DNS queries are dropped. Each local
lookup then takes 10 seconds or more to fail. A short timeout is therefore used whenever the proxy could resolve the
name instead.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from dataclasses import dataclass, field

import trio

PATIENCE_S = 2.0


@dataclass(slots=True)
class _Lookup:
    """A lookup that continues in the background if its callers stop waiting."""

    deadline: float
    done: trio.Event = field(default_factory=trio.Event)
    addresses: list[str] = field(default_factory=list)  # empty if the lookup has failed


_latest: trio.lowlevel.RunVar[dict[str, _Lookup]] = trio.lowlevel.RunVar("lookups")  # by allowed host name


async def resolve(host: str) -> list[str]:
    """Return the IP addresses of `host`. Raises OSError and UnicodeError."""
    return [str(found[4][0]) for found in await trio.socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)]


async def resolve_briefly(host: str) -> list[str]:
    """Return the IP addresses of `host`. Raises OSError if the lookup fails or takes longer than PATIENCE_S.

    If the previous lookup of `host` succeeded, there is no time limit. This ensures that a host with a private
    address is still detected when the DNS server is slow.
    """
    _latest.set(latest := _latest.get({}))
    lookup = latest.get(host)
    if lookup is None or lookup.done.is_set():
        deadline = float("inf") if lookup and lookup.addresses else trio.current_time() + PATIENCE_S
        lookup = latest[host] = _Lookup(deadline)
        trio.lowlevel.spawn_system_task(_look_up, host, lookup)
    with trio.move_on_at(lookup.deadline):
        await lookup.done.wait()
    if not lookup.addresses:
        raise OSError(f"no address for {host}")
    return lookup.addresses


async def _look_up(host: str, lookup: _Lookup) -> None:
    with suppress(OSError, UnicodeError):
        lookup.addresses = await resolve(host)
    lookup.done.set()
