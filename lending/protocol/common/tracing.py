"""The trace context that a borrower sends with a run, and that the lender passes on to its agent.

Nodes create no spans. The context is not part of a task's requirements, digest or permit, so it never affects where a
task runs or which task a key refers to.

The adapter imports this module inside its sandbox, where `wire` is not available.
"""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from zenmesh.tracing.headers import MAX_PARENT, MAX_STATE

_PRINTABLE = r"^[ -~]*\Z"


class RunTrace(Struct, frozen=True, array_like=True):
    """The W3C trace context of a task, and what an agent needs to record the spans of one attempt."""

    traceparent: Annotated[str, Meta(max_length=MAX_PARENT, pattern=_PRINTABLE)]
    tracestate: Annotated[str, Meta(max_length=MAX_STATE, pattern=_PRINTABLE)]
    attempt: Annotated[int, Meta(ge=1, le=1 << 32)]
    queued_ms: Annotated[int, Meta(ge=0, le=1 << 53)]  # when the attempt began to wait, by the borrower's clock

    def for_agent(self, *, is_first_start: bool) -> dict[str, object]:
        """Return the `trace` field of the `task` message. A run that restarts after a move has not queued again."""
        fields = {"traceparent": self.traceparent, "tracestate": self.tracestate, "attempt": self.attempt}
        return fields | ({"queued_ms": self.queued_ms} if is_first_start else {})

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables in which OpenTelemetry expects a process's trace context."""
        return {"TRACEPARENT": self.traceparent, "TRACESTATE": self.tracestate}
