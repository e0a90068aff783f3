"""Adds lending to a node. Importing this module also registers the API operations of its services."""

from __future__ import annotations

from functools import partial

from lending.protocol.backups.copy import Copy
from lending.protocol.directory.known_pools import KnownPools
from lending.protocol.directory.own_agents import OwnAgents
from lending.protocol.effects.archive_io import TaskArchive
from lending.protocol.lender.lending import Lending
from lending.protocol.reports.directory import Directory
from lending.protocol.reports.federation_status import FederationStatus
from lending.protocol.reports.reporting import Reporting
from lending.protocol.services import find_service, work_services
from lending.protocol.shared.archive_io import SharedTaskArchive
from lending.protocol.shared.lenders import ViaLeader
from lending.protocol.shared.services import shared_services
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.node.application import Application, Core, MakeApplication
from mesh.protocol.node.status import Status


def lending_application(
    archive: TaskArchive | None, shared_archive: SharedTaskArchive | None = None
) -> MakeApplication:
    """Return the `application` argument of `assemble_node`. The node's configuration must be a `NodeConfig`.

    Without `shared_archive`, the node does not support shared tasks.
    """
    return partial(_make, archive, shared_archive)


def _make(
    archive: TaskArchive | None, shared_archive: SharedTaskArchive | None, context: Context, core: Core
) -> Application:
    direct = ViaLeader(context)
    services, copier = work_services(
        context, core.memory, core.writes_are_paused, core.eligibility, core.lease_end, archive, direct
    )
    find_service(Copy, services).was_disk_damaged = core.log.was_disk_damaged
    if shared_archive is not None:
        services = [*shared_services(context, core, direct, shared_archive, services), *services]
    own_agents = find_service(OwnAgents, services)
    directory = Directory(context, core.announcing, own_agents, find_service(KnownPools, services))

    def reporters(status: Status) -> list[Service]:
        reporting = Reporting(context, find_service(Lending, services), status.work, own_agents.shown_to)
        return [reporting, FederationStatus(context, reporting, directory)]

    return Application(services=services, gates=[copier], agent_types=directory.types, reporters=reporters)
