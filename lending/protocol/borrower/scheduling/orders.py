"""Builds and sends the TASK message that starts an attempt."""

from __future__ import annotations

import dataclasses
from contextlib import suppress

from msgspec.structs import replace

from lending.protocol.borrower.api.waiters import AttachedClients
from lending.protocol.borrower.leases.lease import BorrowedLease
from lending.protocol.borrower.leases.offers import ReceivedOffers
from lending.protocol.borrower.records.attempt import last_schema
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.records.task import Task
from lending.protocol.borrower.scheduling.budgets import TaskBudgets
from lending.protocol.borrower.scheduling.queue import Group
from lending.protocol.common.tracing import RunTrace
from lending.protocol.messages.permits import with_permit
from lending.protocol.messages.task_messages import MAX_AHEAD_INPUT, MAX_VALUE, TaskOrder
from mesh.protocol.core.context import Context
from mesh.protocol.core.direct import Direct
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.errors import StoreError
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType


class TaskOrders:
    """Completes a task's order for the lender that will run it."""

    def __init__(
        self, context: Context, direct: Direct, store: TaskStore, offers: ReceivedOffers, attendance: AttachedClients
    ) -> None:
        self._context = context
        self._direct = direct
        self._store = store
        self._offers = offers
        self._attendance = attendance
        self._budgets = TaskBudgets(store)

    def build(self, task: Task, borrowed: BorrowedLease, group: Group | None, now: Instant) -> TaskOrder:
        """Return the order for the task's next run. `group` is the task's group in the queue."""
        # A cancelled turn may have reported more usage since this task was submitted. If the archive cannot be read,
        # the total computed at submission is used.
        with suppress(StoreError):
            self._budgets.count_turns(task)
        if (tools := self._gets_project_tools(task, borrowed.lender, now)) != task.options.project_tools:
            task.options = dataclasses.replace(task.options, project_tools=tools)
        if self._context.links.runs_previous_release(borrowed.lender):
            # That lender drops all hints, and a replay must receive the same values as this run. A task that has
            # started with hints is never sent there.
            task.input_hints = None
        order = task.order(self._context.wall_ms(now), ahead=bool(borrowed.run))
        if not task.code_revision:
            order = replace(order, code_revision=self._offers.revision_of(borrowed.lender, task.type))
        if order.cleanup or self._store.has_history(task):
            order = replace(order, has_history=True)
        if group is not None and group.want.is_resumed:
            order = replace(order, is_resumed=True)
        # The input is checked only if there is a better lender to wait for.
        if (began := last_schema(task.attempts)) and group is not None and self._offers.has_schema(group.want, began):
            order = replace(order, began=began)
        if task.change.is_later_request:
            order = self._for_later_request(task, order)
        if task.saved_progress:
            order = replace(order, checkpoint=order.checkpoint or task.turn.progress_for(borrowed.lender))
        return order

    def send(
        self, task: Task, order: TaskOrder, borrowed: BorrowedLease, queued_ms: int, now: Instant, out: Outbox
    ) -> None:
        """Reserve a budget for the run, save the task, and send the signed task order to the lender."""
        order = _with_trace(order, task, queued_ms)
        self._budgets.reserve(task)
        order = replace(order, allowance=task.budget.allowance)
        self._store.save(task, now)
        if task.keeper or task.checkpoint or task.reserved or task.works_on or task.terms.session or task.lost_nodes:
            self._store.commit(now, out)  # otherwise a crash could repeat the turn or its cost, or go uncounted
        order = replace(order, lease=borrowed.lease.id, run=task.run, attached_s=self._attendance.left_s(task, now))
        permitted = [swarm.hex() for swarm in self._offers.permitted(task)]
        is_local = borrowed.lender == self._context.me.peer
        order = with_permit(self._context, order, task.type, permitted, task.budget_milli, now, is_local=is_local)
        self._direct.send(borrowed.lender, MessageType.TASK, order, now, out)

    def _for_later_request(self, task: Task, order: TaskOrder) -> TaskOrder:
        """Link the order of a conversation's later change request to the previous request."""
        with suppress(StoreError):
            first = self._store.get(task.change.request_id) or task
            if (previous := self._store.get(first.continues)) is not None:
                return replace(order, continues=previous.change.request_id)
        return order

    def _gets_project_tools(self, task: Task, lender: PeerId, now: Instant) -> bool:
        """Return True if the agent should be given the tools for contacting other projects.

        The tools are provided if the task has permission to send questions to a project, or if a user is attached who
        can approve such questions. Once a turn has the tools, later turns keep them.
        """
        if not self._offers.coding_agent(lender, task.type):
            return False
        if task.askable or task.options.project_tools:
            return True
        is_attended = task.repo and not task.parent and self._attendance.left_s(task, now) > 0
        return is_attended and any(offer.project for _, offer in self._offers)


def with_state(order: TaskOrder, state: bytes) -> TaskOrder:
    """Return the order with its session's state, unless that could make the message too large to send or queue."""
    if not state or (order.ahead and len(order.input) + len(state) > MAX_AHEAD_INPUT):
        return order
    return _if_it_fits(replace(order, session_state=state), order)


def _with_trace(order: TaskOrder, task: Task, queued_ms: int) -> TaskOrder:
    """Return the order with its trace context, unless that could make the message too large to send."""
    if task.trace_context is None:
        return order
    return _if_it_fits(replace(order, trace=RunTrace(*task.trace_context, task.attempt, queued_ms)), order)


def _if_it_fits(larger: TaskOrder, order: TaskOrder) -> TaskOrder:
    return larger if len(cbor.encode_struct(larger)) <= MAX_VALUE else order
