"""Decides where the next turn of a conversation continues: at which lender, and from which checkpoint."""

from __future__ import annotations

from lending.protocol.borrower.leases.offers import ReceivedOffers, Requirements
from lending.protocol.borrower.records.attempt import LAST
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.control import TaskControl
from lending.protocol.borrower.scheduling.queue import Queue
from lending.protocol.commands.task_commands import TaskState
from lending.protocol.messages.task_messages import LeaseRefusal
from mesh.protocol.core.context import Context
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import MILLISECOND, Instant, seconds
from zenmesh.codes import Code, Coded

CHECKPOINT_WITHIN = seconds(120)  # how long clients and the next turn wait for a checkpoint after a cancellation
SKIPPED_TURNS = 100  # the most turns in a row that `origin` skips because they never reached an agent


class Continuations:
    """Keeps a queued turn with its conversation when the conversation moves or a checkpoint arrives late."""

    def __init__(
        self, context: Context, store: TaskStore, offers: ReceivedOffers, queue: Queue, tasks: TaskControl
    ) -> None:
        self._context = context
        self._store = store
        self._offers = offers
        self._queue = queue
        self._tasks = tasks

    def awaits_checkpoint(self, task: Task, now: Instant) -> bool:
        """Return True if this node recently terminated the task, and the run's final checkpoint may still arrive."""
        if not (task.ended and task.attempts) or task.attempts[-1].answered:
            return False
        recent = 0 <= self._context.wall_ms(now) - task.ended_ms < CHECKPOINT_WITHIN // MILLISECOND
        saves = self._offers.coding_agent(PeerId(task.lender), task.type)
        return recent and bool(saves) and task.turn.takes(task.lender, task.run, LAST)

    def origin(self, turn: Task) -> Task:
        """Return the most recent turn that ran on an agent, searching backwards from the ended turn `turn`.

        That turn holds the agent's latest work. It is `turn` itself, unless `turn` ended before it reached an agent.
        """
        for _ in range(SKIPPED_TURNS):
            if turn.attempts or (before := self._store.get(turn.continues)) is None:
                break
            turn = before
        return turn

    def pass_checkpoint(self, task: Task, now: Instant, out: Outbox) -> None:
        """Give the checkpoint of the ended turn `task` to the unstarted turns that follow it."""
        for turn in self._store.all_active():
            if turn.continues and not turn.attempts and self.origin(turn).id == task.id:
                self._pass_work(task, turn, now, out)

    def _pass_work(self, ended: Task, later: Task, now: Instant, out: Outbox) -> None:
        """Make the unstarted turn `later` start from the checkpoint of the turn `ended`."""
        later.turn.start_from(ended)
        later.keeper = ended.keeper or later.keeper
        if later.keeper or later.turn.has_history:
            later.withdraw_warning(Code.NO_HISTORY)
        if not self.awaits_checkpoint(ended, now):
            self._tasks.enqueue(later, now)
        self._tasks.save(later, now, out)

    def leave_lender(self, task: Task, why: str, now: Instant, out: Outbox) -> None:
        """Let a turn run at any lender, starting from its conversation's checkpoint."""
        name = self._context.name_of_peer(PeerId(task.keeper))
        task.keeper = ""
        task.warn(
            Code.CONVERSATION_MOVED,
            f"{name} {why}, so the conversation will resume from its checkpoint at another lender",
        )
        self._tasks.enqueue(task, now)
        self._tasks.save(task, now, out)

    def declined(self, want: Requirements, refusal: LeaseRefusal | None, now: Instant, out: Outbox) -> None:
        """Handle a refused lease request, if it was sent to the lender of the task's conversation."""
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

    def _follow_conversation(self, task: Task, refusal: LeaseRefusal, now: Instant, out: Outbox) -> None:
        """Handle a refusal from a lender that no longer has the task's conversation."""
        if refusal.moved_to:
            self.relocate(task, PeerId(refusal.moved_to), now)
        elif refusal.gone and task.turn.has_history:
            self.leave_lender(task, "no longer has this conversation", now, out)
        elif refusal.gone:
            name = self._context.name_of_peer(PeerId(task.keeper))
            why = f"the conversation is no longer available at {name}: start a new one by omitting --continue"
            self._tasks.terminate(task, TaskState.FAILED, Coded(Code.CONVERSATION_LOST, why), now, out)

    def relocate(self, task: Task, lender: PeerId, now: Instant) -> None:
        """Record that a conversation migrated while no turn was running. `task` must be fully loaded."""
        task.keeper = lender
        self._store.save(task, now)
        if self._queue.group_of(task) is not None:
            self._tasks.enqueue(task, now, 50 * MILLISECOND)  # delayed, since two lenders may redirect in a loop
