"""Injected bugs that fail to apply a user's limits to a task's follow-up work."""

from __future__ import annotations

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class TurnForgetsLenders(Rules):
    """Injected bug: a follow-up turn that the node creates from a user's message does not inherit `--to`."""

    def booted(self, process: Running) -> None:
        def add(tasks: Tasks, task: Task, now: Instant, out: Outbox) -> None:
            if task.continues and task.raw:
                task.swarms = ()
            Tasks.add(tasks, task, now, out)

        plant(process.node.services.find(Tasks).add, add)


class NothingReserved(Rules):
    """Injected bug: a borrower assumes that a lost lender spent no tokens after the lender's last usage report."""

    def booted(self, process: Running) -> None:
        def give_up(tasks: Tasks, task: Task, why: str, now: Instant, out: Outbox) -> None:
            task.budget.release(task.run)
            Tasks.give_up(tasks, task, why, now, out)

        plant(process.node.services.find(Tasks).give_up, give_up)
