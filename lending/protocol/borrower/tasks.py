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

An abandoned run may continue to spend tokens and money. A run therefore receives its task's budget in portions. Each
portion stays reserved until the run reports it as spent, or ends and reports its final usage.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from contextlib import suppress

from msgspec import Struct
from msgspec.structs import replace

from lending.protocol.agent_io import Awaited
from lending.protocol.archive_io import Search
from lending.protocol.borrower.attempt import LAST, Attempt, task_of
from lending.protocol.borrower.borrowing import Borrowing
from lending.protocol.borrower.lease import BorrowedLease
from lending.protocol.borrower.live import missing_commands
from lending.protocol.borrower.metrics import TaskMetrics
from lending.protocol.borrower.negotiation.wording import yield_text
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
    TaskCharged,
    TaskCompares,
    TaskEnded,
    TaskSuspended,
)
from lending.protocol.borrower.offers import NAMED_HAVE_LEFT, ONLY_OWN, ReceivedOffers, Requirements
from lending.protocol.borrower.questions.index import OpenQuestions
from lending.protocol.borrower.queue import Group, Queue, requirements_of
from lending.protocol.borrower.run_results import error_of, keep_result, with_code
from lending.protocol.borrower.store import TaskStore
from lending.protocol.borrower.task import ENDED, ORPHANED, SUMMARY, TASKS, Effect, Task
from lending.protocol.borrower.task_logging import identify_error, identify_task
from lending.protocol.borrower.traced_orders import with_trace
from lending.protocol.borrower.waiters import AttachedClients, Waiters
from lending.protocol.check_io import CHECKER
from lending.protocol.commands import PRIORITIES, TaskState
from lending.protocol.files import Files
from lending.protocol.messages import MAX_AHEAD, LeaseRefusal, ReviewState, TaskCancel, TaskOrder, TaskResult
from lending.protocol.permits import with_permit
from lending.protocol.spending import NO_USAGE, Allowance, Limits, Usage
from lending.protocol.task_events import Event, Reviewed
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.core.fleet_borrower import FLEET_PEER
from mesh.protocol.core.names import NOBODY
from mesh.protocol.core.service import OnNotice, Service
from mesh.protocol.effects import RecordKind
from mesh.protocol.features import Feature, needed_for
from mesh.protocol.outbox import Outbox
from mesh.protocol.peers.links import Link
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import MILLISECOND, SECOND, Instant, seconds
from wire.types import MessageType
from zenmesh.codes import Code, Coded, code_in, coded

__all__ = ["ENDED", "Effect", "Task", "TaskState", "Tasks"]

LOOK_AGAIN = seconds(2)  # the polling interval while tasks are queued
FIRST_BACKOFF = seconds(0.5)
LONGEST_BACKOFF = seconds(60)
LONGEST_RETRY_AFTER = seconds(24 * 3600)
WAIT_FOR_OTHERS = seconds(60)  # before a task returns to a lender that failed it
CHECKPOINT_WITHIN = seconds(120)  # how long clients and the next turn wait for a checkpoint after a cancellation
# How many of the newest turns are read to compute a conversation's spending. Each turn records the total of the turns
# before it.
COUNTED_TURNS = 1000
SKIPPED_TURNS = 100  # the most turns in a row that `origin` skips because they never reached an agent
LEAVE_LENDER_AFTER = seconds(6)  # before a conversation leaves a lender that is not reachable
LEAVE_LENDER_FAILURES = 2  # failed attempts before a turn leaves the lender that has its workspace
LENDER_GONE = seconds(120)  # a turn without a deadline waits this long for the lender of its conversation
LATE_MS = 10_000  # the clocks of members may differ by this much, so only an older result counts as late
# A task may itself crash its agents. It fails when the weights of its consecutive unanswered attempts reach MAX_LOST.
MAX_LOST = 20
NODE_LOST = 1  # the lender restarted or disconnected, which is rarely the task's fault
AGENT_LOST = 4  # the agent exited while running the task
# The log cannot be erased along with a task, so it omits agent output, which may quote the user's text or files.
REPORTED = "the lender reported an error"
LEASE_ENDED = Coded(Code.LEASE_ENDED, "the lease specified for this task has ended")
NAMED_COMMANDS = 3  # in one warning
NO_SETTINGS = (
    "command not found in the sandbox: {}. This project has no settings: run `zenmesh project init` to generate them"
)
NOT_FOLLOWED = (
    "the agent will not see changes requested earlier in this conversation until the owner merges them. To make"
    f" changes visible as soon as they are accepted, the owner needs {needed_for(Feature.REQUESTS)}"
)
NOT_REMEMBERED = (
    "this message starts a new change request, and the agent will not remember the earlier turns. To keep the agent's"
    f" history, the owner needs {needed_for(Feature.REQUESTS)}"
)
SUSPENDED = Coded(Code.SUSPENDED, "suspended until an answer arrives")
RESTORED = Coded(
    Code.RESTORED,
    "this task was restored from an archive of the home and may have already run: resubmit it if you still need it",
)


