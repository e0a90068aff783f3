"""Builds the services of the borrower, in the order in which they start."""

from __future__ import annotations

from collections.abc import Mapping

from mesh.protocol.archive_io import TaskArchive
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.service import OnCommand, Service
from mesh.protocol.work.borrower.answers import Answers
from mesh.protocol.work.borrower.calls import Calls
from mesh.protocol.work.borrower.deadlocks import Deadlocks
from mesh.protocol.work.borrower.offers import Offers
from mesh.protocol.work.borrower.operations import TaskOperations
from mesh.protocol.work.borrower.reports import Reports
from mesh.protocol.work.borrower.store import TaskStore
from mesh.protocol.work.borrower.submission import Submission
from mesh.protocol.work.borrowing import Borrowing
from mesh.protocol.work.files import Files
from mesh.protocol.work.lending import Lending
from mesh.protocol.work.tasks import Tasks
from mesh.protocol.work.usage import Ledger


def borrower_services(
    context: Context,
    direct: Direct,
    lending: Lending,
    files: Files,
    ledger: Ledger,
    memory: Mapping[type, OnCommand],
    archive: TaskArchive | None,
) -> tuple[Borrowing, *tuple[Service, ...]]:
    """`memory` has the operations on the shared memory, which tasks may call."""
    store, offers = TaskStore(context, archive), Offers(context, direct)
    tasks = Tasks(context, direct, lending, files, store, offers)
    answers = Answers(store, tasks)
    submission = Submission(context, store, offers, tasks, answers)
    operations = TaskOperations(context, store, tasks, answers)
    reports = Reports(context, direct, files, ledger, store, tasks)
    calls = Calls(context, direct, store, submission, operations, Deadlocks(context, offers, tasks), memory)
    return tasks.borrowing, store, tasks, reports, submission, operations, calls
