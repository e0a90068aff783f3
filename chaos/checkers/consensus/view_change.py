"""Property S1: if a block may have been decided before a view change, the new view proposes that same block.

A view starts with a quorum of VIEW_CHANGE messages, from which the checker recomputes two values:

- The base height is the highest committed height that any message reports.
- The required block is the one prepared in the highest view, considering only messages that report the base height.

In the new view, an honest queen must not propose or prepare any other block at the base height plus one.

An honest queen must also not vote in a view above 0 without a NEW_VIEW. A Byzantine leader may send a different
NEW_VIEW to each queen, so the checker accepts the NEW_VIEW that the voter received, even if no honest node sent it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import (
    Statement,
    persisted_statement,
    promised,
    read,
    sent_statement,
    voters_of,
)
from chaos.simulator.host import Running
from chaos.simulator.reference_chain import quorum
from chaos.simulator.world import World
from consensus.bft.messages import NewView, ViewChangeHeader, open_view_change
from mesh.protocol.effects import Effect, Persist, Send
from mesh.protocol.governance.replica_driver import ReplicaDriver
from wire import cbor
from wire.errors import RemoteError
from wire.ids import SwarmId
from wire.types import MessageType

_LIMIT = 4 * 1024 * 1024


class _ViewStart(NamedTuple):
    """A new view's base height and the block that it must propose, as determined by its NEW_VIEW message."""

    base: int
    forced: bytes | None

    def allows(self, height: int, block: bytes) -> bool:
        return self.forced in (None, block) or height != self.base + 1


class ViewChangeSafety(Checker):
    """Records every NEW_VIEW from any sender, and checks votes as they become durable."""

    name = "bound"
    judges = (Send,)
    words = frozenset((MessageType.NEW_VIEW,))

    def __init__(self) -> None:
        self._begun: dict[tuple[int, int], list[_ViewStart]] = {}
        self._read: dict[bytes, None] = {}

    def releasing(self, world: World, process: Running, effect: Effect) -> None:
        said = sent_statement(effect)
        if said is not None and said.kind is MessageType.NEW_VIEW:
            self._shown(world, process, said)

    def _shown(self, world: World, process: Running, said: Statement) -> None:
        if said.body not in self._read:
            self._read[said.body] = None
            self._sees(world, process, said.body, said.epoch, said.view)

    def _sees(self, world: World, process: Running, body: bytes, epoch: int, view: int) -> None:
        """Record a new view's base height and the block that it must propose.

        The NEW_VIEW message is ignored unless the VIEW_CHANGE messages in it form a quorum.
        """
        voters = voters_of(world, process, epoch)
        if voters is None:
            return
        changes: dict[SwarmId, ViewChangeHeader] = {}
        for raw in cbor.decode_as(body, NewView, _LIMIT).changes:
            try:
                header, key = open_view_change(raw, world.colony.federation, world.verify)
            except RemoteError:
                continue
            voter = voters.by_key(key)
            if voter is not None and (header.epoch, header.new_view) == (epoch, view):
                changes[voter.swarm] = header
        if sum(v.weight for v in voters.validators if v.swarm in changes) < quorum(voters):
            return
        base = max(change.committed_height for change in changes.values())
        locked = [c for c in changes.values() if c.committed_height == base and c.prepared_view >= 0]
        forced = max(locked, key=lambda change: change.prepared_view).prepared_hash if locked else None
        self._begun.setdefault((epoch, view), []).append(_ViewStart(base, forced))

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        kept = persisted_statement(record)
        if kept is None or not process.host.honest or not promised(world):
            return
        said = kept[1]
        if said.kind is MessageType.NEW_VIEW:  # the node's own NEW_VIEW: a vote in this step may depend on it
            self._shown(world, process, said)
        opening = process.node.services.find(ReplicaDriver).replica.opening
        if opening is not None:
            self._shown(world, process, read(MessageType.NEW_VIEW, opening))
        if said.kind not in (MessageType.PRE_PREPARE, MessageType.PREPARE) or said.view == 0:
            return
        begun = self._begun.get((said.epoch, said.view), [])
        what = f"the node voted in view {said.view} of epoch {said.epoch}"
        if not begun:
            yield f"{what}, which has no NEW_VIEW"
        elif not any(start.allows(said.height, said.block) for start in begun):
            yield f"{what} for a block at height {said.height} other than the view's forced block"
