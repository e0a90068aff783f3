"""Collects and caches the other members' reports to show the status of the whole federation.

Reports are requested only when a user asks for the status. Only the parts that have expired or changed are requested
(`lending.protocol.reports.reporting`). While a request is pending, the old part is shown with its age. Reports are
not verified.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Annotated

from msgspec import Meta

from consensus.membership import Member
from lending.protocol.reports.directory import Directory
from lending.protocol.reports.report_cache import Cached, ReportCache
from lending.protocol.reports.reporting import PARTS, Reporting
from mesh.protocol.commands import ServiceOperation, Success, operation
from mesh.protocol.core.context import Context
from mesh.protocol.core.notices import LinkClosed
from mesh.protocol.core.service import Inbound, OnCommand, OnNotice, Service
from mesh.protocol.messages import Report, ReportedAvailability, ReportedMetrics, ReportedStatus, ReportParts
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire.ids import PeerId
from wire.time import SECOND, Instant, seconds
from wire.types import Channel, MessageType
from zenmesh import results

PATIENCE = seconds(5)  # timeout for a report


@operation("federation/status")
class GetFederationStatus(ServiceOperation):
    """Get every member's load, agents, tasks and token usage."""

    wait_s: Annotated[float, Meta(ge=0, le=30)] = 0.0
    """How long to wait for fresh reports, in seconds."""


@operation("federation/agents")
class GetFederationAgents(ServiceOperation):
    """List every member's pools and agents, who is using them, and what offline members last offered."""

    wait_s: Annotated[float, Meta(ge=0, le=30)] = 0.0
    """How long to wait for fresh reports, in seconds."""


_Describe = Callable[[Instant], Mapping[str, object]]  # returns a command's result from the reports so far


@dataclass(slots=True)
class _Source:
    """The state of this node's report requests to one linked member."""

    answer: results.ReportAnswer = "asking"  # the outcome of the last request
    fresh_until: dict[str, Instant] = field(default_factory=dict)  # by part


