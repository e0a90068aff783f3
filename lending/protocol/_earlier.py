"""Former functions, kept only for the compatibility aliases in `zenmesh._renamed`."""

from collections.abc import Mapping
from typing import Any

from lending.protocol.application import lending_application
from lending.protocol.borrower.monitoring.metrics import TaskMetrics
from lending.protocol.costs.usage import Ledger
from lending.protocol.effects.archive_io import TaskArchive
from lending.protocol.lender.lending import Lending
from lending.protocol.services import build_borrower
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.node.assembly import assemble_node
from mesh.protocol.node.node import Node


def assemble(*, archive: TaskArchive | None = None, **arguments: Any) -> Node:
    """Build a node that lends and borrows."""
    return assemble_node(application=lending_application(archive), **arguments)


def borrower_services(
    context: Context,
    direct: Direct,
    lending: Lending,
    files: Files,
    ledger: Ledger,
    memory: Mapping[type, OnCommand],
    archive: TaskArchive | None,
) -> tuple[Service, ...]:
    """Build the borrower's services. `Borrowing` is the first."""
    return tuple(build_borrower(context, direct, lending, files, ledger, memory, archive, TaskMetrics()).services)
