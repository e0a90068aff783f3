"""Tracks the directories recently exchanged with each peer. Only these directories may be used as delta bases.

A delta's size, and whether it can be unpacked, leak information about its bases. Sender and receiver therefore use
only directories that the other side has already seen.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from msgspec import Struct

from mesh.protocol.messages import Bytes32
from wire import cbor
from wire.ids import PeerId

KEPT = 24  # roots of each kind, for one peer
USED = 16  # roots that a sender uses; fewer than KEPT, because the receiver's order differs slightly


class _Shared(Struct, frozen=True, array_like=True):
    """The body of a BASES record, which lists the delta bases for one peer.

    It is written only in snapshots and on clean shutdown. If a crash loses the list, the only effect is that whole
    chunks are sent instead of deltas.
    """

    peer: PeerId
    roots: tuple[tuple[Bytes32, bool], ...]


class Bases:
    """Tracks the directories that can serve as delta bases with each peer.

    Directories that a user uploaded have their own count limit, so that checkpoints cannot evict them.
    """

    def __init__(self) -> None:
        self._roots: dict[PeerId, dict[bytes, bool]] = {}  # the newest first, and whether each has an origin

    def add(self, peer: PeerId, root: bytes, *, has_origin: bool) -> None:
        self._roots[peer] = roots = {root: has_origin} | self._roots.get(peer, {})
        self._roots[peer] = {one: roots[one] for one in self.of(peer)}

    def of(self, peer: PeerId, most: int = KEPT) -> tuple[bytes, ...]:
        """Return the root hashes that may be used as delta bases with `peer`, newest first.

        The limit `most` applies separately to directories that a user uploaded and to all other directories, such as
        checkpoints.
        """
        found, counts = [], [0, 0]
        for root, has_origin in self._roots.get(peer, {}).items():
            counts[has_origin] += 1
            if counts[has_origin] <= most:
                found.append(root)
        return tuple(found)

    def discard(self, peer: PeerId, root: bytes) -> None:
        self._roots.get(peer, {}).pop(root, None)

    def forget(self, peers: Iterable[PeerId]) -> None:
        for peer in peers:
            self._roots.pop(peer, None)

    def records(self, without: Container[tuple[PeerId, bytes]] = ()) -> list[bytes]:
        return [
            cbor.encode_struct(_Shared(peer, tuple(row for row in roots.items() if (peer, row[0]) not in without)))
            for peer, roots in self._roots.items()
        ]

    def restore(self, record: bytes) -> None:
        shared = cbor.decode_as(record, _Shared)
        self._roots[shared.peer] = dict(shared.roots)
