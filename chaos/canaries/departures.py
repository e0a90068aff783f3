"""An injected bug that makes a node keep a former member's data instead of deleting it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from chaos.canaries.patching import plant
from chaos.simulator.rules import Rules
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.lender.roster import Covers
from mesh.protocol.outbox import Outbox
from wire.time import Instant

if TYPE_CHECKING:
    from chaos.simulator.host import Running


class ReviewOutlivesMembership(Rules):
    """Injected bug: when a member leaves, a lender deletes all of that member's data except its reviews."""

    def booted(self, process: Running) -> None:
        def close_all(reviews: Reviews, covers: Covers, now: Instant, out: Outbox) -> list[bytes]:
            return []

        plant(process.node.services.find(Reviews).close_all, close_all)
