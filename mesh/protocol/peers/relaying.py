"""Relayed connections: two members that cannot dial each other connect through a third node, the `carrier`.

    member behind a firewall ──link──► carrier ◄──link── another member behind a firewall
                         └───────── pipe of bytes ───────────┘

The carrier is either a member or a dedicated relay (`mesh.protocol.discovery.relays`).

Both ends run the usual handshake inside the pipe. So the layers above treat a relayed link like any other, and the
carrier sees only encrypted bytes. The dialling node requests a pipe as part of its dial
(`mesh.protocol.peers.dialer`), and the other end accepts it like an incoming connection. The address of a relayed
link identifies its carrier, in libp2p's `/p2p-circuit` notation.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

from wire.ids import PeerId

MOST_ASKED = 3  # maximum number of members asked to relay in one dial
MAX_PIPES = 256  # maximum connections that one member relays
PIPES_OF_ONE = 32  # maximum relayed connections from one member, and to one member
NOT_NEAR = "it relays only between members that have a direct link to it"  # peers compare this text
_BEFORE, _BEHIND = "/p2p/", "/p2p-circuit"


def relayed_address(carrier: PeerId) -> str:
    return f"{_BEFORE}{carrier}{_BEHIND}"


def carrier_of(address: str) -> PeerId | None:
    """Return the relaying peer in this address, or None for a direct address."""
    if not (address.startswith(_BEFORE) and address.endswith(_BEHIND)):
        return None
    return PeerId(address.removeprefix(_BEFORE).removesuffix(_BEHIND))


class RelayedLinks:
    """Counts and limits the connections that this node relays.

    The `near` callback returns whether a peer is a directly connected member.
    """

    def __init__(self, near: Callable[[PeerId], bool], most: int = MAX_PIPES) -> None:
        self._near = near
        self._most = most
        self._asked: Counter[PeerId] = Counter()
        self._led: Counter[PeerId] = Counter()

    @property
    def count(self) -> int:
        return self._asked.total()

    def open(self, requester: PeerId, target: PeerId) -> str:
        """Register a relayed connection from `requester` to `target`. Return "", or the reason for rejecting it."""
        if not self._near(requester) or not self._near(target) or requester == target:
            return NOT_NEAR
        if self._asked.total() >= self._most or max(self._asked[requester], self._led[target]) >= PIPES_OF_ONE:
            return "it has reached its limit of relayed connections"
        self._asked[requester] += 1
        self._led[target] += 1
        return ""

    def close(self, requester: PeerId, target: PeerId) -> None:
        self._asked[requester] -= 1
        self._led[target] -= 1
        self._asked += Counter()  # drops zero counts
        self._led += Counter()
