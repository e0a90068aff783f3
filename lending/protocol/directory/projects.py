"""Finds the projects that this swarm can send questions to, including those whose owners are offline.

A project is available if one of the known pools answers questions about it or works on it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from consensus.membership import Member
from lending.protocol.borrower.api.replies import Refused
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.common.task_events import escaped
from lending.protocol.directory.catalog import ListedPool
from lending.protocol.directory.known_pools import KnownPools
from lending.protocol.messages.task_messages import Offer
from mesh.protocol.commands import FailureKind
from mesh.protocol.core.context import Context
from wire.ids import SwarmId
from zenmesh import results
from zenmesh.common.policy import forbidden_text
from zenmesh.common.project_names import full_name
from zenmesh.errors import Rejected, UsageError


class OfferedProject(NamedTuple):
    """A project, and the pool that answers questions about it. `about` is text written by the project's owner."""

    name: str  # with its owner: alice/api
    owner: str
    swarm: SwarmId  # the owner's ID
    type: str
    about: str
    commit: str  # empty while its owner is offline
    takes_changes: bool
    unavailable: str  # why it cannot accept a task now

    @property
    def short_name(self) -> str:
        return self.name.partition("/")[2]

    @property
    def identity(self) -> str:
        """A stable identifier for the project.

        It uses the owner's ID, because a new member may reuse the owner's name.
        """
        return f"{self.swarm.hex()}/{self.short_name}"

    def row(self) -> results.OfferedProject:
        return {
            "name": self.name,
            "owner": self.owner,
            "type": self.type,
            "about": self.about or None,
            "commit": self.commit or None,
            "takes_changes": self.takes_changes,
            "answers": True,
            "unavailable": self.unavailable or None,
        }


class Projects:
    """Finds projects among the known pools."""

    def __init__(self, context: Context, offers: ReceivedOffers, known: KnownPools) -> None:
        self._context = context
        self._offers = offers
        self._known = known

    def all(self) -> list[OfferedProject]:
        """Return the projects sorted by name. If two pools serve one project, prefer the one that accepts changes."""
        found = [
            self._project(member, pool)
            for member in self._context.chain.members()
            for pool in self._known.of(member)
            if pool.project
        ]
        found.sort(key=lambda one: (one.takes_changes, not one.unavailable))
        return sorted({one.name: one for one in found}.values())

    def find(self, name: str, *, for_task: bool = False) -> OfferedProject:
        """Return the project with this name, such as `alice/api` or `api`. Raises Refused.

        The error message normally lists the available projects. If `for_task` is set, the list is omitted so that it
        is not revealed to the task's lender.
        """
        projects = {one.name: one for one in self.all()}
        try:
            return projects[full_name(name, projects)]
        except (UsageError, Rejected) as error:
            kind = FailureKind.USAGE if isinstance(error, UsageError) else FailureKind.REJECTED
            unnamed = f"project {name!r} is unknown or ambiguous: use a name from the list of projects"
            raise Refused(kind, unnamed if for_task else error.coded_message) from None

    def is_named(self, project: OfferedProject, names: Sequence[str] | None) -> bool:
        """Return True if the permission list `names` includes the project, or if `names` is None.

        A name without an owner, such as `api`, matches only if exactly one project has that name.
        """
        if names is None or project.name in names or f"{project.owner}/*" in names:
            return True
        return project.short_name in names and [one.short_name for one in self.all()].count(project.short_name) == 1

    def _project(self, member: Member, pool: ListedPool) -> OfferedProject:
        offer = self._known.offers_of(member).get(pool.type)
        return OfferedProject(
            name=f"{member.name}/{pool.project}",
            owner=member.name,
            swarm=member.swarm,
            type=pool.type,
            about=escaped(pool.about),
            commit="" if offer is None else offer.commit,
            takes_changes=pool.works_on,
            unavailable=str(self._why_unavailable(member, pool, offer)),
        )

    def _why_unavailable(self, member: Member, pool: ListedPool, offer: Offer | None) -> str:
        if offer is not None:
            return escaped(offer.paused) if offer.total else f"{member.name} is not accepting new tasks"
        if self._offers.is_forbidden(pool.type):
            return forbidden_text(pool.type, self._offers.allowed_types() or ())
        return f"{member.name} is offline"
