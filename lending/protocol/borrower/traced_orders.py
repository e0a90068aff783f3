"""Adds a task's trace context to the order for one of its attempts."""

from __future__ import annotations

from msgspec.structs import replace

from lending.protocol.borrower.task import Task
from lending.protocol.messages import MAX_VALUE, TaskOrder
from lending.protocol.tracing import RunTrace
from wire import cbor


def with_trace(order: TaskOrder, task: Task, queued_ms: int) -> TaskOrder:
    """Return the order with its trace context, unless that could make the message too large to send.

    A lender that predates the field ignores it.
    """
    if task.trace_context is None:
        return order
    traced = replace(order, trace=RunTrace(*task.trace_context, task.attempt, queued_ms))
    return traced if len(cbor.encode_struct(traced)) <= MAX_VALUE else order
