"""Helpers for dialling: name resolution, overlapping attempts, and readable causes of failure.

Attempts overlap as in RFC 8305 ("happy eyeballs"): the next attempt starts when the previous one fails, or after a
short delay, so an unresponsive address does not hold up the others. Only the TCP connects overlap. Handshakes run one
at a time (`own_turn`), because the peer would otherwise see several links open and close. If one handshake stalls,
the next starts anyway after a limited wait, because some servers, proxies and firewalls accept every connection and
then send nothing.

Mobile and cloud networks may have only IPv6 and a NAT64 gateway. On such a network, an IPv4 address is dialled
through the gateway's prefix, which is discovered by resolving a well-known host name (RFC 7050).

A link-local IPv6 address is valid on only one network interface, and each machine has its own name (zone) for that
interface. Such an address is therefore announced without a zone, and dialled on each of this machine's interfaces.
"""

from __future__ import annotations

import errno
import os
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextvars import ContextVar
from ipaddress import IPv4Address, IPv6Address
from itertools import chain, zip_longest

import trio
from libp2p.security.noise.exceptions import PeerIDMismatchesPubkey

from mesh.protocol.peers.relay_io import OTHER_PEER
from mesh.runtime.interfaces import Scope, interface_addresses, routed, source_address_for
from mesh.runtime.names import Hosts
from wire.ids import PeerId

STAGGER_S = 0.25  # the delay between attempts that RFC 8305 recommends
TURN_S = 2.0  # the longest wait for another attempt's handshake
MAX_PLACES = 8  # the most addresses that are used for one host name
_LINK_LOCAL = "/ip6/fe80:"
_IPV4_ONLY = "ipv4only.arpa"
_WELL_KNOWN_ADDRESSES = (
    b"\xc0\x00\x00\xaa",
    b"\xc0\x00\x00\xab",
)  # the A records of that name; NAT64 adds its prefix
_ANSWERING = re.compile(r"remote_peer_id_from_pubkey=(\w+)")  # matches the error text of py-libp2p

_turn: ContextVar[trio.Lock | None] = ContextVar("turn", default=None)  # shared by the attempts of one dial


async def overlapping(attempts: Iterable[Callable[[], Awaitable[bool]]], pause: float = STAGGER_S) -> bool:
    """Run `attempts` concurrently, with staggered starts.

    Each attempt starts when the previous attempt fails or has been running for `pause` seconds.

    The first attempt to succeed cancels the others. Return True if one succeeded.
    """
    turn = _turn.get() or trio.Lock()
    _turn.set(turn)
    async with trio.open_nursery() as nursery:

        async def run(attempt: Callable[[], Awaitable[bool]], over: trio.Event) -> None:
            try:
                if await attempt():
                    nursery.cancel_scope.cancel()
            finally:
                if turn.statistics().owner is trio.lowlevel.current_task():
                    turn.release()
            over.set()

        for attempt in attempts:
            over = trio.Event()
            nursery.start_soon(run, attempt, over)
            with trio.move_on_after(pause):
                await over.wait()
    return nursery.cancel_scope.cancel_called


async def own_turn() -> None:
    """Wait until this connection attempt may start its handshake.

    Concurrent attempts to reach one peer take turns to perform their handshakes. If this attempt's turn has not come
    after `TURN_S` seconds, it proceeds anyway.
    """
    turn = _turn.get()
    if turn is not None:
        with trio.move_on_after(TURN_S):
            await turn.acquire()


async def first(places: Sequence[str], dial: Callable[[str], Awaitable[object]]) -> None:
    """Dial the addresses in `places` until one connects. If none does, raise the first address's error."""
    errors: dict[str, Exception] = {}

    async def attempt(place: str) -> bool:
        try:
            await dial(place)
        except Exception as error:
            errors[place] = error
            return False
        return True

    if not await overlapping([lambda place=place: attempt(place) for place in places]):  # type: ignore[misc]
        raise errors[places[0]]


