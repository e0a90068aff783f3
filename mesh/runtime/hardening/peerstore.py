"""A peer store that returns no addresses, so that the library cannot dial on its own.

py-libp2p trusts the addresses that a peer reports (identify, signed peer records), and dials all of them when a
stream is opened just after the connection broke. So a peer could choose what we dial, and bypass its announced
addresses, backoff and bans. Here only the node's address book has addresses, and it passes them to each dial.
"""

from __future__ import annotations

from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStore
from multiaddr import Multiaddr


class MeshPeerStore(PeerStore):
    """Keeps the keys and protocols of peers, and returns no addresses."""

    def addrs(self, peer_id: ID) -> list[Multiaddr]:
        return []
