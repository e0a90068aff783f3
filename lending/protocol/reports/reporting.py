"""Reports this node's work to other members: counts and leases only, never a task's input or result.

    peer  ──REPORT_REQUEST──► this node ──REPORT──► the peer caches each part for its lifetime
                                        ──REPORT_CHANGED──► once, if a part changes within that time

Until a peer requests a report, nothing is sent and no timer runs. Requests from a swarm whose policy has
`read: false` are refused.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from msgspec import Struct

from lending.protocol.lender.lending import Lending
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed
from mesh.protocol.core.service import Inbound, OnNotice, Service
from mesh.protocol.messages import (
    MAX_REPORTED,
    Report,
    ReportedAgents,
    ReportedAvailability,
    ReportedMetrics,
    ReportedStatus,
    ReportParts,
)
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from mesh.protocol.peers.rate_limit import RateLimit
from mesh.protocol.peers.relaying import carrier_of
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import Channel, MessageType


class Part(NamedTuple):
    """A part of a report: its type, and how long a requester may cache it."""

    kind: type[Struct]
    lifetime: int


PARTS = {
    "status": Part(ReportedStatus, seconds(30)),
    "availability": Part(ReportedAvailability, seconds(60)),
    "metrics": Part(ReportedMetrics, seconds(300)),
    "agents": Part(ReportedAgents, seconds(60)),
}

_TIMER = "reporting"
_CHANGES_PER_SECOND = 4  # the most that a requester receives from all members together
_MAX_COUNT = (1 << 63) - 1


@dataclass(slots=True)
class _Reader:
    """A member that requested a report.

    `holds` stores the value and expiry time of each report part that the member has cached. The value is None if the
    request was refused.
    """

    holds: dict[str, tuple[Struct | None, Instant]] = field(default_factory=dict)
    requests: RateLimit = field(default_factory=lambda: RateLimit(burst=16, rate=4))


class Reporting(Service):
    """Answers REPORT_REQUEST."""

    def __init__(
        self,
        context: Context,
        lending: Lending,
        work: Callable[[], Mapping[str, int]],
        agents: Callable[[PeerId], ReportedAgents],
    ) -> None:
        self._context = context
        self._lending = lending
        self._work = work
        self._agents = agents
        self._started_ms = context.wall_ms(context.started)
        self._readers: dict[PeerId, _Reader] = {}

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {MessageType.REPORT_REQUEST: Inbound(ReportParts, self._on_request)}

    def notices(self) -> Mapping[type, OnNotice]:
        return {LinkClosed: self._link_closed}

    def report(self, now: Instant) -> dict[str, Any]:
        """Return all parts of this node's report, as its own operator sees them."""
        work = Counter({name: min(count, _MAX_COUNT) for name, count in self._work().items()})
        return {
            "status": self._status(work),
            "availability": self._availability(self._context.me.peer, now),
            "metrics": ReportedMetrics(*(work[name] for name in ReportedMetrics.__struct_fields__)),
            "agents": self._agents(self._context.me.peer),
        }

    def _status(self, work: Mapping[str, int]) -> ReportedStatus:
        context, name = self._context, self._context.name_of_peer
        lent = Counter(str(row["for"]) for row in self._lending.rows() if row["for"] not in (None, context.me.name))
        carriers = [(link.peer, carrier_of(link.address)) for link in context.links.members() if link.queen]
        unlinked = [context.name_of(swarm) for swarm in context.others() if context.links.of_swarm(swarm) is None]
        return ReportedStatus(
            lifecycle=context.lifecycle.value,
            started_ms=self._started_ms,
            agents=work["agents"],
            agents_busy=work["agents_busy"],
            draining=bool(work["draining"]),
            tasks_queued=work["tasks_queued"],
            tasks_running=work["tasks_running"],
            lent=tuple(lent.most_common(MAX_REPORTED)),
            links=context.links.others(context.me.swarm),
            carried=tuple((name(peer), name(carrier)) for peer, carrier in carriers if carrier)[:MAX_REPORTED],
            unlinked=tuple(unlinked[:MAX_REPORTED]),
        )

    def _availability(self, peer: PeerId, now: Instant) -> ReportedAvailability:
        offers = self._lending.offers_for(peer, now).offers[:MAX_REPORTED]
        return ReportedAvailability(tuple((offer.type, offer.total, offer.free) for offer in offers))

    def _shown_to(self, peer: PeerId, report: dict[str, Any], now: Instant) -> dict[str, Any]:
        """Return the parts of `report` that `peer` may see. A peer without `read` permission sees no parts."""
        context, swarm = self._context, self._context.swarm_of(peer)
        if swarm is None or not (swarm == context.me.swarm or context.chain.standing.policy_of(swarm).read):
            return {}
        return report | {"availability": self._availability(peer, now), "agents": self._agents(peer)}

    def _on_request(self, link: Link, request: ReportParts, now: Instant, out: Outbox) -> None:
        reader = self._readers.setdefault(link.peer, _Reader())
        if reader.requests.wait(now):
            return
        reader.requests.spend(1, now)
        shown = self._shown_to(link.peer, self.report(now), now)
        asked = {name: shown.get(name) for name in request.parts if name in PARTS}
        reader.holds |= {name: (value, now + PARTS[name].lifetime) for name, value in asked.items()}
        out.send(link.peer, Channel.MESH, MessageType.REPORT, Report(refused=not shown, **asked))
        self._set_timer(now)

    def _link_closed(self, closed: LinkClosed, now: Instant, out: Outbox) -> None:
        self._readers.pop(closed.link.peer, None)

    def _set_timer(self, now: Instant) -> None:
        context = self._context
        if context.timers.when(_TIMER) is None and any(reader.holds for reader in self._readers.values()):
            period = max(SECOND, context.live_population() * SECOND // _CHANGES_PER_SECOND)
            context.timers.set(_TIMER, now + period, self._tell_changes)

    def _tell_changes(self, now: Instant, out: Outbox) -> None:
        report = self.report(now)
        for peer, reader in self._readers.items():
            held = {name: value for name, (value, until) in reader.holds.items() if now < until}
            shown = self._shown_to(peer, report, now) if held else {}
            changed = tuple(name for name, value in held.items() if value != shown.get(name))
            reader.holds = {name: reader.holds[name] for name in held if name not in changed}
            if changed:
                out.send(peer, Channel.MESH, MessageType.REPORT_CHANGED, ReportParts(changed))
        self._set_timer(now)
