"""Wraps a submission in a span, and adds that span's trace context to the request."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from zenmesh.tracing.spans import current_headers, span

Fields = Mapping[str, object]


def submit_traced(send: Callable[[Fields], dict[str, Any]], fields: Fields) -> dict[str, Any]:
    """Call `send` with the fields of a submission, and return its result."""
    type_ = str(fields.get("type", ""))
    with span(f"submit {type_}".rstrip(), {"zenmesh.task.type": type_}, "PRODUCER") as submission:
        if not (headers := current_headers()):
            return send(fields)
        result = send({**headers, **fields})
        if "tasks" in result:
            submission.set_attribute("zenmesh.task.count", len(result["tasks"]))
        else:
            submission.set_attribute("zenmesh.task.id", result["id"])
        return result
