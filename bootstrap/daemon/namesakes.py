"""Detects another federation with the same name on the LAN.

Machines that start simultaneously may each create a federation before they discover each other. A node therefore
keeps looking for such a duplicate while it is the only member of its federation.

The node stops looking once other members have joined. At that point the node can no longer switch federations, so a
warning would be of no use. Any non-member could also flood the node's status with such warnings.
"""

from __future__ import annotations

from pathlib import Path

from bootstrap.client.lan_discover import Found, found_of, switch_advice
from consensus.chain import Chain
from mesh.protocol.events import PeerFound
from mesh.runtime.mdns.table import RECALL_S
from mesh.runtime.reporting import LOGGER
from wire.ids import PeerId
from wire.time import SECOND, Instant
from zenmesh.codes import Code, Coded

MOST = 4
# Twice the interval at which mDNS reports a peer again while its records are valid.
_KEPT = int(2 * RECALL_S) * SECOND


class Namesakes:
    """Tracks LAN peers that belong to a different federation with the same name as this node's federation."""

    def __init__(self, home: Path) -> None:
        self._home = home
        self._seen: dict[PeerId, tuple[Found, Instant]] = {}

    def hear(self, event: PeerFound, chain: Chain, now: Instant) -> None:
        """Record a peer discovered by mDNS."""
        self._forget(chain, now)
        is_new = self._seen.pop(event.peer, None) is None
        found = found_of(event)
        is_other = found.is_member and found.federation != chain.federation_id.hex()
        if is_other and found.federation_name == chain.genesis.name and _is_alone(chain) and len(self._seen) < MOST:
            self._seen[event.peer] = found, now
            if is_new:
                LOGGER.warning("%s", switch_advice(found, self._home))

    def warnings(self, chain: Chain, now: Instant) -> list[str]:
        """Return one warning for each other federation on the LAN that has the same name as this node's."""
        self._forget(chain, now)
        members = sorted((found for found, _ in self._seen.values()), key=lambda one: (one.pairs, one.peer))
        by_federation = {one.federation: one for one in members}
        return [Coded(Code.OTHER_FEDERATION, switch_advice(one, self._home)) for one in by_federation.values()]

    def _forget(self, chain: Chain, now: Instant) -> None:
        for peer, (_, heard) in list(self._seen.items()):
            if now > heard + _KEPT or not _is_alone(chain):
                del self._seen[peer]


def _is_alone(chain: Chain) -> bool:
    return len(chain.members()) == 1