class Tasks(Service):
    """Performs all state transitions of the tasks that this node submitted."""

    def __init__(
        self,
        context: Context,
        direct: Direct,
        borrowing: Borrowing,
        files: Files,
        store: TaskStore,
        offers: ReceivedOffers,
    ) -> None:
        self._context = context
        self._direct = direct
        self._files = files
        self._store = store
        self._offers = offers
        self.borrowing = borrowing
        self.waiters = Waiters(context.timers)
        self.queue = Queue()
        self.metrics = TaskMetrics()
        self.questions = OpenQuestions()
        self.attendance = AttachedClients()
        self.on_end: Callable[[Task, Instant, Outbox], None] | None = None  # runs before a task's end is reported
        self.on_add: Callable[[Task], None] = lambda task: None  # runs before a new task is stored
        # QUEUED tasks whose last run may still be active at an unreachable lender.
        self._cut_off: dict[str, Task] = {}
        # The waits of tasks that were sent to a lender's backlog. They are not final, since the task may be returned.
        self._provisional_waits_ms: dict[str, int] = {}
        self._has_expired = context.has_expired()
        self._unchecked: list[str] = []  # tasks that were submitted before this node had received all offers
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
        for task in self._store.all_active():
            if task.state is TaskState.RUNNING:
                self._adopt(task, now, out)
            elif task.on is not None:
                self._cut_off[task.id] = task
                self._enqueue(task, now, self._context.config.profile.contact_window)
            else:  # if the clock has been set back, the delay starts again instead of growing
                since_ms = max(wall_ms, task.attempts[-1].ended_ms if task.attempts else 0)
                self._enqueue(task, now, min((task.not_before_ms - since_ms) * MILLISECOND, LONGEST_RETRY_AFTER))
            self._plan_deadline(task, now)
        self._plan_look(now)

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
                self._enqueue(task, now, self._context.config.profile.contact_window)

    def chain_grew(self, now: Instant, out: Outbox) -> None:
        """Apply the task priorities that the queens have decided.

        If this swarm has expired or was readmitted, give the lenders of abandoned runs time to reconnect.
        """
        if self._has_expired != self._context.has_expired():
            self._has_expired = not self._has_expired
            for abandoned in list(self._cut_off.values()):
                self._enqueue(abandoned, now, self._context.config.profile.contact_window)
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
        self._save(task, now, out)

    def _save(self, task: Task, now: Instant, out: Outbox) -> None:
        self._store.save(task, now)
        self.changed(task, now, out)

    def awaits_checkpoint(self, task: Task, now: Instant) -> bool:
        """Return True if this node recently terminated the task, and the run's final checkpoint may still arrive."""
        if not (task.ended and task.attempts) or task.attempts[-1].answered:
            return False
        recent = 0 <= self._context.wall_ms(now) - task.ended_ms < CHECKPOINT_WITHIN // MILLISECOND
        saves = self._offers.coding_agent(PeerId(task.lender), task.type)
        return recent and bool(saves) and task.turn.takes(task.lender, task.run, LAST)

    def project_of(self, task: Task) -> str:
        """Return the name of the project that a task works on.

        If the lender's current offers do not include the project, return the agent type instead.
        """
        offer = self._offers.of(PeerId(task.lender), task.type)
        return (offer and offer.project) or task.type

    def origin(self, turn: Task) -> Task:
        """Return the most recent turn that ran on an agent, searching backwards from the ended turn `turn`.

        That turn holds the agent's latest work. It is `turn` itself, unless `turn` ended before it reached an agent.
        """
        for _ in range(SKIPPED_TURNS):
            if turn.attempts or (before := self._store.get(turn.continues)) is None:
                break
            turn = before
        return turn

    def checkpoint_came(self, task: Task, now: Instant, out: Outbox) -> None:
        """Save a task after one of its checkpoints has arrived.

        If a retry of the task or its next turn is queued, the queued run will start from the new checkpoint. The
        checkpoint may allow that run to use a different lender.
        """
        self._save(task, now, out)
        self._regroup(task, now)
        if task.ended:
            for turn in self._store.all_active():
                if turn.continues and not turn.attempts and self.origin(turn).id == task.id:
                    self._pass_work(task, turn, now, out)
        self.may_begin(now, out)

    def _pass_work(self, ended: Task, later: Task, now: Instant, out: Outbox) -> None:
        """Make the unstarted turn `later` start from the checkpoint of the turn `ended`."""
        later.turn.start_from(ended)
        later.keeper = ended.keeper or later.keeper
        if later.keeper or later.turn.has_history:
            later.withdraw_warning(Code.NO_HISTORY)
        if not self.awaits_checkpoint(ended, now):
            self._enqueue(later, now)
        self._save(later, now, out)

    # waiting

    def add(self, task: Task, now: Instant, out: Outbox) -> None:
        """Queue a new task. After adding one or more tasks, call `may_begin` to schedule them."""
        TASKS.step(task.id, None, TaskState.QUEUED, out, **identify_task(task, self._store))
        self._context.counters["tasks_submitted"] += 1
        self.on_add(task)
        self._store.add(task, now)
        self.charge(task, NO_USAGE, now, out)
        if not task.keeper and task.type != CHECKER and not self._offers.are_complete(now):
            self._unchecked.append(task.id)
        self._enqueue(task, now, (task.not_before_ms - task.submitted_ms) * MILLISECOND)
        self._plan_deadline(task, now)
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
        self._enqueue(task, now)
        self._save(task, now, out)

    def _enqueue(self, task: Task, now: Instant, delay: int = 0, *, picky: bool = True) -> None:
        def again(then: Instant, out: Outbox) -> None:
            self._enqueue(task, then, picky=delay > 0)
            if (group := self.queue.group_of(task)) is not None and (why := self._why_elsewhere(group)):
                self._leave_lender(task, why, then, out)
            self.changed(task, then, out)
            self.may_begin(then, out)

        if task.blocked or task.comparison or task.is_suspended:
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
        needs = self._store.step_features(task) or ([Feature.STEPS] if any(map(_needs_steps, task.attempts)) else [])
        if needs:
            want = want._replace(needs=tuple(dict.fromkeys((*want.needs, *needs))))
        has_waited_otherwise = task.attempts or task.after or task.in_plan
        self.queue.put(task, want, self._context.wall_ms(now) if has_waited_otherwise else task.submitted_ms)
        if want.failed or want.prefers:
            self._context.timers.set(("queue", task.id), now + WAIT_FOR_OTHERS, again)

    def _regroup(self, task: Task, now: Instant) -> None:
        """Move a queued task to the appropriate queue group, because the task may now need a different lender."""
        if self.queue.group_of(task) is not None:
            self._enqueue(task, now)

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

    def reserve(self, task: Task, *, in_parts: bool = True) -> None:
        """Reserve the next portion of a task's budget for its current run. Subtasks share their parent's budget."""
        parents = (one for one in (task, *self._store.ancestors(task)) if one.subtasks and not one.comparison)
        shared = [self._left_for(task.run, parent) for parent in parents if parent.budget.free != Allowance()]
        task.budget.reserve(in_parts=in_parts, shared=shared)

    def part_for_request(self, requester: Task) -> Limits:
        """Return the budget for a new change request: half of the requesting turn's unreserved budget.

        The turn keeps the other half so that it can continue, because budget that has been granted to a lender cannot
        be taken back.
        """
        left = self._left_for("", requester)
        return Limits(left.tokens and left.tokens // 2, left.micro_usd and left.micro_usd // 2)

    def _left_for(self, run: str, parent: Task) -> Limits:
        """Return how much of the budget of the task `parent` is available to `run`.

        This is the unspent budget, minus the amounts reserved for all other runs of `parent` and its subtasks.
        """
        held = (
            Usage(part.tokens, micro_usd=part.micro_usd)
            for task in self._store.all_active()
            for part in task.reserved
            if part.run != run and any(one is parent for one in (task, *self._store.ancestors(task)))
        )
        return Allowance(parent.budget.tokens_left, parent.budget.micro_usd_left).after(sum(held, NO_USAGE))

    def release(self, task: Task, run: str, now: Instant, out: Outbox) -> None:
        """Release the budget reserved for a run, after the lender has reported the run's final usage."""
        waited = task.state is TaskState.QUEUED and task.budget.is_all_reserved
        if task.budget.release(run):
            self._store.save(task, now)
            self.count_attempt(task, NO_USAGE, now)
            self.charge(task, NO_USAGE, now, out)
            if waited:
                self._enqueue(task, now)
                self._plan_look(now)

    def count_attempt(self, attempt: Task, more: Usage, now: Instant) -> None:
        """Update a best-of task's budget after one of its attempts has ended, or has reported late usage (`more`).

        Budget that is still reserved for the attempt is copied to the best-of task, because plans and later turns do
        not look at individual attempts.

        `more` is added to the best-of task's usage only if that task has ended. While the best-of task is active,
        `more` is already counted as subtask usage.
        """
        if not (attempt.is_attempt and attempt.ended):
            return
        with suppress(StoreError):  # on failure, the amount stays reserved
            if (found := self._store.get(attempt.parent)) is None or (task := self._store.whole(found)) is None:
                return
            if task.ended:
                task.usage += more
            if task.best_of.reserve_for(attempt) or more.total:
                self._store.save(task, now)

    def charge(self, task: Task, more: Usage, now: Instant, out: Outbox) -> None:
        """Add the usage `more` to the turn that pays for `task`, if there is one.

        If `task` is a change request, the paying turn also reserves the amount that the request may still spend.
        """
        if not (task.charged_to and (more.total or task.requested)):
            return
        with suppress(StoreError):  # on failure, the usage is still counted in the ledger
            if (found := self._store.get(task.charged_to)) is None or (payer := self._store.whole(found)) is None:
                return
            payer.usage += more
            if (task.requested and payer.budget.hold_for(task, is_open=task.may_spend)) or more.total:
                self._store.save(payer, now)
                out.notify(TaskCharged(payer))

    def count_turns(self, task: Task) -> None:
        """Recompute how much of the conversation's spending limit was used by the turns before `task`.

        Raises StoreError.
        """
        if task.conversation_limit is not None and (task.continues or task.asked):
            turns = self._store.search(Search(conversation=task.conversation), COUNTED_TURNS)
            task.budget.count_turns([turn for turn in turns if turn.id != task.id])

    def may_begin(self, now: Instant, out: Outbox) -> None:
        """Find agents for queued tasks, most urgent first."""
        asked = self.borrowing.requests.asked_for()
        for group in self.queue.groups():
            while (task := next((task for task in group.tasks if task.id not in asked), None)) is not None:
                want = group.want._replace(name=task.id)
                if (borrowed := self.borrowing.idle(want)) is not None:
                    self._run(task, borrowed, now, out)
                elif self.borrowing.ask(want, now, out):
                    asked.add(task.id)
                else:
                    self._explain(group, now, out)
                    self.borrowing.requests.wait(want, now, out)
                    break
        self._plan_look(now)

    def _explain(self, group: Group, now: Instant, out: Outbox) -> None:
        reason = self.borrowing.why_waiting(group.want) + self._remedy(group.want)
        if reason != group.reason:
            group.reason, group.revision = reason, group.revision + 1
            self.waiters.many_changed(now, out)

    def _remedy(self, want: Requirements) -> str:
        """Return a hint for when a task is waiting because the user's other tasks occupy the matching coding agents.

        Return "" if none of this node's tasks is running on a matching agent.
        """
        pools = {peer: offer for peer, offer in self._offers.candidates(want).items() if offer.coding_agent}
        runs = (task for task in self._store.all_active() if task.state is TaskState.RUNNING) if pools else ()
        if not (own := [task for task in runs if task.type == want.type and task.lender in pools]):
            return ""
        if asking := next(filter(self._store.question, own), None):
            return (
                f"; one agent is waiting for your answer in another turn: run `zenmesh task answer {asking.id[:8]}`"
            )
        more = f"zenmesh lend {want.type} --count {pools[PeerId(own[0].lender)].total + 1}"
        return f"; one agent is running your task {own[0].id[:8]}. {own[0].at} can add another agent with `{more}`"

    def _plan_look(self, now: Instant) -> None:
        if self.queue and self._context.timers.when("tasks") is None:
            self._context.timers.set("tasks", now + LOOK_AGAIN, self._look)

    def _look(self, now: Instant, out: Outbox) -> None:
        """Fail queued tasks that can never start. Repeat the other tasks' lease requests, in case any were lost."""
        # A node that is not on the chain yet cannot determine which members have left.
        me = self._context.me
        if me.peer == FLEET_PEER or self._context.chain.member_state(me.swarm) is not None:
            for group in self.queue.groups():
                self._look_at(group, now, out)
        self._check_types(now, out)
        self.borrowing.requests.look_again()
        self.may_begin(now, out)

    def _look_at(self, group: Group, now: Instant, out: Outbox) -> None:
        if self._lender_is_away(group.want):
            group.absent += LOOK_AGAIN
        else:
            group.absent = 0
        if group.tasks and (why := self._why_elsewhere(group)):
            for task in list(group.tasks):
                self._leave_lender(task, why, now, out)
        if group.tasks and (why := self._why_impossible(group, now)):
            for task in list(group.tasks):
                self.terminate(task, TaskState.FAILED, coded(why, Code.NO_LENDER), now, out)

    def _lender_is_away(self, want: Requirements) -> bool:
        """Return True if a conversation's next turn is waiting for a lender that is currently unavailable.

        This is the case if the conversation is pinned to an unreachable lender. It is also the case if lenders offer
        the requested agent type, but none of them runs the coding agent that the conversation needs.
        """
        if want.pinned_lender:
            return not self._direct.reaches(PeerId(want.pinned_lender))
        if not want.coding_agent or self._offers.matching(want):
            return False
        return bool(self._offers.matching(want._replace(coding_agent="")))

    def _check_types(self, now: Instant, out: Outbox) -> None:
        """Fail any task that was accepted provisionally at startup, if no lender turns out to offer a suitable agent.

        The check waits until this node is connected to at least one peer, and has had time to receive the offers.
        """
        if self._unchecked and self._context.links.established and self._offers.are_complete(now):
            unchecked, self._unchecked = self._unchecked, []
            for task in filter(None, map(self._store.active, unchecked)):
                if not task.attempts and (refusal := self._offers.refusal(requirements_of(task), now)):
                    self.terminate(task, TaskState.FAILED, Coded(Code.NO_LENDER, refusal.message), now, out)

    def _why_elsewhere(self, group: Group) -> str:
        """Return why a conversation should move from its current lender to another, or "" if it should stay."""
        task, lender = group.tasks[0], PeerId(group.want.pinned_lender)
        if not (lender and task.turn.has_history):
            return ""
        if task.lease is not None:
            borrowed = self.borrowing.find(task.lease)
            if borrowed is not None and borrowed.lender != lender:
                return "is not the lender of the specified lease"
            return ""
        if (swarm := self._swarm_of(lender)) is None:
            return "has left the federation"
        if not task.admits(swarm):
            return "is not among the swarms specified with --to"
        others = self._offers.candidates(requirements_of(replace(task, keeper="")))
        if others.keys() - {lender, *group.want.failed}:
            return self._why_unusable(group, lender)
        return ""

    def _why_unusable(self, group: Group, lender: PeerId) -> str:
        """Return why a turn should stop waiting for its conversation's lender, or "" if it should keep waiting."""
        if not self._direct.reaches(lender):
            return "is unreachable" if group.absent >= LEAVE_LENDER_AFTER else ""
        attempts = (attempt for attempt in group.tasks[0].attempts if not attempt.was_suspended)
        failures = sum(attempt.answered and attempt.lender == lender for attempt in attempts)
        if failures >= LEAVE_LENDER_FAILURES:
            return "has repeatedly failed this turn"
        if not self._offers.candidates(group.want):
            return "cannot accept this turn now"
        return ""

    def _swarm_of(self, peer: PeerId) -> bytes | None:
        """Return the swarm ID of `peer`, or None if that swarm is neither a member nor expected to join this
        federation.
        """
        return self._context.swarm_of(peer) or self._context.may_follow.get(peer)

    def _leave_lender(self, task: Task, why: str, now: Instant, out: Outbox) -> None:
        name = self._context.name_of_peer(PeerId(task.keeper))
        task.keeper = ""
        task.warn(
            Code.CONVERSATION_MOVED,
            f"{name} {why}, so the conversation will resume from its checkpoint at another lender",
        )
        self._enqueue(task, now)
        self._save(task, now, out)

    def _why_impossible(self, group: Group, now: Instant) -> str:
        context, task = self._context, group.tasks[0]
        if task.lease is not None and self.borrowing.find(task.lease) is None:
            return LEASE_ENDED
        expected = (*(member.swarm for member in context.chain.members()), *context.may_follow.values())
        if task.swarms and not any(swarm in task.swarms for swarm in expected):
            return NAMED_HAVE_LEFT
        if context.is_out() and not self._offers.matching(group.want):
            return ONLY_OWN
        movable = requirements_of(replace(task, keeper="")) if task.turn.has_history else group.want
        if self._offers.are_complete(now) and (why := self._offers.why_paused_indefinitely(movable)):
            return why
        waited_enough = group.absent >= LENDER_GONE and task.deadline_ms is None
        if task.keeper:
            return self._why_lost(task, waited_enough)
        if waited_enough:
            return f"{self._offers.why_waiting(group.want)}: continue the conversation later, or start a new one"
        return ""

    def _why_lost(self, task: Task, waited_enough: bool) -> str:
        """Return why a turn cannot reach its conversation's lender."""
        lender = PeerId(task.keeper)
        swarm, name = self._swarm_of(lender), self._context.name_of_peer(lender)
        if swarm is None:
            why = "the conversation is lost because the node that stored it has left the federation: start a new one"
            return Coded(Code.CONVERSATION_LOST, why)
        if not task.admits(swarm):
            return Coded(
                Code.CONVERSATION_AWAY,
                f"the conversation is stored at {name}, which is not among the swarms specified with --to",
            )
        if waited_enough and not (task.turn.has_history and task.attempts):
            why = f"the conversation is stored at {name}, which is unreachable: continue it later, or start a new one"
            return Coded(Code.CONVERSATION_AWAY, why)
        return ""

    def _plan_deadline(self, task: Task, now: Instant) -> None:
        def passed(then: Instant, out: Outbox) -> None:
            if (task.asked_ms or task.waited_ms) and (left_ms := task.left_ms(self._context.wall_ms(then))) > 0:
                self._context.timers.set(("deadline", task.id), then + max(SECOND, left_ms * MILLISECOND), passed)
                return
            # The task's result may be in transit.
            if task.state is TaskState.RUNNING and self.borrowing.just_woke(then):
                self._context.timers.set(("deadline", task.id), then + SECOND, passed)
                return
            group = self.queue.group_of(task)
            waited = f": {group.reason}" if group is not None and group.reason else ""
            self.terminate(
                task,
                TaskState.FAILED,
                Coded(Code.DEADLINE_PASSED, f"the task's deadline has passed{waited}"),
                then,
                out,
            )

        if task.is_suspended:
            self.limit_suspension(task, now)
        elif task.deadline_ms is not None:
            left = task.left_ms(self._context.wall_ms(now)) * MILLISECOND
            if left <= 0 and task.state is TaskState.RUNNING:  # the deadline passed while this node was down
                left = self._context.config.profile.contact_window
            self._context.timers.set(("deadline", task.id), now + max(1, left), passed)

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
            self.granted(borrowed, notice.request.want, now, out)

    def _on_declined(self, notice: Declined, now: Instant, out: Outbox) -> None:
        if notice.request.for_task:
            self.declined(notice.request.want, notice.refusal, now, out)

    def granted(self, borrowed: BorrowedLease, want: Requirements, now: Instant, out: Outbox) -> None:
        """Start a task on a newly granted lease.

        The task for which the lease was requested is preferred. Otherwise the next queued task that can use the lease
        is started. If there is no such task, the lease is released.
        """
        if not self._run_next(borrowed, self._store.active(want.name), now, out) and borrowed.held is None:
            self.borrowing.release(borrowed, now, out)

    def _run_next(self, borrowed: BorrowedLease, first: Task | None, now: Instant, out: Outbox) -> bool:
        for task in (*filter(None, [first]), *(group.tasks[0] for group in self.queue.groups())):
            group = self.queue.group_of(task)
            if group is not None and self.borrowing.fits(borrowed, group.want, asked=task is first):
                return self._run(task, borrowed, now, out)
        return False

    def declined(self, want: Requirements, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None:
        task = self._store.active(want.name)
        is_from_conversation_lender = (
            task is not None and bool(want.pinned_lender) and want.pinned_lender == task.keeper
        )
        if (
            task is not None
            and refusal is not None
            and is_from_conversation_lender
            and task.state is TaskState.QUEUED
        ):
            self._follow_conversation(task, refusal, now, out)
        self.may_begin(now, out)

    def _follow_conversation(self, task: Task, refusal: LeaseRefusal, now: Instant, out: Outbox) -> None:
        """Handle a refusal from a lender that no longer has the task's conversation."""
        if refusal.moved_to:
            self.relocate(task, PeerId(refusal.moved_to), now)
        elif refusal.gone and task.turn.has_history:
            self._leave_lender(task, "no longer has this conversation", now, out)
        elif refusal.gone:
            name = self._context.name_of_peer(PeerId(task.keeper))
            why = f"the conversation is no longer available at {name}: start a new one by omitting --continue"
            self.terminate(task, TaskState.FAILED, Coded(Code.CONVERSATION_LOST, why), now, out)

    def relocate(self, task: Task, lender: PeerId, now: Instant) -> None:
        """Record that a conversation migrated while no turn was running. `task` must be fully loaded."""
        task.keeper = lender
        self._store.save(task, now)
        if self.queue.group_of(task) is not None:
            self._enqueue(task, now, 50 * MILLISECOND)  # delayed, since two lenders may redirect in a loop

    def lost(self, borrowed: BorrowedLease, why: str, now: Instant, out: Outbox) -> None:
        for task in filter(None, map(self._running, borrowed.runs)):
            if not self._store.live(task).fetching:
                self.give_up(task, why, now, out)

    def moved(self, borrowed: BorrowedLease, to: PeerId, now: Instant, out: Outbox) -> None:
        task = self._running(borrowed.run)
        if task is not None:
            self.follow(task, to, task.agent, now, out)

    def _running(self, run: str) -> Task | None:
        task = self._store.active(task_of(run))
        return task if task is not None and task.state is TaskState.RUNNING and task.run == run else None

    # running

    def _step(self, task: Task, state: TaskState, out: Outbox, **fields: str | int) -> None:
        """Move the task to `state`, and release the resources of its old state."""
        if task.state is TaskState.RUNNING:
            self._store.live(task).warning = ""
            arrived = state is TaskState.DONE or (state is TaskState.FAILED and task.check is not None)
            for root in task.sent_roots:
                self._files.withdraw(root, PeerId(task.lender), arrived=arrived)
        self.queue.discard(task)
        self._context.timers.cancel(("queue", task.id))
        self._cut_off.pop(task.id, None)
        task.state = TASKS.step(task.id, task.state, state, out, **fields, **identify_task(task, self._store))
        task.not_before_ms = 0

    def _run(self, task: Task, borrowed: BorrowedLease, now: Instant, out: Outbox) -> bool:
        """Send the task to the lender to run on the lease `borrowed`. Return True if it was sent.

        If the lease's agent is busy, the run waits in the lender's backlog. A task that is not eligible for a backlog
        stays in this node's queue instead.
        """
        if task.restored:
            self.terminate(task, TaskState.FAILED, RESTORED, now, out)
            return False
        context = self._context
        works_on = self._offers.works_on(borrowed.lender, task.type)
        if works_on and not borrowed.run:
            task.change.begin_at(context.swarm_of(borrowed.lender) or NOBODY)
            task.turn.open_conversation()
            task.batch = False
            if task.change.is_request:
                out.notify(ChangeRequested(task))
        # A cancelled turn may have reported more usage since this task was submitted. If the archive cannot be read,
        # the total computed at submission is used.
        with suppress(StoreError):
            self.count_turns(task)
        if (tools := self._gets_project_tools(task, borrowed.lender, now)) != task.options.project_tools:
            task.options = dataclasses.replace(task.options, project_tools=tools)
        order = task.order(context.wall_ms(now), ahead=bool(borrowed.run))
        if (group := self.queue.group_of(task)) is not None and Feature.REPLAY in group.want.needs:
            order = replace(order, has_history=True)
        if task.change.is_later_request:
            order = self._for_later_request(task, order, borrowed.lender)
        if order.follows and not self._direct.knows(borrowed.lender, Feature.REQUESTS):
            task.warn(Code.LENDER_WARNING, NOT_FOLLOWED)
        # A lender without this feature starts the task from scratch.
        if task.saved_progress and self._direct.knows(borrowed.lender, Feature.SAVED_PROGRESS):
            order = replace(order, checkpoint=order.checkpoint or task.turn.progress_for(borrowed.lender))
        if order.ahead and (works_on or not order.may_wait()):
            return False
        task.began_with = order.checkpoint
        queued_ms = self.queue.since_ms.get(task.id, context.wall_ms(now))
        if task.id in self._cut_off:
            self._measure_attempt(task)
        if order.ahead:
            self._provisional_waits_ms[task.id] = context.wall_ms(now) - queued_ms
        else:
            self.metrics.record_wait(task, context.wall_ms(now) - queued_ms)
        self._begin_attempt(task, borrowed, now, out)
        self._send_order(task, with_trace(order, task, queued_ms), borrowed, now, out)
        self.changed(task, now, out)
        return True

    def _for_later_request(self, task: Task, order: TaskOrder, owner: PeerId) -> TaskOrder:
        """Link the order of a conversation's later change request to the previous request, as far as `owner` can."""
        if self._direct.knows(owner, Feature.REQUESTS):
            with suppress(StoreError):
                first = self._store.get(task.change.request_id) or task
                if (previous := self._store.get(first.continues)) is not None:
                    return replace(order, continues=previous.change.request_id)
            return order
        if task.id == task.change.request_id and self._offers.coding_agent(owner, task.type):
            task.warn(Code.NO_HISTORY, NOT_REMEMBERED)
        if self._direct.knows(owner, Feature.BUILDS_ON):
            return replace(order, builds_on=order.follows, follows=())
        return order

    def _begin_attempt(self, task: Task, borrowed: BorrowedLease, now: Instant, out: Outbox) -> None:
        context, lease = self._context, borrowed.lease
        swarm = context.name_of_peer(borrowed.lender)
        self._step(task, TaskState.RUNNING, out, swarm=swarm, agent=lease.agent, attempt=task.attempt + 1)
        task.attempt += 1
        task.on = lease.id
        task.epoch = 0
        task.run = f"{task.id}.{task.attempt}-{context.rng.bytes(4).hex()}"
        task.arrive(borrowed.lender, swarm, lease.agent, context.wall_ms(now))
        task.warn(Code.LENDER_TOO_OLD, self._offers.warning(task, [borrowed.lender]))
        self._store.live(task).question = None
        if borrowed.yields and not borrowed.run:
            self._warn_of_booking(task, borrowed, now)
        self.borrowing.start(borrowed, task.run, out)
        self._offer_files(task)

    def _send_order(self, task: Task, order: TaskOrder, borrowed: BorrowedLease, now: Instant, out: Outbox) -> None:
        """Reserve a budget for the run, save the task, and send the signed task order to the lender."""
        in_parts = self._direct.knows(borrowed.lender, Feature.ALLOWANCES)
        self.reserve(task, in_parts=in_parts)
        if in_parts:
            order = replace(order, allowance=task.budget.allowance)
        self._store.save(task, now)
        if task.keeper or task.checkpoint or task.reserved or task.works_on:
            self._store.commit(now, out)  # otherwise a crash could repeat the turn, or its cost
        order = replace(order, lease=borrowed.lease.id, run=task.run, attached_s=self.attendance.left_s(task, now))
        permitted = [swarm.hex() for swarm in self._offers.permitted(task)]
        order = with_permit(self._context, order, task.type, permitted, task.budget_milli, now)
        self._direct.send(borrowed.lender, MessageType.TASK, order, now, out)

    def _gets_project_tools(self, task: Task, lender: PeerId, now: Instant) -> bool:
        """Return True if the agent should be given the tools for contacting other projects.

        The tools are provided if the task has permission to send questions to a project, or if a user is attached who
        can approve such questions. Once a turn has the tools, later turns keep them.
        """
        if not (self._offers.coding_agent(lender, task.type) and self._direct.knows(lender, Feature.PROJECTS)):
            return False
        if task.askable or task.options.project_tools:
            return True
        is_attended = task.repo and not task.parent and self.attendance.left_s(task, now) > 0
        return is_attended and any(offer.project for _, offer in self._offers)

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
        self._offer_files(task)

    def _resume(self, task: Task, now: Instant, out: Outbox) -> None:
        """Set a task back to RUNNING after the lender of its abandoned run has reconnected.

        The abandoned run no longer counts towards MAX_LOST. The run counts again if the lender then reports that it
        was lost.
        """
        self._step(task, TaskState.RUNNING, out, swarm=task.at, why="the lender reconnected")
        task.lost = max(0, task.lost - NODE_LOST)
        task.attempts[-1].ended_ms, task.attempts[-1].cause = 0, ""
        task.attempts[-1].cause_code = ""
        task.set_waiting(self._store.live(task).question is not None, self._context.wall_ms(now))
        self._adopt(task, now, out)
        self._save(task, now, out)

    def follow(self, task: Task, to: PeerId, agent: str, now: Instant, out: Outbox) -> None:
        """Record that the task's run has moved to the lender `to`.

        The move is refused if that lender is blocked, exceeds the task's price limit, or is not allowed by `--to`.
        """
        context = self._context
        swarm, wall_ms, offer = context.name_of_peer(to), context.wall_ms(now), self._offers.of(to, task.type)
        is_over_budget = offer is not None and task.budget_milli is not None and offer.cost_milli > task.budget_milli
        blocked = to != task.lender and self._offers.why_blocked(task, context.swarm_of(to))
        if is_over_budget or blocked or not task.admits(context.swarm_of(to)):
            self._refuse_move(task, to, now, out)
            return
        if to != task.lender or task.state is TaskState.QUEUED:
            self._step(task, TaskState.RUNNING, out, swarm=swarm, why=f"moved from {task.at}")
            task.leave(Coded(Code.MOVED, f"moved to {swarm}"), wall_ms)
            task.arrive(to, swarm, agent, wall_ms)
            task.keeper = task.keeper and to
            self._adopt(task, now, out)
        task.agent = task.attempts[-1].agent = agent
        out.notify(RunMoved(task))
        self._save(task, now, out)

    def _refuse_move(self, task: Task, to: PeerId, now: Instant, out: Outbox) -> None:
        self._direct.send(to, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
        rule = "a block" if self._offers.why_blocked(task, self._context.swarm_of(to)) else "--to or --budget"
        why = f"{task.at} moved the task to {self._context.name_of_peer(to)}, which violates {rule}"
        task.warn(Code.MOVE_REFUSED, why)
        if (borrowed := self._lease_of(task)) is not None:
            self.borrowing.release(borrowed, now, out)
            self.give_up(task, why, now, out)
            self.lost(borrowed, "the leased agent has moved to another node", now, out)

    def _lease_of(self, task: Task) -> BorrowedLease | None:
        borrowed = self.borrowing.find(task.on)
        return borrowed if borrowed is not None and task.run in borrowed.runs else None

    # the end of an attempt

    def give_up(self, task: Task, why: str, now: Instant, out: Outbox) -> None:
        """Handle the loss of a running task's lease."""
        task.lost += NODE_LOST
        self._again(task, why, 0, now, out, cut_off=not self._direct.reaches(PeerId(task.lender)), logged=why)
        self.may_begin(now, out)

    def finish(self, task: Task, stay: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """Process the result of a run, after its files have arrived."""
        if not self._direct.knows(PeerId(stay.lender), Feature.STEPS):
            result = with_code(result)
        if task.on is None and result.error_code == Code.CANCELLED:  # this node abandoned and cancelled the run
            result = replace(result, lost=True)
        if result.is_good or task.turn.takes(stay.lender, result.run, LAST):
            task.turn.keep_work(result)
            self._store.save(task, now)
        if result.lost and (result.run != task.run or task.state is not TaskState.RUNNING):
            # This loss was already counted.
            self._regroup(task, now)
            return
        stay.answer(result)
        if result.run == task.run:
            self._finish_current(task, stay, result, now, out)
        elif result.is_good:
            self._finish_earlier(task, stay, result, now, out)

    def _finish_current(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        if result.is_good:
            self._offers.succeeded(PeerId(attempt.lender), task.type)
        elif attempt.failed and not attempt.unfit:
            self._offers.attempt_failed(task, PeerId(attempt.lender), now)
        if result.log or not result.lost:
            task.log = result.log
        borrowed = self._lease_of(task)
        if self._never_started(task, result, borrowed):
            self._take_back(task, now, out)
        elif result.lost and result.suspended is not None:
            self._suspend(task, result.suspended, now, out)
            result = replace(result, lost=False, error="")  # its agent is healthy, and can run the next task
        elif result.lost:
            self._retry_lost(task, result, now, out)
        elif attempt.unfit and (self._has_other_lender(task) or _awaits_newer_lender(task, result)):
            self._retry_elsewhere(task, result, now, out)
        elif result.is_retryable and task.retries > 0 and not task.budget.used_up:
            self._retry_failed(task, result, now, out)
        else:
            self._conclude(task, attempt, result, now, out)
        self._after_run(task, borrowed, result.run, result, now, out)

    def _finish_earlier(self, task: Task, winner: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """End the task with the successful result of an abandoned attempt, and cancel the current attempt."""
        self._offers.succeeded(PeerId(winner.lender), task.type)
        task.log = result.log
        borrowed, wall_ms = self._lease_of(task), self._context.wall_ms(now)
        self._direct.send(PeerId(task.lender), MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
        task.leave("an earlier attempt finished first", wall_ms)
        task.at = winner.swarm
        task.agent = winner.agent
        winner.ended_ms = wall_ms
        winner.cause = "done"
        winner.cause_code = ""
        self._conclude(task, winner, result, now, out)
        self._after_run(task, borrowed, task.run, None, now, out)

    def _never_started(self, task: Task, result: TaskResult, borrowed: BorrowedLease | None) -> bool:
        """Return True if the lender returned the task's first attempt from its backlog without starting it."""
        if borrowed is None or task.run not in borrowed.returnable:
            return False
        return result.lost and result.unstarted and task.attempt == 1

    def _retry_lost(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        if result.trouble:  # the lender pauses its own offer, so `retry_after_s` need not delay other lenders
            delay = self._backoff(task, 0)
        else:
            task.lost += AGENT_LOST
            delay = self._backoff(task, result.retry_after_s)
        self._again(task, result.error, delay, now, out)

    def _suspend(self, task: Task, awaited: Awaited, now: Instant, out: Outbox) -> None:
        """End the attempt without counting it against the task, and keep the task out of the queue until `wake`."""
        subtasks = map(self._store.active, awaited.subtasks)
        waits = [
            *(self.questions.named(task.id, name) is not None for name in awaited.questions),
            *(subtask is not None and subtask.parent == task.id for subtask in subtasks),
        ]
        if not (waits and all(waits)):
            # The wait ended while the result was in transit. It is counted, since an agent could repeat it forever.
            task.lost += NODE_LOST
            self._again(task, SUSPENDED, self._backoff(task, 0), now, out, logged=SUSPENDED)
            return
        task.lost = 0
        self._again(task, SUSPENDED, 0, now, out, logged=SUSPENDED)
        if not task.ended:
            self.queue.discard(task)
            self._context.timers.cancel(("queue", task.id))
            task.not_before_ms = 0
            task.set_waiting(True, self._context.wall_ms(now))
            self.limit_suspension(task, now)
            self._save(task, now, out)
            out.notify(TaskSuspended(task, awaited.questions))

    def limit_suspension(self, task: Task, now: Instant) -> None:
        """Give a suspended task's subtasks its remaining time, once none of them is waiting for an answer.

        The deadline is paused, so the task would otherwise wait forever for a subtask that never ends.
        """

        def passed(then: Instant, out: Outbox) -> None:
            if not self.questions.under(task.id):
                why = Coded(Code.DEADLINE_PASSED, "the task's deadline has passed: it was waiting for a subtask")
                self.terminate(task, TaskState.FAILED, why, then, out)

        if task.is_suspended and task.deadline_ms is not None:
            left = max(SECOND, task.left_ms(self._context.wall_ms(now)) * MILLISECOND)
            self._context.timers.set(("deadline", task.id), now + left, passed)

    def wake(self, task: Task, now: Instant, out: Outbox) -> None:
        """Return a suspended task to the queue. Does nothing for any other task."""
        if task.is_suspended:
            task.set_waiting(False, self._context.wall_ms(now))
            self._enqueue(task, now)
            self._plan_deadline(task, now)
            self._save(task, now, out)
            self._context.timers.set("woken tasks", now + 1, self.may_begin)

    def _retry_elsewhere(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        self._again(task, result.error, 0, now, out)
        if task.keeper and not task.ended:
            self._leave_lender(task, "does not meet the project's requirements", now, out)

    def _retry_failed(self, task: Task, result: TaskResult, now: Instant, out: Outbox) -> None:
        task.retries -= 1
        task.retries_used += 1
        task.lost = 0
        delay = self._backoff(task, result.retry_after_s)
        self._again(task, result.error, delay, now, out, error=error_of(task, result))

    def _conclude(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant, out: Outbox) -> None:
        """End the task with this result."""
        keep_result(task, result)
        self._keep_for_user(task, attempt, result, now)
        task.value_only = not self._direct.knows(PeerId(attempt.lender), Feature.BYTES)
        if not result.is_good:
            self._end(task, TaskState.FAILED, error_of(task, result), now, out)
            return
        if task.cleans_up:
            why = Coded(
                Code.CLEANED_UP, f"task {task.cleans_up[:8]} was cancelled, and its on_cancel handlers have run"
            )
            task.value = None
            self._end(task, TaskState.CANCELLED, why, now, out, why)
            return
        if task.works_on and result.proposal is not None:
            task.change.propose(attempt.lender, result.proposal)
            self._store.save_event(task, Reviewed(state=ReviewState.WAITING.value))
        self._end(task, TaskState.DONE, "", now, out)

    def _after_run(
        self,
        task: Task,
        borrowed: BorrowedLease | None,
        run: str,
        result: TaskResult | None,
        now: Instant,
        out: Outbox,
    ) -> None:
        """Free the lease of a run that has ended, then schedule any queued tasks that can now start."""
        if borrowed is not None:
            self._free(borrowed, run, result, now, out)
            if borrowed.ahead and task.ended:  # no agent has become free, and no task was queued
                return
        self.may_begin(now, out)

    def _has_other_lender(self, task: Task) -> bool:
        """Return True if another suitable lender is left to try.

        A conversation can move to another lender only if this node has the agent's history.
        """
        want = requirements_of(replace(task, keeper="") if task.turn.has_history else task)
        return task.lease is None and bool(self._offers.candidates(want).keys() - set(want.failed))

    def _keep_for_user(self, task: Task, attempt: Attempt, result: TaskResult, now: Instant) -> None:
        """Save details of the last run in the task, for a user who was offline while it ran.

        For example, this records the questions that the agent asked but that nobody answered.
        """
        live = self._store.live(task)
        if attempt.started_ms <= result.ended_ms < self._context.wall_ms(now) - LATE_MS:
            task.finished_ms = result.ended_ms
        if not result.error:
            task.decided_alone = tuple(text for id_, text in live.asked.items() if task.turn.remark(id_) is None)
        if task.repo and task.project is None and not task.works_on and (names := missing_commands(live.lines())):
            task.warn(Code.NO_PROJECT_SETTINGS, NO_SETTINGS.format(", ".join(names[:NAMED_COMMANDS])))

    def _backoff(self, task: Task, retry_after_s: int) -> int:
        """Return the delay before a retry: exponential with jitter, and at least `retry_after_s`."""
        answers = sum(attempt.answered and not attempt.was_suspended for attempt in task.attempts)
        half = min(FIRST_BACKOFF << max(0, answers - 1), LONGEST_BACKOFF) // 2
        return max(half, min(retry_after_s * SECOND, LONGEST_RETRY_AFTER)) + self._context.rng.randbelow(half)

    def _free(self, borrowed: BorrowedLease, run: str, result: TaskResult | None, now: Instant, out: Outbox) -> None:
        """After a run ends, reuse its lease for the next task, or release the lease.

        `result` is None if the run was cancelled and its agent is still stopping.
        """
        others_wait = result is None or result.others_wait
        reuse = result is not None and not (result.lost or others_wait)
        if not self.borrowing.done(borrowed, reuse, now, out, run):
            if not borrowed.run:
                self.borrowing.release(borrowed, now, out, others_wait)
            return
        if borrowed.held is not None and result is not None and result.lost:  # the lease may have ended with the run
            self.borrowing.confirm(borrowed, now, out)
        if not borrowed.run:
            self._run_next(borrowed, None, now, out)
        if result is None or borrowed.held is not None:
            return
        if borrowed.run:
            if not result.error:
                self._send_ahead(borrowed, min(result.room, MAX_AHEAD), now, out)
        elif result.error:
            self.borrowing.release(borrowed, now, out)
        else:
            self.borrowing.linger(borrowed, now, out)

    def _send_ahead(self, borrowed: BorrowedLease, room: int, now: Instant, out: Outbox) -> None:
        """Send up to `room` queued tasks to the lender's backlog (`lender/backlog.py`).

        Stops at the first task that is not allowed to wait in a backlog.
        """
        while len(borrowed.ahead) < room:
            groups = (group for group in self.queue.groups() if self.borrowing.fits(borrowed, group.want))
            task = next((group.tasks[0] for group in groups), None)
            if task is None or task.attempt or not self._run(task, borrowed, now, out):
                return

    def _take_back(self, task: Task, now: Instant, out: Outbox) -> None:
        """Requeue a task that the lender returned from its backlog unstarted.

        The run does not count as an attempt.
        """
        self._step(task, TaskState.QUEUED, out, why="returned to the queue without being started")
        self._provisional_waits_ms.pop(task.id, None)
        task.attempt = 0
        task.attempts = ()
        task.on = None
        task.run = task.lender = task.at = task.agent = ""
        self._enqueue(task, now)
        self._save(task, now, out)

    def _again(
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
    ) -> None:
        """Queue the task for another attempt, or fail it if a retry cannot succeed. `error` is for the log."""
        wall_ms = self._context.wall_ms(now)
        task.leave(cause, wall_ms)
        if useless := self._useless(task):
            final = Coded(code_in(useless), f"{useless}: {task.agent} of {task.at}: {cause}")
            self._end(task, TaskState.FAILED, final, now, out, useless)
            return
        if self._may_be_running(task) and not cut_off:
            self._measure_attempt(task)
        if task.state is TaskState.RUNNING:
            self._step(task, TaskState.QUEUED, out, why=logged[:SUMMARY], **identify_error(error))
        if cut_off:
            self._cut_off[task.id] = task
        else:
            self._cut_off.pop(task.id, None)
            task.on = None
        live = self._store.live(task)
        live.permille = 0
        live.note = ""
        task.not_before_ms = wall_ms + delay // MILLISECOND
        self._enqueue(task, now, delay)
        self._save(task, now, out)

    def _may_be_running(self, task: Task) -> bool:
        return task.state is TaskState.RUNNING or task.id in self._cut_off

    def _measure_attempt(self, task: Task) -> None:
        """Record the task's last attempt in the metrics, once it can no longer resume or be returned unstarted."""
        if (waited_ms := self._provisional_waits_ms.pop(task.id, None)) is not None:
            self.metrics.record_wait(task, waited_ms)
        self.metrics.record_run(task)

    def _useless(self, task: Task) -> str:
        if task.lost >= MAX_LOST:
            return Coded(Code.ATTEMPTS_LOST, "several consecutive attempts ended without a result; the last one")
        if task.lease is not None and self.borrowing.find(task.lease) is None:
            return LEASE_ENDED
        if task.budget.micro_usd_left == 0:
            return Coded(
                task.budget.limit_code, "the spending limit is used up, so there is no budget for another attempt"
            )
        if task.budget.tokens_left == 0:
            return Coded(Code.OUT_OF_TOKENS, "the token limit is used up, so there is no budget for another attempt")
        return ""

    # the end of a task

    def terminate(self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox) -> None:
        """End a task from the borrower's side, and cancel its run at the lender."""
        if task.ended:
            return
        borrowed = self._lease_of(task)
        self._end(task, state, error, now, out, coded(error).code)  # the error message may quote another task
        if borrowed is not None:
            self._store.commit(now, out)
            self._direct.send(borrowed.lender, MessageType.TASK_CANCEL, TaskCancel(run=task.run), now, out)
            self._free(borrowed, task.run, None, now, out)
            self.may_begin(now, out)

    def _end(
        self, task: Task, state: TaskState, error: str, now: Instant, out: Outbox, logged: str = REPORTED
    ) -> None:
        had_open_attempt = self._may_be_running(task)
        self._keep_progress(task, state)
        if error:
            self._step(task, state, out, why=logged[:SUMMARY], **identify_error(error))
        else:
            self._step(task, state, out)
        task.close(error, self._context.wall_ms(now))
        self._context.timers.cancel(("deadline", task.id))
        self._context.counters[f"tasks_{state.lower()}"] += 1
        self.metrics.record_outcome(task)
        if had_open_attempt:
            self._measure_attempt(task)
        self._store.save(task, now)
        self.count_attempt(task, NO_USAGE, now)
        self.charge(task, NO_USAGE, now, out)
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
            self.terminate(child, TaskState.CANCELLED, ORPHANED, now, out)


def _needs_steps(attempt: Attempt) -> bool:
    """Return True if an attempt shows that its worker uses steps, even if it has stored none."""
    return attempt.was_suspended or attempt.cause_code == Code.LENDER_TOO_OLD


def _awaits_newer_lender(task: Task, result: TaskResult) -> bool:
    """Return True if the task moved or failed over to a lender that is too old. Its earlier lender can return."""
    return code_in(result.error) == Code.LENDER_TOO_OLD and any(one.lender != task.lender for one in task.attempts)
