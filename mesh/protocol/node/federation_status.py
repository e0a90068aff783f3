"""The status of the whole federation: this node asks the other members for their reports, and caches them.

It asks only when a user does, and only for parts that have expired or changed (`mesh.protocol.node.reporting`). While
a request is open, the old part is shown with its age. Reports are not verified.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated, Any

from msgspec import Meta
from msgspec.structs import asdict

from consensus.membership import Member
from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.features import Feature
from mesh.protocol.messages import Report, ReportParts
from mesh.protocol.node.report_cache import Cached, ReportCache
from mesh.protocol.node.reporting import PARTS, Reporting
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import Channel, MessageType

PATIENCE = seconds(5)  # for an answer
_TOTALS = {
    "status": ("agents", "agents_busy", "tasks_queued", "tasks_running"),
    "metrics": ("tasks_done", "tasks_failed"),
}


@operation("federation/status")
@dataclass(frozen=True, slots=True, kw_only=True)
class GetFederationStatus(ServiceOperation):
    """Load, agents, tasks and tokens of every member. Waits up to `wait_s` for the members that must be asked."""

    wait_s: Annotated[float, Meta(ge=0, le=30)] = 0.0

    def patience_s(self) -> float:
        return self.wait_s


@dataclass(slots=True)
class _Source:
    """The state of this node's report requests to one linked member."""

    answer: str = "asking"  # the outcome of the last request
    fresh_until: dict[str, Instant] = field(default_factory=dict)  # by part


class FederationStatus(Service):
    """Answers `federation/status`."""

    def __init__(self, context: Context, reporting: Reporting) -> None:
        self._context = context
        self._reporting = reporting
        self._cache = ReportCache()
        self._sources: dict[PeerId, _Source] = {}
        self._asked: dict[PeerId, tuple[str, ...]] = {}  # open questions
        self._waiting: dict[int, None] = {}  # the ids of the commands that wait for reports

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.REPORT: Inbound(Report, self._on_report),
            MessageType.REPORT_CHANGED: Inbound(ReportParts, self._on_changed),
        }

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetFederationStatus: self._get}

    def notices(self) -> Mapping[type, OnNotice]:
        return {LinkClosed: lambda closed, now, out: self._forget(closed.link.peer, now, out)}

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._forget(link.peer, now, out)  # it may have restarted, and would then send no REPORT_CHANGED

    # asking

    def _get(self, request_id: int, command: GetFederationStatus, now: Instant, out: Outbox) -> None:
        for link in self._context.links.members():
            if link.queen and Feature.REPORTS in link.features and link.peer not in self._asked:
                self._ask(link.peer, now, out)
        if command.wait_s and self._asked:
            self._waiting[request_id] = None
            deadline = now + seconds(command.wait_s)
            self._context.timers.set(("federation status", request_id), deadline, partial(self._answer, request_id))
        else:
            self._answer(request_id, now, out)

    def _ask(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        source = self._sources.setdefault(peer, _Source())
        stale = tuple(name for name in PARTS if now >= source.fresh_until.get(name, now))
        if stale:
            self._asked[peer] = stale
            out.send(peer, Channel.MESH, MessageType.REPORT_REQUEST, ReportParts(stale))
            self._context.timers.set(("report", peer), now + PATIENCE, partial(self._unanswered, peer))

    def _on_report(self, link: Link, report: Report, now: Instant, out: Outbox) -> None:
        if link.peer not in self._asked:
            return
        if report.refused:
            self._drop(link.peer)
        source = self._sources[link.peer]
        source.answer = "refused" if report.refused else "ok"
        for name in self._asked[link.peer]:
            source.fresh_until[name] = now + PARTS[name].lifetime
            if (value := getattr(report, name)) is not None:
                self._cache.put(link.peer, value, now)
        self._close_question(link.peer, now, out)

    def _on_changed(self, link: Link, changed: ReportParts, now: Instant, out: Outbox) -> None:
        for name in changed.parts if link.peer in self._sources else ():
            self._sources[link.peer].fresh_until.pop(name, None)

    def _unanswered(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        self._sources[peer] = _Source("unreachable")
        self._drop(peer)
        self._close_question(peer, now, out)

    def _forget(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        self._sources.pop(peer, None)
        self._drop(peer)
        self._close_question(peer, now, out)

    def _drop(self, peer: PeerId) -> None:
        for part in PARTS.values():
            self._cache.drop(peer, part.kind)

    def _close_question(self, peer: PeerId, now: Instant, out: Outbox) -> None:
        self._asked.pop(peer, None)
        self._context.timers.cancel(("report", peer))
        if not self._asked:
            for request_id in list(self._waiting):
                self._answer(request_id, now, out)

    # answering

    def _answer(self, request_id: int, now: Instant, out: Outbox) -> None:
        self._waiting.pop(request_id, None)
        self._context.timers.cancel(("federation status", request_id))
        rows = [self._row(member, now) for member in sorted(self._context.chain.members(), key=lambda one: one.name)]
        totals = {name: _sum(rows, part, name) for part, names in _TOTALS.items() for name in names}
        totals["tokens"] = _sum(rows, "metrics", "tokens_lent")
        out.reply(request_id, Success(result={"members": rows, "totals": totals}))

    def _row(self, member: Member, now: Instant) -> dict[str, Any]:
        context, link = self._context, self._context.links.of_swarm(member.swarm)
        row: dict[str, Any] = {"swarm": member.name, "swarm_id": member.swarm.hex(), **dict.fromkeys(PARTS)}
        if member.peer == context.me.peer:
            row["answer"], height = "ok", context.chain.height
            parts = {name: Cached(value, now) for name, value in self._reporting.report(now).items()}
        elif link is None or Feature.REPORTS not in link.features:
            return row | {"answer": "unreachable" if link is None else "unsupported"}
        else:
            row["answer"], height = self._sources.get(link.peer, _Source()).answer, link.height
            parts = {name: found for name, part in PARTS.items() if (found := self._cache.get(link.peer, part.kind))}
        for name, (value, at) in parts.items():
            row[name] = {"age_s": round((now - at) / SECOND, 1), **asdict(value)}
        if status := row["status"]:
            status["uptime_s"] = max(0, context.wall_ms(now) - status.pop("started_ms")) // 1000
            status["load"] = min(1.0, round(status["agents_busy"] / max(1, status["agents"]), 3))
            status |= {"height": height, "lent": dict(status["lent"]), "carried": dict(status["carried"])}
        if offered := row["availability"]:
            offered["pools"] = [
                {"type": kind, "total": total, "free": free} for kind, total, free in offered["pools"]
            ]
        return row


def _sum(rows: Iterable[Mapping[str, Any]], part: str, name: str) -> int:
    return sum(row[part][name] for row in rows if row[part])
