"""The spans of one attempt at a task: the time in the borrower's queue, and the run of the agent's function.

Nodes do not use OpenTelemetry, so the worker also records the queue's span, from a timestamp in the task.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Any

from zenmesh.agent.errors import Interrupted, unwrap_group
from zenmesh.agent.process.connection import encode_message
from zenmesh.agent.process.span_export import EXPORT
from zenmesh.agent.task import Task
from zenmesh.tracing.spans import mark_failed, remote_context, start_span, trace_api


class AttemptSpan:
    """Starts an attempt's span, and makes it the current span. Without OpenTelemetry, this does nothing."""

    def __init__(self, task: Task) -> None:
        self._task = task
        self._span: Any = None
        self._token: Any = None
        if trace_api() is None:
            return
        trace, type_, now_ns = task._trace, os.environ.get("ZENMESH_TYPE", ""), time.time_ns()
        parent = remote_context(trace.get("traceparent", ""), trace.get("tracestate", ""))
        attributes: dict[str, object] = {
            "zenmesh.task.type": type_,
            "zenmesh.task.id": task.id,
            "zenmesh.task.key": task.key,
            "zenmesh.task.caller": task.caller,
        }
        if "attempt" in trace:
            attributes["zenmesh.task.attempt"] = trace["attempt"]
        if queued_ms := trace.get("queued_ms"):
            began_ns = min(queued_ms * 1_000_000, now_ns)  # the borrower's clock may be ahead
            start_span(f"queue {type_}", attributes, context=parent, start_time=began_ns).end(now_ns)
        self._span = start_span(f"run {type_}", attributes, "CONSUMER", context=parent, start_time=now_ns)
        self.activate()

    def activate(self) -> None:
        """Make this the current span in the caller's context."""
        if self._span is not None:
            from opentelemetry import context

            self._token = context.attach(trace_api().set_span_in_context(self._span))

    def finish(self, value: object = None, error: BaseException | None = None) -> None:
        """End the span with the function's result or exception, and wait for the export."""
        if self._end(value, error):
            EXPORT.flush()

    async def finish_async(self, get_result: Callable[[], object]) -> None:
        """Like `finish`, but without blocking the event loop. `get_result` returns the result or raises."""
        if self._span is None:
            return
        value, failure = None, None
        try:
            value = get_result()
        except BaseException as error:
            failure = error
        if self._end(value, failure):
            await EXPORT.flush_async()

    def _end(self, value: object, error: BaseException | None) -> bool:
        """Return True if a span was recorded."""
        if self._span is None or os.getpid() != self._task._attempt.pid:
            return False
        from opentelemetry import context

        context.detach(self._token)
        if is_recording := bool(self._span.is_recording()):
            self._span.set_attribute("zenmesh.attempt.outcome", self._record_outcome(value, error))
        self._span.end()
        return is_recording

    def _record_outcome(self, value: object, error: BaseException | None) -> str:
        if self._task.suspended:
            return "suspended"
        if (error := error or _encoding_error(value)) is None:
            return "done"
        leaves = unwrap_group(error)
        if self._task._attempt.is_interrupted and any(isinstance(one, (Interrupted, SystemExit)) for one in leaves):
            return "interrupted"
        mark_failed(self._span, leaves[0])
        return "failed"


def _encoding_error(value: object) -> Exception | None:
    """Return the exception with which the task fails if its result cannot be sent."""
    try:
        encode_message("result", {"value": value})
    except Exception as error:
        return error
    return None
