"""Gives the bootstrap addresses to the node repeatedly, since a member that was down may return at any time.

The node's address book dials, stores and shares them. `/dnsaddr` names are resolved each time, so that a federation
can move without a change of configuration. A name that does not resolve is retried sooner at first: a laptop starts
its services before it has a network.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

import trio

from bootstrap.home.multiaddrs import parse_typed
from mesh.protocol.events import PeerFound
from mesh.runtime.names import Unresolved, resolve_dnsaddr

PERIOD_S = 60.0
FIRST_RETRY_S = 2.0  # after a name did not resolve; then twice as long, and so on
MAX_DEPTH = 3  # a dnsaddr may name another

_LOGGER = logging.getLogger("zenmesh")


async def feed_bootstrap(addresses: Sequence[str], post: Callable[[PeerFound], None]) -> None:
    """Resolve the addresses and post a PeerFound for each peer, now and every minute."""
    retry = FIRST_RETRY_S
    while addresses:
        unresolved: list[Unresolved] = []
        for text in addresses:
            for event in await _found(text, MAX_DEPTH, unresolved):
                post(event)
        for error in unresolved:
            _LOGGER.warning("%s; trying again in %d s", error, retry)
        await trio.sleep(retry if unresolved else PERIOD_S)
        retry = min(2 * retry, PERIOD_S) if unresolved else FIRST_RETRY_S


async def _found(text: str, depth: int, unresolved: list[Unresolved]) -> list[PeerFound]:
    try:
        address = parse_typed(text)
    except ValueError as error:
        _LOGGER.warning("bootstrap address %s is ignored: %s", text, error)
        return []
    if address.family != "dnsaddr":
        if address.peer is None:
            return []
        return [PeerFound(source="bootstrap", peer=address.peer, addresses=(address.address,))]
    if depth == 0:
        return []
    try:
        texts = await resolve_dnsaddr(address.host)
    except Unresolved as error:
        unresolved.append(error)
        return []
    found: list[PeerFound] = []
    for inner in texts:
        events = await _found(inner, depth - 1, unresolved)
        found += [event for event in events if address.peer in (None, event.peer)]
    return found
