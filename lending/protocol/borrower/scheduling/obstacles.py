"""Explains why a queued task cannot start or be retried, or why it should move to another lender."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.leases.borrowing import Borrowing
from lending.protocol.borrower.leases.offers import NAMED_HAVE_LEFT, ONLY_OWN, ReceivedOffers, Requirements
from lending.protocol.borrower.records.attempt import MAX_LOST, MAX_LOST_NODES
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.queue import Group, requirements_of
from lending.protocol.commands.task_commands import TaskState
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from wire.ids import PeerId
from wire.time import Instant, seconds
from zenmesh.codes import Code, Coded

LEAVE_LENDER_AFTER = seconds(6)  # before a conversation leaves a lender that is not reachable
LEAVE_LENDER_FAILURES = 2  # failed attempts before a turn leaves the lender that has its workspace
LENDER_GONE = seconds(120)  # a turn without a deadline waits this long for the lender of its conversation
LEASE_ENDED = Coded(Code.LEASE_ENDED, "the lease specified for this task has ended")


def _movable(group: Group) -> Requirements:
    """Return the requirements, without the pinned lender if another lender could continue the conversation."""
    task = group.tasks[0]
    return requirements_of(replace(task, keeper="")) if task.turn.has_history else group.want


class Obstacles:
    """Changes no state. Each `why_` method returns "" if there is no obstacle."""

    def __init__(
        self, context: Context, direct: Direct, borrowing: Borrowing, store: TaskStore, offers: ReceivedOffers
    ) -> None:
        self._context = context
        self._direct = direct
        self._borrowing = borrowing
        self._store = store
        self._offers = offers

    def why_waiting(self, group: Group) -> str:
        return self._borrowing.why_waiting(group.want, _movable(group)) + self._remedy(group.want)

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

    def lender_is_away(self, want: Requirements) -> bool:
        """Return True if a task is waiting for a lender that is currently unavailable.

        This is the case if the conversation is pinned to an unreachable lender. It is also the case if lenders offer
        the requested agent type, but none of them runs the coding agent that the conversation needs, or has
        the schema that the task requires.
        """
        if self._offers.why_no_schema(want):
            return True
        if want.pinned_lender:
            return not self._direct.reaches(PeerId(want.pinned_lender))
        if not want.coding_agent or self._offers.matching(want):
            return False
        return bool(self._offers.matching(want._replace(coding_agent="")))

    def why_elsewhere(self, group: Group) -> str:
        """Return why a conversation should move from its current lender to another, or "" if it should stay."""
        task, lender = group.tasks[0], PeerId(group.want.pinned_lender)
        if not (lender and task.turn.has_history):
            return ""
        if task.lease is not None:
            borrowed = self._borrowing.find(task.lease)
            if borrowed is not None and borrowed.lender != lender:
                return "is not the lender of the specified lease"
            return ""
        if (swarm := self._swarm_of(lender)) is None:
            return "has left the federation"
        if not task.admits(swarm):
            return "is not among the swarms specified with --to"
        others = self._offers.candidates(_movable(group))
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

    def why_impossible(self, group: Group, now: Instant) -> str:
        context, task = self._context, group.tasks[0]
        if task.lease is not None and self._borrowing.find(task.lease) is None:
            return LEASE_ENDED
        expected = (*(member.swarm for member in context.chain.members()), *context.may_follow.values())
        if task.swarms and not any(swarm in task.swarms for swarm in expected):
            return NAMED_HAVE_LEFT
        if context.is_out() and not self._offers.matching(group.want):
            return ONLY_OWN
        if self._offers.are_complete(now) and (why := self._offers.why_paused_indefinitely(_movable(group))):
            return why
        if group.absent >= LENDER_GONE and (why := self._offers.why_no_schema(group.want)):  # no rollback has come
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

    def why_no_retry(self, task: Task) -> str:
        if task.lost_nodes >= MAX_LOST_NODES:
            why = f"the node running the task was lost in {MAX_LOST_NODES} consecutive attempts"
            return Coded(Code.ATTEMPTS_LOST, f"{why} (if the task exhausts its memory, set memory_mib); the last one")
        if task.lost >= MAX_LOST:
            return Coded(Code.ATTEMPTS_LOST, "several consecutive attempts ended without a result; the last one")
        if task.lease is not None and self._borrowing.find(task.lease) is None:
            return LEASE_ENDED
        if task.budget.micro_usd_left == 0:
            return Coded(
                task.budget.limit_code, "the spending limit is used up, so there is no budget for another attempt"
            )
        if task.budget.tokens_left == 0:
            return Coded(Code.OUT_OF_TOKENS, "the token limit is used up, so there is no budget for another attempt")
        return ""
