"""The task lifecycle at the borrower: scheduling, retries and completion.

    submitted ──► QUEUED ──an agent is lent──► RUNNING ──TASK_RESULT──► DONE or FAILED
                    ▲                             │
                    └── an error with retries left, or the agent or its node is gone

A task is durable before it is acknowledged, and its result is durable before the lender may discard it. A run at an
unreachable lender is abandoned after a timeout, and another attempt may start elsewhere. If the lender reconnects
before the new attempt starts, the task resumes its old run. The first successful result wins, whichever attempt
produced it.

An agent that is waiting for an answer, or for a subtask that is, *suspends* its task. A suspended task is QUEUED, but
it is not in the queue and its deadline is paused. It resumes when one of its questions closes or a subtask ends.

A task that was sent to a hosted agent has no lease, is not in the queue, and has the state of the owner's task.

This module performs the transitions. `dispatcher.py` decides when a queued task starts, `outcomes.py` what follows a
run's result, and `deadlines.py` when a task has taken too long.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from lending.protocol.borrower.api.waiters import AttachedClients, Waiters
from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.leases.negotiation.wording import yield_text
from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements
from lending.protocol.borrower.monitoring.metrics import TaskMetrics
from lending.protocol.borrower.monitoring.task_logging import identify_error, identify_task
from lending.protocol.borrower.notices import (
    AgentsMayBeFree,
    ChangeRequested,
    Declined,
    Granted,
    LeaseLost,
    LeaseMoved,
    OffersChanged,
    RunMoved,
    TaskBlocked,
    TaskCompares,
    TaskEnded,
    TaskSuspended,
)
from lending.protocol.borrower.questions.index import OpenQuestions
from lending.protocol.borrower.records.attempt import NODE_LOST, task_of
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import ORPHANED, SUMMARY, TASKS, Task
from lending.protocol.borrower.scheduling.budgets import TaskBudgets
from lending.protocol.borrower.scheduling.cancellations import Cancellations
from lending.protocol.borrower.scheduling.continuations import Continuations
from lending.protocol.borrower.scheduling.deadlines import Deadlines
from lending.protocol.borrower.scheduling.delays import Delays
from lending.protocol.borrower.scheduling.dispatcher import Dispatcher
from lending.protocol.borrower.scheduling.hosted_tasks import Owners, pin_to_pool
from lending.protocol.borrower.scheduling.obstacles import LENDER_GONE, Obstacles
from lending.protocol.borrower.scheduling.orders import TaskOrders, with_state
from lending.protocol.borrower.scheduling.queue import Queue, needs_enforced_limit, requirements_of
from lending.protocol.borrower.sessions.turns import SessionTurns
from lending.protocol.borrower.steps.started_limits import divide_limits
from lending.protocol.commands.task_commands import PRIORITIES, TaskState
from lending.protocol.common.task_events import Event
from lending.protocol.costs.spending import NO_USAGE
from lending.protocol.effects.agent_io import Pool
from lending.protocol.effects.archive_io import Search
from lending.protocol.messages.task_messages import LeaseRefusal, TaskCancel
from lending.protocol.transfers.files import Files
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.names import NOBODY
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded, code_in, coded

LONGEST_RETRY_AFTER = seconds(24 * 3600)
WAIT_FOR_OTHERS = seconds(60)  # before a task returns to a lender that failed it
# The log cannot be erased along with a task, so it omits agent output, which may quote the user's text or files.
REPORTED = "the lender reported an error"
SUSPENDED = Coded(Code.SUSPENDED, "suspended while it waits")
RESTORED = Coded(
    Code.RESTORED,
    "this task was restored from an archive of the home and may have already run: resubmit it if you still need it",
)


class Tasks(Service):
    """Performs the state transitions of the tasks that this node submitted."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        borrowing: Borrowing,
        files: Files,
        store: TaskStore,
        offers: ReceivedOffers,
        hosted_pool: Callable[[str], Pool | None],
        metrics: TaskMetrics,
    ) -> None:
        self._context = context
        self._direct = direct
        self._files = files
        self._store = store
        self._hosted_pool = hosted_pool  # this node's own, by type
        self.offers = offers
        self.borrowing = borrowing
        self.waiters = Waiters(context.timers)
        self.queue = Queue()
        self.delays = Delays(context, self._end_delay)
        self.metrics = metrics
        self.questions = OpenQuestions()
        self.attendance = AttachedClients()
        self.budgets = TaskBudgets(store)
        self.sessions = SessionTurns(context, store, self._start_turn)
        self._obstacles = Obstacles(context, direct, borrowing, store, offers)
        self._orders = TaskOrders(context, direct, store, offers, self.attendance)
        self.deadlines = Deadlines(context, borrowing, self.queue, self.questions, self)
        self.cancellations = Cancellations(context, store, self)
        self.continuations = Continuations(context, store, offers, self.queue, self)
        self.dispatcher = Dispatcher(
            context, store, offers, borrowing, self.queue, self._obstacles, self.waiters, self.continuations, self
        )
        # These are set by services that are built later, because they depend on this one.
        self.on_end: Callable[[Task, Instant, Outbox], None] | None = None  # runs before a task's end is reported
        self.before_end: Callable[[Task], None] = lambda task: None  # may add warnings
        self.on_add: Callable[[Task], None] = lambda task: None  # runs before a new task is stored
        self.cancel_failed: Callable[[Task, Instant, Outbox], bool] = lambda task, now, out: False  # see `Cleanups`
        self.hosted: Owners | None = None
        # QUEUED tasks whose last run may still be active at an unreachable lender.
        self._cut_off: dict[str, Task] = {}
        # The waits of tasks that were sent to a lender's backlog. They are not final, since the task may be returned.
        self._provisional_waits_ms: dict[str, int] = {}
        self._has_expired = context.has_expired()
        files.keep_found("tasks", store.roots)

    def restore(self, kind: RecordKind, body: bytes) -> bool:
        """Handle a RESTORED journal record. This record indicates that the node's data was restored from a backup.

        All tasks that were open at that point are marked as restored. Such a task still accepts a result from an
        earlier run, but is never run again.
        """
        if kind is RecordKind.RESTORED and cbor.decode(body):
            for task in self._store.all_active():
                task.restored = True
        return kind is RecordKind.RESTORED

    def begin(self, now: Instant, out: Outbox) -> None:
        """At startup, rebuild the task queue and ask the lenders for the status of the running tasks.

        A running task continues if its lender confirms the run within one lease period.
        """
        wall_ms = self._context.wall_ms(now)
        self.sessions.begin(now, out)
        for task in self._store.all_active():
            if task.state is TaskState.RUNNING and not task.terms.owner:
                self._adopt(task, now, out)
            elif task.on is not None:
                self._cut_off[task.id] = task
                self.enqueue(task, now, self._context.config.profile.contact_window)
            else:  # if the clock has been set back, the delay starts again instead of growing
                since_ms = max(wall_ms, task.attempts[-1].ended_ms if task.attempts else 0)
                self.enqueue(task, now, min((task.not_before_ms - since_ms) * MILLISECOND, LONGEST_RETRY_AFTER))
            self.deadlines.schedule(task, now)
            self.cancellations.watch(task, now, self._context.config.profile.contact_window)
        self.dispatcher.start_polling(now)

    def linked(self, link: Link, now: Instant, out: Outbox) -> None:
        """When a lender reconnects, resume its abandoned runs before their tasks are restarted at another lender."""
        for task in list(self._cut_off.values()):
            borrowed = self.borrowing.find(task.on)
            if borrowed is not None and borrowed.lender != task.lender:
                continue  # it was sent ahead, and the lease has moved with another run
            if task.lender == link.peer:
                self._resume(task, now, out)
            # This node was offline, so wait for the other lenders to reconnect.
            elif self._context.links.established == 1:
                self.enqueue(task, now, self._context.config.profile.contact_window)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Apply the task priorities that the queens have decided.

        If this swarm has expired or was readmitted, give the lenders of abandoned runs time to reconnect.
        """
        if self._has_expired != self._context.has_expired():
            self._has_expired = not self._has_expired
            for abandoned in list(self._cut_off.values()):
                self.enqueue(abandoned, now, self._context.config.profile.contact_window)
        for (kind, id_), named in self._context.chain.standing.priorities.items():
            task = self._store.active(id_) if kind == "task" else None
            if task is not None and task.priority != PRIORITIES.index(named):
                task.priority = PRIORITIES.index(named)
                if (group := self.queue.group_of(task)) is not None:
                    self.queue.put(task, group.want._replace(priority=task.priority))
                self._store.save(task, now)

    def all(self) -> list[Task]:
        """Return every task with its result, oldest first. This reads the whole archive, so use it only in tests."""
        return list(filter(None, map(self._store.whole, reversed(self._store.search(Search(), 1 << 62)))))

    def changed(self, task: Task, now: Instant, out: Outbox) -> None:
        """Increment the task's revision, and notify the requests that are waiting for the task."""
        task.revision += 1
        self.waiters.changed(task, now, out)

    def show(self, task: Task, event: Event | str, now: Instant, out: Outbox) -> None:
        """Add an event that this node generated, or a text notice, to the output of a task that has not ended."""
        self._store.save_event(task, event)
        self.save(task, now, out)

    def save(self, task: Task, now: Instant, out: Outbox) -> None:
        """Store the task, and notify the requests that are waiting for it."""
        self._store.save(task, now)
        self.changed(task, now, out)

    def project_of(self, task: Task) -> str:
        """Return the name of the project that a task works on.

        If the lender's current offers do not include the project, return the agent type instead.
        """
        offer = self.offers.of(PeerId(task.lender), task.type)
        return (offer and offer.project) or task.type

    def checkpoint_came(self, task: Task, now: Instant, out: Outbox) -> None:
        """Save a task after one of its checkpoints has arrived.

        If a retry of the task or its next turn is queued, the queued run will start from the new checkpoint. The
        checkpoint may allow that run to use a different lender.
        """
        task.lost_nodes = 0  # it is making progress
        self.save(task, now, out)
        self.regroup(task, now)
        if task.ended:
            self.continuations.pass_checkpoint(task, now, out)
        self.may_begin(now, out)

    # waiting

    def add(self, task: Task, now: Instant, out: Outbox) -> None:
        """Queue a new task. After adding one or more tasks, call `may_begin` to schedule them."""
        TASKS.step(task.id, None, TaskState.QUEUED, out, **identify_task(task, self._store))
        self._context.counters["tasks_submitted"] += 1
        self.on_add(task)
        self._store.add(task, now)
        self.budgets.charge(task, NO_USAGE, now, out)
        self.dispatcher.check_type_later(task, now)
        self.enqueue(task, now, (task.not_before_ms - task.submitted_ms) * MILLISECOND)
        self.deadlines.schedule(task, now)
        if task.change.is_request:
            out.notify(ChangeRequested(task))
        if task.blocked:
            out.notify(TaskBlocked(task))
        elif task.comparison:
            out.notify(TaskCompares(task))

    def unblock(self, task: Task, now: Instant, out: Outbox) -> None:
        """Queue a task whose dependencies are done.

        After unblocking one or more tasks, call `may_begin` to schedule them.
        """
        if task.comparison:
            out.notify(TaskCompares(task))
        self.enqueue(task, now)
        self.save(task, now, out)

    def _start_turn(self, task: Task, now: Instant, out: Outbox) -> None:
        self.unblock(task, now, out)
        self._context.timers.set("woken tasks", now + 1, self.may_begin)

    def enqueue(self, task: Task, now: Instant, delay: int = 0, *, picky: bool = True) -> None:
        """Put a task in the queue after `delay`, unless it must first wait for something other than an agent."""

        def again(then: Instant, out: Outbox) -> None:
            self.enqueue(task, then, picky=delay > 0)
            if (group := self.queue.group_of(task)) is not None and (why := self._obstacles.why_elsewhere(group)):
                self.continuations.leave_lender(task, why, then, out)
            self.changed(task, then, out)
            self.may_begin(then, out)

        if task.is_delayed:
            self.delays.hold(task, now)
            return
        if task.blocked or task.comparison or task.is_suspended or task.terms.owner:
            return
        if task.awaits_session and (delay <= 0 or task.cleans_up) and not self.sessions.join(task, now):
            return
        if task.budget.is_all_reserved:
            self._await_count(task, now)
            return
        if self._has_expired and task.id in self._cut_off:  # its lender may have the result, but cannot send it yet
            delay = max(delay, self._context.config.profile.contact_window)
        if delay > 0:
            self.queue.discard(task)
            self._context.timers.set(("queue", task.id), now + delay, again)
            return
        self._context.timers.cancel(("queue", task.id))
        task.not_before_ms, want = 0, requirements_of(task, picky=picky)
        if self._store.needs_current_release(task):
            want = want._replace(needs_current_release=True)
        if self.hosted is not None:
            want = self.hosted.restrict(task, want)
        has_waited_otherwise = task.attempts or task.after or task.in_plan or task.waited_ms
        self.queue.put(task, want, self._context.wall_ms(now) if has_waited_otherwise else task.submitted_ms)
        if want.failed or want.prefers:
            self._context.timers.set(("queue", task.id), now + WAIT_FOR_OTHERS, again)

    def dequeue(self, task: Task) -> None:
        """Take a task out of the queue, and forget any abandoned run that it could have resumed."""
        self.queue.discard(task)
        self._context.timers.cancel(("queue", task.id))
        self._cut_off.pop(task.id, None)

    def _end_delay(self, task: Task, now: Instant, out: Outbox) -> None:
        self.enqueue(task, now)
        self.deadlines.schedule(task, now)
        self.save(task, now, out)
        self._context.timers.set("woken tasks", now + 1, self.may_begin)

    def regroup(self, task: Task, now: Instant) -> None:
        """Move a queued task to the appropriate queue group, because the task may now need a different lender."""
        if self.queue.group_of(task) is not None:
            self.enqueue(task, now)

    def _await_count(self, task: Task, now: Instant) -> None:
        """Keep a task out of the queue while its entire remaining budget is reserved for an earlier run.

        The task can be queued again once that run reports its final usage (see `release`).
        """

        def give_up(then: Instant, out: Outbox) -> None:
            why = "the task's remaining budget is reserved for an attempt that has not reported its usage"
            self.terminate(task, TaskState.FAILED, Coded(Code.LIMIT_RESERVED, why), then, out)

        self.queue.discard(task)
        self._context.timers.cancel(("queue", task.id))
        if task.deadline_ms is None:
            self._context.timers.set(("queue", task.id), now + LENDER_GONE, give_up)

    def release(self, task: Task, run: str, now: Instant, out: Outbox) -> None:
        """Release the budget reserved for a run, after the lender has reported the run's final usage."""
        waited = task.state is TaskState.QUEUED and task.budget.is_all_reserved
        if task.budget.release(run):
            self._store.save(task, now)
            self.budgets.count_attempt(task, NO_USAGE, now)
            self.budgets.charge(task, NO_USAGE, now, out)
            if waited:
                self.enqueue(task, now)
                self.dispatcher.start_polling(now)

    def may_begin(self, now: Instant, out: Outbox) -> None:
        """Find agents for queued tasks, most urgent first."""
        self.dispatcher.dispatch(now, out)

    # notices about leases

    def notices(self) -> Mapping[type[Struct], OnNotice]:
        return {
            OffersChanged: lambda notice, now, out: self.may_begin(now, out),
            AgentsMayBeFree: lambda notice, now, out: self.may_begin(now, out),
            Granted: self._on_granted,
            Declined: self._on_declined,
            LeaseLost: lambda notice, now, out: self.lost(notice.lease, notice.why, now, out),
            LeaseMoved: lambda notice, now, out: self.moved(notice.lease, notice.to, now, out),
        }

    def _on_granted(self, notice: Granted, now: Instant, out: Outbox) -> None:
        if not notice.request.for_task:
            return
        for borrowed in notice.leases:
            self.dispatcher.granted(borrowed, notice.request.want, now, out)

    def _on_declined(self, notice: Declined, now: Instant, out: Outbox) -> None:
        if notice.request.for_task:
            self.declined(notice.request.want, notice.refusal, now, out)

    def declined(self, want: Requirements, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None:
        self.continuations.declined(want, refusal, now, out)
        self.may_begin(now, out)

    def lost(self, borrowed: BorrowedLease, why: str, now: Instant, out: Outbox) -> None:
        for task in filter(None, map(self._running, borrowed.runs)):
            if not self._store.live(task).fetching:
                task.lost_nodes += 1
                self.give_up(task, why, now, out)

    def moved(self, borrowed: BorrowedLease, to: PeerId, now: Instant, out: Outbox) -> None:
        task = self._running(borrowed.run)
        if task is not None:
            self.follow(task, to, task.agent, now, out)

    def _running(self, run: str) -> Task | None:
        task = self._store.active(task_of(run))
        return task if task is not None and task.state is TaskState.RUNNING and task.run == run else None

    # running

    def transition(self, task: Task, state: TaskState, out: Outbox, **fields: str | int) -> None:
        """Move the task to `state`, and release the resources of its old state."""
        if task.state is TaskState.RUNNING:
            self._store.live(task).warning = ""
            arrived = state is TaskState.DONE or (state is TaskState.FAILED and task.check is not None)
            for root in task.sent_roots if task.on else ():  # a request to a hosted agent has no lease
                self._files.withdraw(root, PeerId(task.lender), arrived=arrived)
        self.dequeue(task)
        task.state = TASKS.step(task.id, task.state, state, out, **fields, **identify_task(task, self._store))
        task.not_before_ms = 0

    def start(self, task: Task, borrowed: BorrowedLease, now: Instant, out: Outbox) -> bool:
        """Send the task to the lender to run on the lease `borrowed`. Return True if it was sent.

        If the lease's agent is busy, the run waits in the lender's backlog. A task that is not eligible for a backlog
        stays in this node's queue instead.
        """
        if task.restored:
            self.terminate(task, TaskState.FAILED, RESTORED, now, out)
            return False
        context = self._context
        works_on = self.offers.works_on(borrowed.lender, task.type)
        if works_on and not borrowed.run:
            task.change.begin_at(context.swarm_of(borrowed.lender) or NOBODY)
            task.turn.open_conversation()
            task.batch = False
            if task.change.is_request:
                out.notify(ChangeRequested(task))
        if borrowed.lender == context.me.peer and not task.terms.is_hosted and (pool := self._hosted_pool(task.type)):
            pin_to_pool(task, pool, context.me.swarm)
        order = self._orders.build(task, borrowed, self.queue.group_of(task), now)
        if order.ahead and (works_on or not order.may_wait()):
            return False
        task.began_with, task.stored_revision = order.checkpoint, order.code_revision
        queued_ms = self.queue.since_ms.get(task.id, context.wall_ms(now))
        if task.id in self._cut_off:
            self._measure_attempt(task)
        if order.ahead:
            self._provisional_waits_ms[task.id] = context.wall_ms(now) - queued_ms
        else:
            self.metrics.record_wait(task, context.wall_ms(now) - queued_ms)
        self.queue.note_turn(task)
        self._begin_attempt(task, borrowed, now, out)
        self._orders.send(task, with_state(order, self.sessions.state_for_order(task)), borrowed, queued_ms, now, out)
        self.changed(task, now, out)
        return True

    def _begin_attempt(self, task: Task, borrowed: BorrowedLease, now: Instant, out: Outbox) -> None:
        context, lease = self._context, borrowed.lease
        swarm = context.name_of_peer(borrowed.lender)
        self.transition(task, TaskState.RUNNING, out, swarm=swarm, agent=lease.agent, attempt=task.attempt + 1)
        task.attempt += 1
        task.on = lease.id
        task.epoch = 0
        task.run = f"{task.id}.{task.attempt}-{context.rng.bytes(4).hex()}"
        task.arrive(borrowed.lender, swarm, lease.agent, context.wall_ms(now))
        task.attempts[-1].schema = self.offers.schema_of(borrowed.lender, task.type)
        self._store.live(task).question = None
        if borrowed.yields and not borrowed.run:
            self._warn_of_booking(task, borrowed, now)
        self.borrowing.start(borrowed, task.run, out)
        self.dispatcher.suspects.on_run(task, now)
        self._offer_files(task)

    def _warn_of_booking(self, task: Task, borrowed: BorrowedLease, now: Instant) -> None:
        promised_ms = borrowed.lease.duration_s * 1000 - (now - borrowed.granted) // MILLISECOND
        self._store.live(task).warning = warning = yield_text(promised_ms)
        self._store.save_event(task, warning)

    def _offer_files(self, task: Task) -> None:
        for root in task.sent_roots:
            self._files.offer(root, PeerId(task.lender))

    def _adopt(self, task: Task, now: Instant, out: Outbox) -> None:
        assert task.on is not None, "a running task must have a lease"
        self.borrowing.adopt(task.on, PeerId(task.lender), task.type, task.run, now, out)
        self.dispatcher.suspects.on_run(task, now)
        self._offer_files(task)

    def _resume(self, task: Task, now: Instant, out: Outbox) -> None:
        """Set a task back to RUNNING after the lender of its abandoned run has reconnected.

        The abandoned run no longer counts towards MAX_LOST. The run counts again if the lender then reports that it
        was lost.
        """
        self.transition(task, TaskState.RUNNING, out, swarm=task.at, why="the lender reconnected")
        task.lost = max(0, task.lost - NODE_LOST)
        task.lost_nodes = max(0, task.lost_nodes - 1)
        task.attempts[-1].ended_ms, task.attempts[-1].cause = 0, ""
        task.attempts[-1].cause_code = ""
        task.set_waiting(self._store.live(task).question is not None, self._context.wall_ms(now))
        self._adopt(task, now, out)
        self.save(task, now, out)

    def follow(self, task: Task, to: PeerId, agent: str, now: Instant, out: Outbox) -> None:
        """Record that the task's run has moved to the lender `to`.

        The move is refused if that lender is blocked or untrusted, exceeds the task's price limit, is not allowed
        by `--to`, or lacks the task's schema.
        """
        context = self._context
        swarm, wall_ms, offer = context.name_of_peer(to), context.wall_ms(now), self.offers.of(to, task.type)
        is_over_budget = offer is not None and task.budget_milli is not None and offer.cost_milli > task.budget_milli
        blocked = to != task.lender and self._rule_against(task, to)
        if is_over_budget or blocked or self._lacks_schema(task, to) or not task.admits(context.swarm_of(to)):
            self._refuse_move(task, to, now, out)
            return
        if to != task.lender or task.state is TaskState.QUEUED:
            self.transition(task, TaskState.RUNNING, out, swarm=swarm, why=f"moved from {task.at}")
            task.leave(Coded(Code.MOVED, f"moved to {swarm}"), wall_ms)
            task.arrive(to, swarm, agent, wall_ms)
            task.keeper = task.keeper and to
            self._adopt(task, now, out)
        task.agent = task.attempts[-1].agent = agent
        out.notify(RunMoved(task))
        self.save(task, now, out)

    def _rule_against(self, task: Task, to: PeerId) -> str:
        swarm = self._context.swarm_of(to)
        if self.offers.why_blocked(task, swarm):
            return "a block"
        if needs_enforced_limit(task) and self.offers.ignores_limits(to, task.type):
            return "the spending limit, which it cannot enforce"
        is_exempt = task.swarms and swarm not in task.terms.while_trusted
        return "" if is_exempt or self.offers.trusts(swarm) else "your list of trusted lenders"

    def _lacks_schema(self, task: Task, to: PeerId) -> bool:
        offer, schema = self.offers.of(to, task.type), bytes.fromhex(task.terms.schema)
        if not schema or to == task.lender or offer is None or offer.schema is None:
            return False
        return not offer.honors(schema)

    def _refuse_move(self, task: Task, to: PeerId, now: Instant, out: Outbox) -> None:
        self._direct.send(to, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
        rule = self._rule_against(task, to) or "--to or --budget"
        rule = "--schema" if self._lacks_schema(task, to) else rule
        why = f"{task.at} moved the task to {self._context.name_of_peer(to)}, which violates {rule}"
        task.warn(Code.MOVE_REFUSED, why)
        if (borrowed := self.lease_of(task)) is not None:
            self.borrowing.release(borrowed, now, out)
            self.give_up(task, why, now, out)
            self.lost(borrowed, "the leased agent has moved to another node", now, out)

    def lease_of(self, task: Task) -> BorrowedLease | None:
        borrowed = self.borrowing.find(task.on)
        return borrowed if borrowed is not None and task.run in borrowed.runs else None

    # the end of an attempt

    def give_up(self, task: Task, why: str, now: Instant, out: Outbox) -> None:
        """Handle the loss of a running task's lease."""
        task.lost += NODE_LOST
        self.requeue(task, why, 0, now, out, cut_off=not self._direct.reaches(PeerId(task.lender)), logged=why)
        self.may_begin(now, out)

    def suspend(self, task: Task, questions: tuple[str, ...], now: Instant, out: Outbox) -> None:
        """End the attempt without counting it against the task, and keep the task out of the queue until `wake`."""
        task.lost = task.lost_nodes = 0
        self.requeue(task, SUSPENDED, 0, now, out, logged=SUSPENDED, saves=False)
        if not task.ended:
            self.queue.discard(task)
            self._context.timers.cancel(("queue", task.id))
            task.not_before_ms = 0
            task.set_waiting(True, self._context.wall_ms(now))
            self.deadlines.limit_suspension(task, now)
            self.save(task, now, out)
            out.notify(TaskSuspended(task, questions))

    def wake(self, task: Task, now: Instant, out: Outbox) -> None:
        """Return a suspended task to the queue. Does nothing for any other task."""
        if task.is_suspended and not task.terms.owner:
            task.set_waiting(False, self._context.wall_ms(now))
            self.enqueue(task, now)
            self.deadlines.schedule(task, now)
            self.save(task, now, out)
            self._context.timers.set("woken tasks", now + 1, self.may_begin)

    def take_back(self, task: Task, now: Instant, out: Outbox) -> None:
        """Requeue a task that the lender returned from its backlog unstarted.

        The run does not count as an attempt.
        """
        self.transition(task, TaskState.QUEUED, out, why="returned to the queue without being started")
        self._provisional_waits_ms.pop(task.id, None)
        task.attempt = 0
        task.attempts = ()
        if not task.reuses_key:
            task.stored_revision = 0
        task.on = None
        task.run = task.lender = task.at = task.agent = ""
        self.enqueue(task, now)
        self.save(task, now, out)

    def requeue(
        self,
        task: Task,
        cause: str,
        delay: int,
        now: Instant,
        out: Outbox,
        *,
        cut_off: bool = False,
        logged: str = REPORTED,
        error: str = "",
        saves: bool = True,
    ) -> None:
        """Queue the task for another attempt, or fail it if a retry cannot succeed. `error` is for the log.

        Saving answers the waiting clients, so a caller that changes the task further passes `saves=False`.
        """
        wall_ms = self._context.wall_ms(now)
        task.leave(cause, wall_ms)
        if task.is_cancelling:
            self.end(task, TaskState.CANCELLED, "", now, out)
            return
        if useless := self._obstacles.why_no_retry(task):
            final = Coded(code_in(useless), f"{useless}: {task.agent} of {task.at}: {cause}")
            self.end(task, TaskState.FAILED, final, now, out, useless)
            return
        if self._may_be_running(task) and not cut_off:
            self._measure_attempt(task)
        if task.state is TaskState.RUNNING:
            self.transition(task, TaskState.QUEUED, out, why=logged[:SUMMARY], **identify_error(error))
        if cut_off:
            self._cut_off[task.id] = task
        else:
            self._cut_off.pop(task.id, None)
            task.on = None
        live = self._store.live(task)
        live.permille = 0
        live.note = ""
        task.not_before_ms = wall_ms + delay // MILLISECOND
        self.enqueue(task, now, delay)
        if saves:
            self.save(task, now, out)

    def _may_be_running(self, task: Task) -> bool:
        return task.state is TaskState.RUNNING or task.id in self._cut_off

    def _measure_attempt(self, task: Task) -> None:
        """Record the task's last attempt in the metrics, once it can no longer resume or be returned unstarted."""
        if (waited_ms := self._provisional_waits_ms.pop(task.id, None)) is not None:
            self.metrics.record_wait(task, waited_ms)
        self.metrics.record_run(task)

    # the end of a task

    def cancel(self, task: Task, error: str, now: Instant, out: Outbox) -> None:
        """Cancel a task. It stays open while its outcome depends on a hosted agent's owner or a once-only action."""
        if task.ended or (self.hosted is not None and self.hosted.cancel(task, error, now, out)):
            return
        if not self.cancellations.delay(task, error, now, out):
            self.terminate(task, TaskState.CANCELLED, error, now, out)

    def terminate(self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox) -> None:
        """End a task from the borrower's side, and cancel its run at the lender."""
        if task.ended:
            return
        borrowed = self.lease_of(task)
        self.end(task, state, error, now, out, coded(error).code)  # the error message may quote another task
        if borrowed is not None:
            self._store.commit(now, out)
            self._direct.send(borrowed.lender, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
            self.dispatcher.free_lease(borrowed, task.run, None, now, out)
            self.may_begin(now, out)

    def end(
        self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox, logged: str = REPORTED
    ) -> None:
        state, error = self.cancellations.settle(task, state, error)
        if task.subtasks:
            divide_limits(self._store, task, now, out)
        self.delays.discard(task)
        self.sessions.before_end(task, state, now, out)
        had_open_attempt = self._may_be_running(task)
        self._keep_progress(task, state)
        self.before_end(task)
        if error:
            self.transition(task, state, out, why=logged[:SUMMARY], **identify_error(error))
        else:
            self.transition(task, state, out)
        task.close(error, self._context.wall_ms(now))
        self.deadlines.cancel(task)
        self._context.counters[f"tasks_{state.lower()}"] += 1
        self.metrics.record_outcome(task)
        if had_open_attempt:
            self._measure_attempt(task)
        self._store.save(task, now)
        self.sessions.after_end(task, now, out)
        self.budgets.count_attempt(task, NO_USAGE, now)
        self.budgets.charge(task, NO_USAGE, now, out)
        if task.remarks and self.on_end is not None:
            self.on_end(task, now, out)
        if task.subtasks:
            self._cancel_subtasks(task, now, out)
        if (parent := self._store.active(task.parent)) is not None:
            self.wake(parent, now, out)
        out.notify(TaskEnded(task))
        self.waiters.changed(task, now, out)

    def _keep_progress(self, task: Task, state: TaskState) -> None:
        """Copy the in-memory progress of a task that ends in `state` into its record."""
        live = self._store.live(task)
        task.lines = live.final_lines()
        task.permille = live.permille
        task.note = live.note
        if state is not TaskState.DONE:  # for a DONE task, the result lists the delivered steering messages
            task.heard = tuple(remark.id for remark in task.remarks if remark.id in (*live.heard, *task.heard))

    def _cancel_subtasks(self, task: Task, now: Instant, out: Outbox) -> None:
        children = [child for child in self._store.all_active() if child.parent == task.id]
        # Queued tasks first, so none takes a freed agent.
        for child in sorted(children, key=lambda child: child.state is TaskState.RUNNING):
            self.cancel(child, ORPHANED, now, out)
