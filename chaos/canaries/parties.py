"""Injected bugs that skip authorization checks on task messages, or ignore the borrower's constraints."""

from __future__ import annotations

from typing import Any

from chaos.simulator.host import Running
from chaos.simulator.rules import Rules
from lending.protocol.borrower.records.attempt import task_of
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.reports import Reports
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.lender.runs import Runs
from lending.protocol.migration.target import Arrivals
from wire.types import MessageType


class AnySender(Rules):
    """Injected bug: a borrower accepts messages about a run from any member, not only from the run's lender."""

    def booted(self, process: Running) -> None:
        reports: Any = process.node.services.find(Reports)
        reports._was_given = lambda peer, run: reports._store.active(task_of(run)) is not None
        held = reports._held
        reports._held = lambda peer, run: held(reports._store.active(task_of(run)).lender, run)


class AnySteerer(Rules):
    """Injected bug: a lender accepts steering messages from any member, not only from the borrower."""

    def booted(self, process: Running) -> None:
        services: Any = process.node.services
        runs = services.find(Runs)

        def steer(link: Any, body: Any, *rest: Any) -> None:
            for run in [run for run in runs._roster.runs.values() if run.order.run == body.run]:
                runs._steering.on_steer(run.borrower, body, *rest)

        unguarded = services.messages[MessageType.TASK_STEER]._replace(handle=steer)
        services.messages = {**services.messages, MessageType.TASK_STEER: unguarded}


class NoPermit(Rules):
    """Injected bug: the destination of a move accepts the task without requiring the borrower's permit."""

    def booted(self, process: Running) -> None:
        services: Any = process.node.services
        arrivals = services.find(Arrivals)
        unguarded = services.messages[MessageType.MOVE_REQUEST]._replace(
            handle=lambda link, *rest: arrivals._on_request(link.peer, *rest)
        )
        services.messages = {**services.messages, MessageType.MOVE_REQUEST: unguarded}


class OpenPermit(Rules):
    """Injected bug: a borrower ignores `--to` when it authorizes moves, so the task can be moved to any swarm."""

    def booted(self, process: Running) -> None:
        tasks: Any = process.node.services.find(Tasks)
        run = tasks.start

        def run_anywhere(task: Task, *rest: Any) -> Any:
            named, task.swarms = task.swarms, ()
            started = run(task, *rest)
            task.swarms = task.swarms or named
            return started

        tasks.start = run_anywhere
