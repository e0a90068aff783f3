"""Tracks the trusted peers, and pauses each gossip stream until its peer is trusted.

A connected peer is trusted if the chain lists it as a member. A non-member may use the node's channels within strict
limits, but must not receive gossip, so its gossip streams are not read. Its subscriptions and grafts stay buffered in
the stream, in order, so none is lost if the peer becomes trusted a moment later. The streams are closed when trust is
withdrawn or the link goes down.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from wire.ids import PeerId

MAX_VISITS = 4  # concurrent gossip streams per peer: it needs one, and a restart can overlap


@dataclass(slots=True)
class _Visitor:
    """One peer's gossip streams, and an event that is set once the peer is trusted."""

    trusted: trio.Event = field(default_factory=trio.Event)
    scopes: list[trio.CancelScope] = field(default_factory=list)


class Trust:
    """The set of trusted peers. `forget(peer)` is called when a peer is no longer trusted."""

    def __init__(self, forget: Callable[[PeerId], None]) -> None:
        self._forget = forget
        self._trusted: dict[PeerId, None] = {}
        self._visitors: dict[PeerId, _Visitor] = {}

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._trusted

    def give(self, peer: PeerId) -> None:
        """Mark `peer` as trusted, which allows it to send and receive gossip."""
        self._trusted[peer] = None
        if peer in self._visitors:
            self._visitors[peer].trusted.set()

    def withdraw(self, peer: PeerId) -> None:
        """Close the gossip streams of a peer that has disconnected or is no longer a member."""
        visitor = self._visitors.pop(peer, None)
        if visitor is not None:
            for scope in visitor.scopes:
                scope.cancel()
        if peer in self._trusted:
            del self._trusted[peer]
            self._forget(peer)

    async def visit(self, peer: PeerId, read: Callable[[], Awaitable[None]]) -> bool:
        """Wait until `peer` is trusted, then call `read` to read one of its gossip streams.

        Return False if trust is withdrawn, or if the peer has opened too many streams.
        """
        visitor = self._visitors.setdefault(peer, _Visitor())
        if peer in self._trusted:
            visitor.trusted.set()
        scope = trio.CancelScope()
        visitor.scopes.append(scope)
        if len(visitor.scopes) > MAX_VISITS:
            scope.cancel()
        try:
            with scope:
                await visitor.trusted.wait()
                await read()
        finally:
            visitor.scopes.remove(scope)
            if not visitor.scopes and self._visitors.get(peer) is visitor:
                del self._visitors[peer]
        return not scope.cancelled_caught
