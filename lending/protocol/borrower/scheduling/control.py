"""The operations of `Tasks` that its components call. They cannot import `tasks.py`, which imports them."""

from __future__ import annotations

from typing import Protocol

from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.hosted_tasks import Owners
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class TaskControl(Protocol):
    """See `Tasks` for the meaning of each member."""

    hosted: Owners | None

    def enqueue(self, task: Task, now: Instant, delay: int = 0) -> None: ...

    def save(self, task: Task, now: Instant, out: Outbox) -> None: ...

    def start(self, task: Task, borrowed: BorrowedLease, now: Instant, out: Outbox) -> bool: ...

    def terminate(self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox) -> None: ...
