"""Remembers the directories that lately went to each peer or came from it. Only these are bases of a delta.

The size of a delta, and whether it can be unpacked, tell something about its bases. So sender and receiver both use
only what the other one has had anyway.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from msgspec import Struct

from mesh.protocol.messages import Bytes32
from wire import cbor
from wire.ids import PeerId

KEPT = 24  # roots of each kind, for one peer
USED = 16  # of them by a sender: the receiver's list has a slightly different order


class _Shared(Struct, frozen=True, array_like=True):
    """The body of a BASES record, which is written in snapshots and at a clean stop. A crash costs whole chunks."""

    peer: PeerId
    roots: tuple[tuple[Bytes32, bool], ...]


class Bases:
    """The roots for each peer. A person's directories are counted apart, or checkpoints would soon replace them."""

    def __init__(self) -> None:
        self._roots: dict[PeerId, dict[bytes, bool]] = {}  # the newest first, and whether each has an origin

    def add(self, peer: PeerId, root: bytes, *, has_origin: bool) -> None:
        self._roots[peer] = roots = {root: has_origin} | self._roots.get(peer, {})
        self._roots[peer] = {one: roots[one] for one in self.of(peer)}

    def of(self, peer: PeerId, most: int = KEPT) -> tuple[bytes, ...]:
        """Return up to `most` roots of each kind, the newest first."""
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