async def resolved(address: str, hosts: Hosts, most: int = MAX_PLACES) -> list[str]:
    """Resolve the host name in `address`, if any, and return the multiaddrs to dial.

    The result alternates between IPv6 and IPv4. Raises OSError if the name does not resolve, or if this machine has
    no network interface that could reach the address.
    """
    parts = address.split("/")
    places = [address]
    if len(parts) >= 5 and parts[1] in ("dns", "dns4", "dns6"):
        family = {"dns": socket.AF_UNSPEC, "dns4": socket.AF_INET, "dns6": socket.AF_INET6}[parts[1]]
        found = await hosts.addresses(parts[2], family)
        places = in_turns([f"/ip{6 if ':' in ip else 4}/{ip}/tcp/{parts[4]}" for ip in found])[:most]
    return on_links(places + await translated(places, hosts))


async def translated(places: Iterable[str], hosts: Hosts) -> list[str]:
    """Return a NAT64 address for each IPv4 address in `places` that this machine cannot route to directly."""
    far = [
        parts
        for parts in (place.split("/") for place in places)
        if parts[1] == "ip4" and not source_address_for(parts[2])
    ]
    if not far or not any(":" in own for own in routed()):
        return []
    try:
        known = [IPv6Address(ip).packed for ip in await hosts.addresses(_IPV4_ONLY, socket.AF_INET6)]
    except OSError:
        return []
    prefixes = dict.fromkeys(ip[:12] for ip in known if ip[12:] in _WELL_KNOWN_ADDRESSES)
    return [
        f"/ip6/{IPv6Address(prefix + IPv4Address(host).packed)}/tcp/{port}"
        for _, _, host, _, port, *_ in far
        for prefix in prefixes
    ]


def on_links(places: Iterable[str]) -> list[str]:
    """Return `places`, with each link-local IPv6 address repeated once per network interface.

    Raises OSError if all addresses are link-local and no interface has a link-local IPv6 address.
    """
    places = list(places)
    if not any(place.startswith(_LINK_LOCAL) for place in places):
        return places
    here = [entry for entry in interface_addresses() if entry.version == 6 and entry.scope is Scope.LINK_LOCAL]
    zones = list(dict.fromkeys(f"/ip6zone/{entry.interface}" for entry in here))[:MAX_PLACES]
    found = [zone + place for place in places for zone in (zones if place.startswith(_LINK_LOCAL) else [""])]
    if not found:
        raise OSError(errno.ENETUNREACH, os.strerror(errno.ENETUNREACH))
    return found


def in_turns(places: Iterable[str]) -> list[str]:
    """Reorder `places` so that IPv6 and IPv4 addresses alternate, in case one address family does not work."""
    ordered = list(dict.fromkeys(places))
    families = [[place for place in ordered if place.startswith(family)] for family in ("/ip6/", "/ip4/")]
    families.sort(key=lambda family: family[:1] != ordered[:1])
    return [place for place in chain(*zip_longest(*families)) if place is not None]


def dial_cause(error: BaseException, deadline_s: float, sought: str = "node") -> str:
    """Describe why a dial failed. The library nests causes deeply, so the whole exception chain is searched."""
    if isinstance(error, trio.TooSlowError):
        return f"timed out after {deadline_s:g} s"
    chain = _causes(error)
    for found in chain:
        if isinstance(found, socket.gaierror):
            return f"failed to resolve the host name ({found.strerror})"
        if isinstance(found, OSError) and found.errno:
            # The error's own text may come from the library and include addresses.
            return os.strerror(found.errno).lower()
        if isinstance(found, BaseExceptionGroup):
            return dial_cause(found.exceptions[0], deadline_s, sought)
    names = {type(found).__name__ for found in chain}
    text = " ".join(str(found) for found in chain)
    if any(isinstance(found, PeerIDMismatchesPubkey) for found in chain) or "peer id mismatch" in text.lower():
        return OTHER_PEER
    if "Connection refused" in text or "Errno 111" in text:
        return "connection refused"
    if "SecurityUpgradeFailure" in names:
        # Another program is listening there, or a proxy without a backend.
        return f"handshake failed: no {sought} responded at that address"
    return str(error) or type(error).__name__


def who_answers(error: BaseException) -> PeerId | None:
    """If a dial failed because a different peer answered, return that peer's ID. Otherwise return None."""
    for found in _causes(error):
        if isinstance(found, PeerIDMismatchesPubkey) and (named := _ANSWERING.search(str(found))):
            return PeerId(named[1])
    return None


def _causes(error: BaseException) -> list[BaseException]:
    chain: list[BaseException] = []
    link: BaseException | None = error
    while link is not None and link not in chain:
        chain.append(link)
        link = link.__cause__ or link.__context__
    return chain
