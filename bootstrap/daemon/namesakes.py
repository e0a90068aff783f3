"""Notices another federation of the same name on the LAN.

Machines that start at the same moment do not see each other before they found. So a node that is still alone keeps
looking. A node with teammates does not: it cannot switch, and any stranger could fill its status.
"""

from __future__ import annotations

from pathlib import Path

from bootstrap.client.lan_discover import Found, found_of, way_to
from consensus.chain import Chain
from mesh.protocol.events import PeerFound
from mesh.runtime.mdns.table import RECALL_S
from mesh.runtime.reporting import LOGGER
from wire.ids import PeerId
from wire.time import SECOND, Instant
from zenmesh.codes import Code, Coded

MOST = 4
_KEPT = int(2 * RECALL_S) * SECOND  # mDNS reports a peer again in half this time, while its records are valid


class Namesakes:
    """The members of other federations that have the name of this node's."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._seen: dict[PeerId, tuple[Found, Instant]] = {}

    def hear(self, event: PeerFound, chain: Chain, now: Instant) -> None:
        """Note a peer that mDNS has found."""
        self._forget(chain, now)
        is_new = self._seen.pop(event.peer, None) is None
        found = found_of(event)
        is_other = found.is_member and found.federation != chain.federation_id.hex()
        if is_other and found.federation_name == chain.genesis.name and _is_alone(chain) and len(self._seen) < MOST:
            self._seen[event.peer] = found, now
            if is_new:
                LOGGER.warning("%s", way_to(found, self._home))

    def warnings(self, chain: Chain, now: Instant) -> list[str]:
        """Return one line for each of these federations."""
        self._forget(chain, now)
        members = sorted((found for found, _ in self._seen.values()), key=lambda one: (one.pairs, one.peer))
        by_federation = {one.federation: one for one in members}
        return [Coded(Code.OTHER_FEDERATION, way_to(one, self._home)) for one in by_federation.values()]

    def _forget(self, chain: Chain, now: Instant) -> None:
        for peer, (_, heard) in list(self._seen.items()):
            if now > heard + _KEPT or not _is_alone(chain):
                del self._seen[peer]


def _is_alone(chain: Chain) -> bool:
    return len(chain.members()) == 1
