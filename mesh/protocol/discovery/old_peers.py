"""Remembers the members' nodes that the handshake has refused as too old, so that `status` can name them."""

from __future__ import annotations

from collections.abc import Iterator

from mesh.protocol.core.context import Context
from mesh.protocol.releases import too_old
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

REMEMBERED = seconds(300)  # a refused node that is still running reconnects much sooner
MAX_NAMED = 4


class OldPeers:
    """The refused queens and backups. Non-members are not recorded, so the membership bounds its size."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._refused: dict[PeerId, tuple[str, Instant]] = {}  # the peer's `software`, and when it was last refused

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._refused

    def add(self, peer: PeerId, software: str, now: Instant) -> None:
        self._refused[peer] = software, now
        self._refused = {one: seen for one, seen in self._refused.items() if self._is_current(one, now)}

    def discard(self, peer: PeerId) -> None:
        self._refused.pop(peer, None)

    def warnings(self, now: Instant) -> Iterator[str]:
        name_of = self._context.name_of_peer
        peers = sorted((peer for peer in self._refused if self._is_current(peer, now)), key=name_of)
        for peer in peers[:MAX_NAMED]:
            yield Coded(Code.PEER_TOO_OLD, f"refused a connection: {too_old(self._refused[peer][0], name_of(peer))}")
        if more := len(peers[MAX_NAMED:]):
            yield Coded(Code.PEER_TOO_OLD, f"refused {more} more as too old: `zenmesh members` shows their versions")

    def _is_current(self, peer: PeerId, now: Instant) -> bool:
        return now < self._refused[peer][1] + REMEMBERED and self._context.swarm_of(peer) is not None
