"""Handles `zenmesh lent cancel`, and remembers the stopped tasks so that their next attempts are refused."""

from __future__ import annotations

from collections.abc import Callable

from lending.protocol.lender.audit.history import LentStop
from lending.protocol.lender.state import LenderState
from lending.protocol.messages.task_messages import (
    TaskCancel,
)
from mesh.protocol.commands import Failure, FailureKind, Outcome, Success
from mesh.protocol.core.context import Context
from mesh.protocol.core.names import ambiguity, swarm_named
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant

MAX_STOPPED = 1000  # tasks that the lender stopped, and whose next attempts are refused


class StoppedTasks:
    """The borrowers' tasks that this node's owner has stopped. `cancel` stops one run."""

    def __init__(
        self, context: Context, lender: LenderState, cancel: Callable[[PeerId, TaskCancel, Instant, Outbox], None]
    ) -> None:
        self._context = context
        self._lender = lender
        self._roster = lender.roster
        self._cancel = cancel
        self._stopped: dict[tuple[bytes | None, str], str] = {}  # the error, by swarm and task

    def load(self) -> None:
        """Read the stopped tasks from the lender's history."""
        self._stopped = {(one.swarm, one.task): one.error for one in self._lender.history.stopped()[-MAX_STOPPED:]}

    def stop(self, asked: LentStop, now: Instant, out: Outbox) -> Outcome:
        runs = [run for run in self._roster.runs.values() if run.order.task.startswith(asked.task)]
        if asked.swarm is not None:
            if (unclear := ambiguity(self._context.chain, asked.swarm)) is not None:
                return unclear
            swarm = swarm_named(self._context.chain, asked.swarm)
            runs = [run for run in runs if self._context.swarm_behind(run.payer) == swarm]
        runs = [run for run in runs if run.order.task == asked.task] or runs
        if not runs:
            return Failure(
                kind=FailureKind.USAGE,
                message=f"task {asked.task} is not running on this node: see `zenmesh lent list`",
            )
        if len({(run.borrower, run.order.task) for run in runs}) > 1:
            why = f"task ID {asked.task} is ambiguous: specify more characters, or select the borrower with --swarm"
            return Failure(kind=FailureKind.USAGE, message=why)
        shown = self._lender.history.shown(runs[0], now)
        error = "the lender stopped the task" + (f": {asked.reason}" if asked.reason else "")
        self._stopped[self._lender.entitlement.swarm_of(runs[0].borrower), runs[0].order.task] = error
        if len(self._stopped) > MAX_STOPPED:
            del self._stopped[next(iter(self._stopped))]
        for run in runs:
            self._cancel(run.borrower, TaskCancel(run.order.run), now, out)
        return Success(result=shown)

    def why_stopped(self, peer: PeerId, task: str) -> str:
        return self._stopped.get((self._lender.entitlement.swarm_of(peer), task), "")

    def forget(self, peer: PeerId, task: str) -> None:
        self._stopped.pop((self._lender.entitlement.swarm_of(peer), task), None)
