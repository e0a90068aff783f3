"""The `agents` and `leases` commands, which show this node's state as both a borrower and a lender."""

from __future__ import annotations

from collections.abc import Mapping

from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.leases.reservations import Reservations
from lending.protocol.commands.task_commands import GetAgents, GetLeases
from lending.protocol.common.task_events import escaped
from lending.protocol.directory.projects import Projects
from lending.protocol.lender.lending import Lending
from mesh.protocol.commands import Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import OnCommand, Service, reply_immediately
from mesh.protocol.outbox import Outbox
from wire.time import Instant
from zenmesh import results


class WorkStatus(Service):
    """Handles the read-only operations `agents` and `leases`, using the borrower's and the lender's state."""

    def __init__(
        self,
        context: Context,
        lending: Lending,
        offers: ReceivedOffers,
        reservations: Reservations,
        projects: Projects,
    ) -> None:
        self._context = context
        self._lending = lending
        self._offers = offers
        self._reservations = reservations
        self._projects = projects

    def commands(self) -> Mapping[type, OnCommand]:
        return {GetAgents: reply_immediately(self._agents), GetLeases: reply_immediately(self._leases)}

    def _agents(self, operation: GetAgents, now: Instant, out: Outbox) -> Outcome:
        offers: list[results.Offer] = [
            {
                "swarm": self._context.name_of_peer(peer),
                "type": offer.type,
                "total": offer.total,
                "free": offer.free,
                "failing": offer.failing,
                "assigned": offer.assigned,
                "cost": offer.cost_milli / 1000,
                "tags": list(offer.tags),
                "paused": offer.paused or None,
                "resumes_ms": offer.resumes_ms or None,
                "hosts": None if offer.hosts is None else list(offer.hosts),
                "tools": list(offer.tools),
                "coding_agent": offer.coding_agent or None,
                "abilities": list(offer.abilities),
                "models": list(offer.models),
                "efforts": list(offer.efforts),
                "about": escaped(offer.about) or None,
                "works_on": offer.works_on,
                "hosted": offer.hosted,
                "trusted": self._offers.trusts(self._context.swarm_of(peer)),
                "images": list(map(escaped, offer.images)),
                "project": offer.project or None,
                "commit": offer.commit or None,
                "schema": offer.schema.hex() if offer.schema else None,
            }
            for peer, offer in self._offers
            if peer != self._context.me.peer
        ]
        allowed = self._offers.allowed_types()
        result: results.Agents = {
            "agents": self._lending.rows(),
            "draining": self._lending.draining,
            "offers": offers,
            "projects": [project.row() for project in self._projects.all()],
            "allowed_types": None if allowed is None else list(allowed),
            "without_access": [{"swarm": swarm, "type": type_} for swarm, type_ in self._offers.without_access()],
            "runs": self._lending.recent_runs(),
        }
        return Success(result=result)

    def _leases(self, operation: GetLeases, now: Instant, out: Outbox) -> Outcome:
        result: results.Leases = {
            "leases": self._reservations.rows(),
            "lent": self._lending.lease_rows(now),
            "bookings": self._reservations.bookings.rows(now),
            "promised": self._lending.bookings.rows(),
        }
        return Success(result=result)
