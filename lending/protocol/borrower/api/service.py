"""The base class of the borrower's services that work on its tasks."""

from __future__ import annotations

from typing import NamedTuple

from lending.protocol.borrower.api.replies import Answers
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import Service


class BorrowerState(NamedTuple):
    """The components that a borrower's services share."""

    context: Context
    direct: Direct
    store: TaskStore
    offers: ReceivedOffers
    tasks: Tasks
    answers: Answers


class TaskService(Service):
    """A service that is built on the borrower's shared components."""

    def __init__(self, borrower: BorrowerState) -> None:
        self._context, self._direct, self._store, self._offers, self._tasks, self._answers = borrower
