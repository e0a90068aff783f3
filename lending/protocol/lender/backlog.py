"""Queues tasks at the lender, so that a fast agent does not wait a network round trip between tasks.

Each result states how many tasks the borrower may send ahead on that lease: enough for about `WORK_AHEAD` of running
time. This number grows by at most one with each result. An agent that needs longer than `WORK_AHEAD` per task
therefore never has a backlog.

A backlog is returned to its borrower unstarted when the current run stalls, when the agent is needed for other work,
and when the lease ends or moves. It is never written to disk, because the borrower stores the tasks.
"""

from __future__ import annotations

from functools import partial

from lending.protocol.lender.results import Results
from lending.protocol.lender.roster import LentLease, Roster, Run, run_name
from lending.protocol.messages.task_messages import MAX_AHEAD, TaskOrder, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds

WORK_AHEAD = seconds(0.1)
STALLED = seconds(0.5)  # after a run takes this long, the tasks behind it go to other agents
IN_ALL = 256  # the most tasks in all backlogs together


class Backlogs:
    """Holds the tasks that are waiting behind the current run of each lease."""

    def __init__(self, context: Context, roster: Roster, results: Results) -> None:
        self._timers = context.timers
        self._roster = roster
        self._results = results
        self._lease_of: dict[str, LentLease] = {}  # by the name of a waiting run

    def has(self, name: str) -> bool:
        return name in self._lease_of

    def room_after(self, run: Run, now: Instant) -> int:
        """Return how many tasks the borrower may queue on a lease, based on how long its last run took."""
        quick = WORK_AHEAD // max(1, now - run.admitted)
        return min(run.lent.room + 1, quick, MAX_AHEAD, IN_ALL // len(self._roster.leases))

    def add(self, lent: LentLease, order: TaskOrder, now: Instant, out: Outbox) -> bool:
        """Queue a task behind the current run on its lease. Return False if that is not allowed."""
        full = len(lent.backlog) >= MAX_AHEAD or len(self._lease_of) >= IN_ALL
        if full or now >= _stalls_at(lent) or not order.may_wait():
            return False
        name = run_name(lent.borrower, order.run)
        lent.backlog[name], self._lease_of[name] = order, lent
        if self._timers.when(("backlog", lent.lease.id)) is None:
            self._watch(lent, now, out)
        return True

    def take(self, lent: LentLease) -> TaskOrder:
        """Remove and return the oldest task in a lease's backlog."""
        name = next(iter(lent.backlog))
        return self._lease_of.pop(name).backlog.pop(name)

    def cancel(self, name: str) -> None:
        """Drop a task if it is in a backlog."""
        if name in self._lease_of:
            del self._lease_of.pop(name).backlog[name]

    def give_back(self, lent: LentLease, now: Instant, out: Outbox) -> None:
        """Return all tasks in a lease's backlog to the borrower, unstarted."""
        self._timers.cancel(("backlog", lent.lease.id))
        while lent.backlog:
            self._results.keep(lent.borrower, unstarted(self.take(lent)), now, out)
        self._results.flush(now, out)

    def _watch(self, lent: LentLease, now: Instant, out: Outbox) -> None:
        if now < _stalls_at(lent):
            self._timers.set(("backlog", lent.lease.id), _stalls_at(lent), partial(self._watch, lent))
        else:
            self.give_back(lent, now, out)


def _stalls_at(lent: LentLease) -> Instant:
    return 0 if lent.run is None else lent.run.admitted + STALLED


def unstarted(order: TaskOrder) -> TaskResult:
    """Build the result that returns an unstarted task to its borrower."""
    return TaskResult(order.run, None, "the agent was needed for other work", lost=True, trouble=True, unstarted=True)