class FederationStatus(Service):
    """Answers `federation/status` and `federation/agents`."""

    def __init__(self, context: Context, reporting: Reporting, directory: Directory) -> None:
        self._context = context
        self._reporting = reporting
        self._directory = directory
        self._cache = ReportCache()
        self._sources: dict[PeerId, _Source] = {}
        self._asked: dict[PeerId, tuple[str, ...]] = {}  # pending requests
        self._waiting: dict[int, _Describe] = {}  # commands waiting for reports, by request ID

    def messages(self) -> Mapping[MessageType, Inbound]:
        return {
            MessageType.REPORT: Inbound(Report, self._on_report),
            MessageType.REPORT_CHANGED: Inbound(ReportParts, self._on_changed),
        }

    def commands(self) -> Mapping[type, OnCommand]:
        return {
            GetFederationStatus: partial(self._get, self._status),
            GetFederationAgents: partial(self._get, self._agents),
        }

    def notices(self) -> Mapping[type, OnNotice]:
        return {LinkClosed: lambda closed, now, out: self._forget(closed.link.peer, now, out)}

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        self._forget(link.peer, now, out)  # it may have restarted, and would then send no REPORT_CHANGED

    # asking

    def _get(
        self,
        describe: _Describe,
        request_id: int,
        command: GetFederationStatus | GetFederationAgents,
        now: Instant,
        out: Outbox,
    ) -> None:
        self._waiting[request_id] = describe
        for link in self._context.links.members():
            if link.queen and link.peer not in self._asked:
                self._ask(link.peer, now, out)
        if command.wait_s and self._asked:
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
        self._context.timers.cancel(("federation status", request_id))
        out.reply(request_id, Success(result=self._waiting.pop(request_id)(now)))

    def _members(self) -> list[Member]:
        return sorted(self._context.chain.members(), key=lambda one: one.name)

    def _report_of(self, member: Member, now: Instant) -> tuple[results.ReportAnswer, dict[str, Cached]]:
        """Return the outcome of the last request to a member, and the parts of its report that are known."""
        if member.peer == self._context.me.peer:
            return "ok", {name: Cached(value, now) for name, value in self._reporting.report(now).items()}
        link = self._context.links.of_swarm(member.swarm)
        if link is None:
            return "unreachable", {}
        parts = {name: found for name, part in PARTS.items() if (found := self._cache.get(link.peer, part.kind))}
        return self._sources.get(link.peer, _Source()).answer, parts

    def _agents(self, now: Instant) -> results.FederationAgents:
        rows = []
        for member in self._members():
            answer, parts = self._report_of(member, now)
            agents = parts["agents"].value if "agents" in parts else None
            rows.append(self._directory.row(member, answer, agents))
        return {"members": rows}

    def _status(self, now: Instant) -> results.FederationStatus:
        rows = [self._row(member, now) for member in self._members()]
        return {"members": rows, "totals": _totals(rows)}

    def _row(self, member: Member, now: Instant) -> results.MemberReport:
        answer, parts = self._report_of(member, now)
        return {
            "swarm": member.name,
            "swarm_id": member.swarm.hex(),
            "answer": answer,
            "status": self._activity(member, parts["status"], now) if "status" in parts else None,
            "availability": _availability(parts["availability"], now) if "availability" in parts else None,
            "metrics": _metrics(parts["metrics"], now) if "metrics" in parts else None,
        }

    def _activity(self, member: Member, part: Cached, now: Instant) -> results.MemberActivity:
        context, link = self._context, self._context.links.of_swarm(member.swarm)
        reported: ReportedStatus = part.value
        return {
            "age_s": _age_s(part, now),
            "lifecycle": reported.lifecycle,
            "height": context.chain.height if link is None or member.peer == context.me.peer else link.height,
            "uptime_s": max(0, context.wall_ms(now) - reported.started_ms) // 1000,
            "load": min(1.0, round(reported.agents_busy / max(1, reported.agents), 3)),
            "agents": reported.agents,
            "agents_busy": reported.agents_busy,
            "draining": reported.draining,
            "tasks_queued": reported.tasks_queued,
            "tasks_running": reported.tasks_running,
            "lent": dict(reported.lent),
            "links": reported.links,
            "carried": dict(reported.carried),
            "unlinked": list(reported.unlinked),
        }


def _age_s(part: Cached, now: Instant) -> float:
    return round((now - part.at) / SECOND, 1)


def _availability(part: Cached, now: Instant) -> results.MemberAvailability:
    reported: ReportedAvailability = part.value
    return {
        "age_s": _age_s(part, now),
        "pools": [{"type": type_, "total": total, "free": free} for type_, total, free in reported.pools],
    }


def _metrics(part: Cached, now: Instant) -> results.MemberMetrics:
    reported: ReportedMetrics = part.value
    return {
        "age_s": _age_s(part, now),
        "tasks_done": reported.tasks_done,
        "tasks_failed": reported.tasks_failed,
        "tokens_borrowed": reported.tokens_borrowed,
        "tokens_lent": reported.tokens_lent,
    }


def _totals(rows: list[results.MemberReport]) -> results.FederationTotals:
    activities = [row["status"] for row in rows if row["status"]]
    metrics = [row["metrics"] for row in rows if row["metrics"]]
    return {
        "agents": sum(one["agents"] for one in activities),
        "agents_busy": sum(one["agents_busy"] for one in activities),
        "tasks_queued": sum(one["tasks_queued"] for one in activities),
        "tasks_running": sum(one["tasks_running"] for one in activities),
        "tasks_done": sum(one["tasks_done"] for one in metrics),
        "tasks_failed": sum(one["tasks_failed"] for one in metrics),
        "tokens": sum(one["tokens_lent"] for one in metrics),
    }
