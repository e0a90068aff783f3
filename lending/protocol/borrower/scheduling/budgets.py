"""Reserves and charges the budgets of the borrower's tasks.

An abandoned run may continue to spend tokens and money. A run therefore receives its task's budget in portions. Each
portion stays reserved until the run reports it as spent, or ends and reports its final usage.
"""

from __future__ import annotations

from contextlib import suppress

from lending.protocol.borrower.notices import TaskCharged
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.steps.started_limits import payers
from lending.protocol.costs.spending import NO_USAGE, Allowance, Limits, Usage
from lending.protocol.effects.archive_io import Search
from mesh.protocol.outbox import Outbox
from wire.errors import StoreError
from wire.time import Instant

# How many of the newest turns are read to compute a conversation's spending. Each turn records the total of the turns
# before it.
COUNTED_TURNS = 1000


class TaskBudgets:
    """Accounts for the spending that one task shares with others: its parents, earlier turns and requester."""

    def __init__(self, store: TaskStore) -> None:
        self._store = store

    def reserve(self, task: Task, *, in_parts: bool = True) -> None:
        """Reserve the next portion of a task's budget for its current run. Subtasks share their parent's budget."""
        parents = (one for one in (task, *payers(self._store, task)) if one.subtasks and not one.comparison)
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
            if part.run != run and any(one is parent for one in (task, *payers(self._store, task)))
        )
        return Allowance(parent.budget.tokens_left, parent.budget.micro_usd_left).after(sum(held, NO_USAGE))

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
