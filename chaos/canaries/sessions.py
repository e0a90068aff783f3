"""Injected bugs that break the state and the order of a session."""

from __future__ import annotations

from msgspec.structs import replace

from chaos.canaries.patching import plant
from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.sessions.turns import SessionTurns
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.outbox import Outbox
from wire.time import Instant


class CancelledStateKept(Rules):
    """Injected bug: the state that a worker has sent is committed even if its task does not succeed."""

    def booted(self, process: Running) -> None:
        def before_end(turns: SessionTurns, task: Task, state: TaskState, now: Instant, out: Outbox) -> None:
            SessionTurns.before_end(turns, task, TaskState.DONE, now, out)

        plant(process.node.services.find(Tasks).sessions.before_end, before_end)


class SessionOrderLost(Rules):
    """Injected bug: the newest waiting task of a session runs first."""

    def booted(self, process: Running) -> None:
        def join(turns: SessionTurns, task: Task, now: Instant) -> bool:
            has_turn = SessionTurns.join(turns, task, now)
            task.terms = replace(task.terms, place=(1 << 62) - task.number)
            return has_turn

        plant(process.node.services.find(Tasks).sessions.join, join)
