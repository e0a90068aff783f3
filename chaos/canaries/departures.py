"""An injected bug that makes a node keep a former member's data instead of deleting it."""

from __future__ import annotations

from chaos.canaries.catalog import canary
from chaos.canaries.patching import plant
from chaos.scenarios.actions import Crash, Propose, Start, Step
from chaos.simulator.host import Running
from lending.protocol.coding.lender.project.reviews import Reviews
from lending.protocol.lender.roster import Covers
from mesh.protocol.outbox import Outbox
from wire.time import Instant

REQUESTER_EXPELLED = (  # s4 is expelled while its change waits and the owner is down
    Step(at_ms=4_000, host="s4", name="api", other="s2"),
    Crash(at_ms=7_000, host="s2"),
    Propose(at_ms=8_000, host="s1", action="expel", other="s4", details={"reason": "planted"}),
    Start(at_ms=14_000, host="s2"),
)


@canary(
    "review-outlives-membership",
    "a change remains in review after its borrower is expelled",
    swarms=5,
    govern=True,
    owners=("s2",),
    plot=REQUESTER_EXPELLED,
)
def review_outlives_membership(process: Running) -> None:
    """Injected bug: when a member leaves, a lender deletes all of that member's data except its reviews."""

    def close_all(reviews: Reviews, covers: Covers, now: Instant, out: Outbox) -> list[bytes]:
        return []

    plant(process.node.services.find(Reviews).close_all, close_all)
