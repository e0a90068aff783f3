"""Builds the services for shared tasks."""

from __future__ import annotations

from collections.abc import Sequence

from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.lender.lending import Lending
from lending.protocol.lender.runs import Runs
from lending.protocol.migration.target import Arrivals
from lending.protocol.services import find_service
from lending.protocol.shared.archive_io import SharedTaskArchive
from lending.protocol.shared.calls.forwarding import Forwarding
from lending.protocol.shared.calls.key_choice import KeyChoice
from lending.protocol.shared.calls.serving import CallServer
from lending.protocol.shared.host import FleetHost
from lending.protocol.shared.lenders import FleetLending, ViaLeader
from lending.protocol.transfers.service import Transfers
from mesh.protocol.core.context import Context
from mesh.protocol.core.service import Service
from mesh.protocol.node.application import Core
from mesh.protocol.parsing import Shared


def shared_services(
    context: Context, core: Core, direct: ViaLeader, archive: SharedTaskArchive, work: Sequence[Service]
) -> list[Service]:
    """Return the services to register before `work`, the result of `work_services`."""
    lending, files = find_service(Lending, work), find_service(Transfers, work)
    lender = find_service(Conversations, work), find_service(Runs, work), lending, find_service(Arrivals, work)
    fleet_lending = FleetLending(context, direct, core.log, lending, lender)
    host = core.log.machine = FleetHost(context, direct, core.log, archive, files, lending, fleet_lending, core)
    forwarding = Forwarding(context, direct, core.log, files)
    choice = KeyChoice(context, find_service(TaskStore, work), forwarding.commands()[Shared])
    find_service(Submission, work).divert = choice.divert
    calls = forwarding, choice, CallServer(context, direct, core.log, host)
    copies = host.replica, host.copies, host.repair, host.directories, host.file_repair
    return [fleet_lending, host, host.clock, *copies, *calls, direct]
