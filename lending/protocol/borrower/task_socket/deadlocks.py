"""Detects tasks that wait for subtasks while holding every agent that could run those subtasks.

The search starts with all tasks that are blocked in a call, and repeatedly drops each task whose wait can still end.
Any tasks that remain are deadlocked. To break the deadlock, the node fails the queued subtasks of the newest
deadlocked task. That task then receives an error, and the other tasks can continue.

This node sees only its own tasks, so it cannot detect a deadlock among the tasks of several borrowers, unless they
call each other as hosted agents (`lending.protocol.hosted.deadlocks`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import Group
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

CHECK_EVERY = seconds(1)
CHECK_SOON = seconds(0.1)


class Waits(NamedTuple):
    """The running tasks that are blocked in a call, and their subtasks, both by the ID of the blocked task."""

    blocked: dict[str, Task]
    awaited: dict[str, list[Task]]


class Deadlocks:
    """Looks for deadlocks once a second, while tasks wait for their subtasks."""

    def __init__(self, context: Context, offers: ReceivedOffers, tasks: Tasks) -> None:
        self._context = context
        self._offers = offers
        self._tasks = tasks
        self._waiting: dict[int, Task] = {}  # by request
        self._overflow: dict[str, tuple[Task, Task]] = {}  # by ID: a caller, and the last task that it got through
        # These run after each check that has found no deadlock, including the first one without a blocked task.
        self.observers: list[Callable[[Waits, Instant, Outbox], None]] = []

    def watch(self, request_id: int, parent: Task, now: Instant) -> None:
        """Start checking for deadlocks that involve this call from `parent`.

        Does nothing unless the call is waiting for subtasks.
        """
        if self._tasks.waiters.awaited(request_id):
            if not self._waiting:
                self._context.timers.set("deadlocks", now + CHECK_EVERY, self._check)
            self._waiting[request_id] = parent

    def check_soon(self, now: Instant) -> None:
        """Bring the next check forward, because another node has reported what a subtask is waiting for."""
        if (planned := self._context.timers.when("deadlocks")) is not None and planned > now + CHECK_SOON:
            self._context.timers.set("deadlocks", now + CHECK_SOON, self._check)

    def let_through(self, caller: Task, new: Task) -> bool:
        """Return True if a running task may add `new` to a full queue, and False if it must wait.

        The caller holds an agent, so waiting for room could keep the queue from ever draining. It therefore waits
        only for the last task that it got through, and only if that can start without the waiting tasks' agents.
        """
        group_of = self._tasks.queue.group_of
        self._overflow = {
            id_: (one, last)
            for id_, (one, last) in self._overflow.items()
            if one.state is TaskState.RUNNING and group_of(last)
        }
        if caller.id in self._overflow and (group := group_of(self._overflow[caller.id][1])):
            waiting = (*self._waiting.values(), *(one for one, _ in self._overflow.values()))
            if not self.is_starved(group, {one.id: one for one in waiting if one.state is TaskState.RUNNING}):
                return False
        self._overflow[caller.id] = caller, new
        return True

    def _check(self, now: Instant, out: Outbox) -> None:
        awaited: dict[str, list[Task]] = {}
        for request_id, parent in list(self._waiting.items()):
            subtasks = self._tasks.waiters.awaited(request_id)
            if subtasks and parent.state is TaskState.RUNNING:
                awaited.setdefault(parent.id, []).extend(subtasks)
            else:
                del self._waiting[request_id]
        if self._waiting:
            self._context.timers.set("deadlocks", now + CHECK_EVERY, self._check)
        blocked = {parent.id: parent for parent in self._waiting.values()}
        waits = Waits(blocked, awaited)
        while len(stuck := self._still_stuck(blocked, awaited)) < len(blocked):
            blocked = stuck
        youngest = max(blocked.values(), key=lambda parent: parent.number, default=None)
        if youngest is None:
            for observe in self.observers:
                observe(waits, now, out)
            return
        for task in awaited[youngest.id]:
            why = (
                f"deadlock: every {task.type} agent that could run this task is held by a task that is waiting for a"
                " subtask"
            )
            self._tasks.terminate(task, TaskState.FAILED, Coded(Code.DEADLOCK, why), now, out)

    def _still_stuck(self, blocked: dict[str, Task], awaited: dict[str, list[Task]]) -> dict[str, Task]:
        """Return the blocked tasks that wait only for blocked tasks, or for the agents that those are holding."""
        starved: dict[int, bool] = {}  # by the identity of a group in the queue

        def is_stuck(task: Task) -> bool:
            if task.awaits_session and task.terms.place:
                task = self._tasks.sessions.holder(task.session_key) or task
            if (group := self._tasks.queue.group_of(task)) is None:
                return task.id in blocked
            if id(group) not in starved:
                starved[id(group)] = self.is_starved(group, blocked)
            return starved[id(group)]

        return {id_: parent for id_, parent in blocked.items() if all(map(is_stuck, awaited[id_]))}

    def is_starved(self, group: Group, blocked: dict[str, Task]) -> bool:
        """Return True if the blocked tasks hold every agent that the group could use."""
        held = Counter((parent.lender, parent.type) for parent in blocked.values())
        runs = {parent.run for parent in blocked.values()}
        pools = [(peer, offer) for peer, offer in self._offers.matching(group.want) if offer.total]
        for peer, offer in pools:
            leases = self._tasks.borrowing.leases_of(peer)
            at_limit = (
                self._offers.denies(peer, group.want.type)
                and leases
                and all(borrowed.run in runs for borrowed in leases)
            )
            if held[peer, group.want.type] < offer.total and not at_limit:
                return False
        return bool(pools)
