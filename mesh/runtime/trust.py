"""Tracks the trusted peers, and pauses gossip streams until their peer is trusted.

The node trusts a connected peer that is on the chain. A non-member may use its channels within strict limits, but
receives no gossip. So its gossip streams are not read until it is trusted. Its subscriptions and grafts wait in the
stream's window, in order, and none is lost if it is trusted a moment later. The streams end with the trust or the
link.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio

from wire.ids import PeerId

MAX_VISITS = 4  # concurrent gossip streams per peer: it needs one, and a restart can overlap


@dataclass(slots=True)
class _Visitor:
    """The gossip streams of one peer, and the event that signals trust."""

    trusted: trio.Event = field(default_factory=trio.Event)
    scopes: list[trio.CancelScope] = field(default_factory=list)


class Trust:
    """The set of trusted peers. `forget(peer)` is called when a peer loses that trust."""

    def __init__(self, forget: Callable[[PeerId], None]) -> None:
        self._forget = forget
        self._trusted: dict[PeerId, None] = {}
        self._visitors: dict[PeerId, _Visitor] = {}

    def __contains__(self, peer: PeerId) -> bool:
        return peer in self._trusted

    def give(self, peer: PeerId) -> None:
        """Let `peer` send and receive gossip from now on."""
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
        """Read a gossip stream of `peer` once it is trusted. Return False if trust ends or it opened too many."""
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
