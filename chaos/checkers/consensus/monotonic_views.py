"""Property S6: a voter's epoch, view and height only advance. A queen signs nothing in a view that it has left.

After a VIEW_CHANGE, a queen casts no new vote in a lower view of that epoch. After voting in an epoch, it never votes
in an earlier epoch. It never votes on a height greater than that of its last decided block plus one.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from chaos.checkers.base import Checker
from chaos.checkers.consensus.statements import VOTES, persisted_statement
from chaos.simulator.host import Running
from chaos.simulator.world import World
from mesh.protocol.effects import Persist
from wire.ids import PublicKey
from wire.types import MessageType


@dataclass(slots=True)
class _Place:
    """The latest epoch and view that a queen has entered."""

    epoch: int = 0
    view: int = 0


class MonotonicViews(Checker):
    """Checks the epoch, view and height of each vote when it becomes durable."""

    name = "onward"

    def __init__(self) -> None:
        self._places: dict[PublicKey, _Place] = {}

    def persisted(self, world: World, process: Running, record: Persist) -> Iterator[str]:
        kept = persisted_statement(record)
        if kept is None or not process.host.honest:
            return
        said, me = kept[1], process.node.context.me.queen_key.public
        place = self._places.setdefault(me, _Place())
        if said.epoch > place.epoch:
            place.epoch, place.view = said.epoch, 0
        what = f"the node signed {said.kind.name} in view {said.view} of epoch {said.epoch}"
        if (said.epoch, said.view) < (place.epoch, place.view):
            yield f"{what} after moving to view {place.view} of epoch {place.epoch}"
        next_height = process.node.context.chain.height + 1
        if said.kind in VOTES and not said.height <= next_height:
            yield f"{what} for height {said.height}, but the next height is {next_height}"
        if said.kind is MessageType.VIEW_CHANGE:
            place.view = max(place.view, said.view)
