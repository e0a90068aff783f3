"""Completes the order of a task that an earlier release stored. Only the lender has the reviews that this needs."""

from __future__ import annotations

from collections.abc import Iterable

from lending.protocol.coding.lender.project.review import Review
from lending.protocol.messages.task_messages import TaskOrder


def complete_builds_on(order: TaskOrder, reviews: Iterable[Review]) -> tuple[str, ...]:
    """Return the conversations that an order builds on. A task that 0.4 stored lists only its direct dependencies."""
    direct = {one.task for one in order.after.earlier} if order.after else set()
    return *order.builds_on, *(one.draft.conversation for one in reviews if one.draft.task in direct)
