"""Warns about a spending limit that the task's lender cannot enforce."""

from __future__ import annotations

from collections.abc import Iterable

from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.task import Task
from lending.protocol.messages.task_messages import Offer
from mesh.protocol.core.context import Context
from wire.ids import PeerId
from zenmesh.codes import Code


def warn_of_unenforced_limit(task: Task, lenders: Iterable[PeerId], offers: ReceivedOffers, context: Context) -> None:
    """Add a warning to a task that has a spending limit, if none of `lenders` can enforce it."""
    if task.budget.tokens_left is None and task.budget.micro_usd_left is None:
        return
    peers = list(lenders)
    if peers and all(_ignores_limit(offers.of(peer, task.type), task) for peer in peers):
        names = ", ".join(sorted(map(context.name_of_peer, peers)))
        text = (
            f"the spending limit does not cover this agent's own model calls, because {task.type} has no model"
            f" gateway at {names}. To add one, the lender can use the --model-api option of `zenmesh lend`"
        )
        task.warn(Code.LIMIT_UNENFORCED, text)
    elif len(task.attempts) == 1:  # the offers may have changed since the task was submitted
        task.withdraw_warning(Code.LIMIT_UNENFORCED)


def _ignores_limit(offer: Offer | None, task: Task) -> bool:
    if offer is None or not offer.unmetered:
        return False
    # An agent that has no network can spend only through its subtasks, and the limit does apply to those.
    return not (offer.hosts == () and (offer.hosted or task.subtask_depth))
