"""Periodically passes the bootstrap addresses to the node, because an offline member may come back online.

The node's address book then dials these addresses, stores them and shares them with other peers. `/dnsaddr` names are
resolved again each time, so that a federation can move without a configuration change. Failed lookups are retried
with exponential backoff, because a laptop may start its services before its network is up.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

import trio

from bootstrap.home.multiaddrs import parse_typed
from mesh.protocol.events import PeerFound
from mesh.runtime.names import Unresolved, resolve_dnsaddr

PERIOD_S = 60.0
FIRST_RETRY_S = 2.0  # delay after a failed lookup; doubles with each failure
MAX_DEPTH = 3  # a dnsaddr record may refer to another one

_LOGGER = logging.getLogger("zenmesh")


async def feed_bootstrap(addresses: Sequence[str], post: Callable[[PeerFound], None]) -> None:
    """Resolve the addresses and post a PeerFound for each peer, immediately and then every minute."""
    retry = FIRST_RETRY_S
    while addresses:
        unresolved: list[Unresolved] = []
        for text in addresses:
            for event in await _found(text, MAX_DEPTH, unresolved):
                post(event)
        for error in unresolved:
            _LOGGER.warning("%s; retrying in %d s", error, retry)
        await trio.sleep(retry if unresolved else PERIOD_S)
        retry = min(2 * retry, PERIOD_S) if unresolved else FIRST_RETRY_S


async def _found(text: str, depth: int, unresolved: list[Unresolved]) -> list[PeerFound]:
    try:
        address = parse_typed(text)
    except ValueError as error:
        _LOGGER.warning("ignoring bootstrap address %s: %s", text, error)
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
