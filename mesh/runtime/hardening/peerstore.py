"""A peer store that returns no addresses, so that py-libp2p cannot dial on its own.

py-libp2p trusts the addresses that a peer reports through Identify and signed peer records, and dials all of them
when a stream is opened just after the connection broke. A peer could use this to choose what the node dials,
bypassing its announced addresses, backoff and bans. In zenmesh, only the node's address book stores addresses, and
the node passes them to each dial explicitly.
"""

from __future__ import annotations

from libp2p.peer.id import ID
from libp2p.peer.peerstore import PeerStore
from multiaddr import Multiaddr


class MeshPeerStore(PeerStore):
    """Keeps the keys and protocols of peers, and returns no addresses."""

    def addrs(self, peer_id: ID) -> list[Multiaddr]:
        return []
