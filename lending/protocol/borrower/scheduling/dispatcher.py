"""Matches queued tasks with agents: requests leases, reuses them, and fails the tasks that no lender can run."""

from __future__ import annotations

from lending.protocol.borrower.api.waiters import Waiters
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.continuations import Continuations
from lending.protocol.borrower.scheduling.control import TaskControl
from lending.protocol.borrower.scheduling.obstacles import Obstacles
from lending.protocol.borrower.scheduling.queue import Group, Queue, requirements_of
from lending.protocol.borrower.scheduling.suspects import AWAITS_TURN, Suspects
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import MAX_AHEAD, TaskResult
from mesh.protocol.core.context import Context
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded, code_in, coded
from zenmesh.common.checker import CHECKER

LOOK_AGAIN = seconds(2)  # the polling interval while tasks are queued


class Dispatcher:
    """Decides which queued task starts next, and on which lease. `Tasks` performs the transitions."""

    def __init__(
        self,
        context: Context,
        store: TaskStore,
        offers: ReceivedOffers,
        borrowing: Borrowing,
        queue: Queue,
        obstacles: Obstacles,
        waiters: Waiters,
        continuations: Continuations,
        tasks: TaskControl,
    ) -> None:
        self._context = context
        self._store = store
        self._offers = offers
        self._borrowing = borrowing
        self._queue = queue
        self._obstacles = obstacles
        self._waiters = waiters
        self._continuations = continuations
        self._tasks = tasks
        self.suspects = Suspects(store)
        self._unchecked: list[str] = []  # tasks that were submitted before this node had received all offers

    def dispatch(self, now: Instant, out: Outbox) -> None:
        """Find agents for queued tasks, most urgent first."""
        asked = self._borrowing.requests.asked_for()
        for group in self._queue.groups():
            while (task := next((task for task in group.tasks if task.id not in asked), None)) is not None:
                want = group.want._replace(name=task.id)
                if want.is_suspect and not self.suspects.make_room(now):
                    self._explain(group, AWAITS_TURN, now, out)
                    break
                if not want.hosted and (borrowed := self._borrowing.idle(want)) is not None:
                    self._tasks.start(task, borrowed, now, out)
                elif not want.hosted and self._borrowing.ask(want, now, out):
                    asked.add(task.id)
                elif not (self._tasks.hosted and self._tasks.hosted.send(task, group.want, now, out)):
                    self._explain(group, self._obstacles.why_waiting(group), now, out)
                    self._borrowing.requests.wait(want, now, out)
                    break
        self.start_polling(now)

    def _explain(self, group: Group, reason: str, now: Instant, out: Outbox) -> None:
        if reason != group.reason:
            group.reason, group.revision = reason, group.revision + 1
            self._waiters.many_changed(now, out)

    def granted(self, borrowed: BorrowedLease, want: Requirements, now: Instant, out: Outbox) -> None:
        """Start a task on a newly granted lease.

        The task for which the lease was requested is preferred. Otherwise the next queued task that can use the lease
        is started. If there is no such task, the lease is released.
        """
        if not self._run_next(borrowed, self._store.active(want.name), now, out) and borrowed.held is None:
            self._borrowing.release(borrowed, now, out)

    def _run_next(self, borrowed: BorrowedLease, first: Task | None, now: Instant, out: Outbox) -> bool:
        for task in (*filter(None, [first]), *(group.tasks[0] for group in self._queue.groups())):
            group = self._queue.group_of(task)
            if group is None or (group.want.is_suspect and not self.suspects.make_room(now)):
                continue
            if self._borrowing.fits(borrowed, group.want, asked=task is first):
                return self._tasks.start(task, borrowed, now, out)
        return False

    def free_lease(
        self, borrowed: BorrowedLease, run: str, result: TaskResult | None, now: Instant, out: Outbox
    ) -> None:
        """After a run ends, reuse its lease for the next task, or release the lease.

        `result` is None if the run was cancelled and its agent is still stopping.
        """
        others_wait = result is None or result.others_wait
        reuse = result is not None and not (result.lost or others_wait)
        if not self._borrowing.done(borrowed, reuse, now, out, run):
            if not borrowed.run:
                self._borrowing.release(borrowed, now, out, others_wait)
            return
        if borrowed.held is not None and result is not None and result.lost:  # the lease may have ended with the run
            self._borrowing.confirm(borrowed, now, out)
        if not borrowed.run:
            self._run_next(borrowed, None, now, out)
        if result is None or borrowed.held is not None:
            return
        if borrowed.run:
            if not result.error:
                self._send_ahead(borrowed, min(result.room, MAX_AHEAD), now, out)
        elif result.error:
            self._borrowing.release(borrowed, now, out)
        else:
            self._borrowing.linger(borrowed, now, out)

    def _send_ahead(self, borrowed: BorrowedLease, room: int, now: Instant, out: Outbox) -> None:
        """Send up to `room` queued tasks to the lender's backlog (`lender/backlog.py`).

        Stops at the first task that is not allowed to wait in a backlog.
        """
        while len(borrowed.ahead) < room:
            groups = (group for group in self._queue.groups() if self._borrowing.fits(borrowed, group.want))
            task = next((group.tasks[0] for group in groups), None)
            if task is None or task.attempt or not self._tasks.start(task, borrowed, now, out):
                return

    def start_polling(self, now: Instant) -> None:
        """Poll the queue every LOOK_AGAIN, until it is empty."""
        if self._queue and self._context.timers.when("tasks") is None:
            self._context.timers.set("tasks", now + LOOK_AGAIN, self._look)

    def _look(self, now: Instant, out: Outbox) -> None:
        """Fail queued tasks that can never start. Repeat the other tasks' lease requests, in case any were lost."""
        # A node that is not on the chain yet cannot determine which members have left.
        me = self._context.me
        if me.peer == FLEET_PEER or self._context.chain.member_state(me.swarm) is not None:
            for group in self._queue.groups():
                self._look_at(group, now, out)
        self._check_types(now, out)
        self._borrowing.requests.look_again()
        self.dispatch(now, out)

    def _look_at(self, group: Group, now: Instant, out: Outbox) -> None:
        if self._obstacles.lender_is_away(group.want):
            group.absent += LOOK_AGAIN
        else:
            group.absent = 0
        if group.tasks and (why := self._obstacles.why_elsewhere(group)):
            for task in list(group.tasks):
                self._continuations.leave_lender(task, why, now, out)
        if group.tasks and (why := self._obstacles.why_impossible(group, now)):
            for task in list(group.tasks):
                self._tasks.terminate(task, TaskState.FAILED, coded(why, Code.NO_LENDER), now, out)

    def check_type_later(self, task: Task, now: Instant) -> None:
        """Remember a new task for `_check_types`, if it was accepted before all offers had arrived."""
        if not task.keeper and task.type != CHECKER and not self._offers.are_complete(now):
            self._unchecked.append(task.id)

    def _check_types(self, now: Instant, out: Outbox) -> None:
        """Fail any task that was accepted provisionally at startup, if no lender turns out to offer a suitable agent.

        The check waits until this node is connected to at least one peer, and has had time to receive the offers.
        """
        if self._unchecked and self._context.links.established and self._offers.are_complete(now):
            unchecked, self._unchecked = self._unchecked, []
            for task in filter(None, map(self._store.active, unchecked)):
                if not task.attempts and (refusal := self._offers.refusal(requirements_of(task), now)):
                    self._tasks.terminate(task, TaskState.FAILED, _as_error(refusal.message), now, out)


def _as_error(refusal: str) -> str:
    is_specific = code_in(refusal) in (Code.SCHEMA_MISMATCH, Code.UNTRUSTED_LENDER)
    return refusal if is_specific else Coded(Code.NO_LENDER, refusal)
