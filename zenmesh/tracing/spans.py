"""Creates spans with the application's OpenTelemetry SDK.

zenmesh never imports OpenTelemetry first. If the application has not imported it, these functions do nothing.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from zenmesh.tracing.headers import normalize_headers

Attributes = Mapping[str, object]


def trace_api() -> Any:
    """Return the module `opentelemetry.trace` if the application has imported it, and otherwise None."""
    module = sys.modules.get("opentelemetry.trace")
    return module if hasattr(module, "get_tracer") else None  # another thread may still be importing it


def start_span(name: str, attributes: Attributes, kind: str = "INTERNAL", **options: object) -> Any:
    """Start a span without making it current. `trace_api` must be available."""
    api = trace_api()
    return api.get_tracer("zenmesh").start_span(name, kind=api.SpanKind[kind], attributes=attributes, **options)


@contextmanager
def span(name: str, attributes: Attributes, kind: str = "INTERNAL") -> Iterator[Any]:
    """Run the block in a child of the current span, and yield that child, or None without OpenTelemetry.

    A cancellation or a suspension is not an `Exception`, so it does not mark the span as failed.
    """
    if (api := trace_api()) is None:
        yield None
        return
    started = start_span(name, attributes, kind)
    with api.use_span(started, end_on_exit=True, record_exception=False, set_status_on_exception=False):
        try:
            yield started
        except Exception as error:
            mark_failed(started, error)
            raise


def mark_failed(failed: Any, error: BaseException) -> None:
    """Record only the error's type, because its message and traceback may quote the task's input."""
    api, name = trace_api(), type(error).__name__
    failed.set_attribute("error.type", name)
    failed.set_status(api.Status(api.StatusCode.ERROR, name))


def current_headers() -> dict[str, str]:
    """Return the current span's `traceparent` and `tracestate`, or an empty dictionary if there is no span."""
    if trace_api() is None:
        return {}
    carrier: dict[str, str] = {}
    _propagator().inject(carrier)
    if (headers := normalize_headers(carrier.get("traceparent", ""), carrier.get("tracestate", ""))) is None:
        return {}
    return {"traceparent": headers[0], "tracestate": headers[1]}


def remote_context(traceparent: str, tracestate: str) -> Any:
    """Return a context whose current span is the remote parent. If the headers are invalid, it has no span."""
    from opentelemetry.context import Context

    return _propagator().extract({"traceparent": traceparent, "tracestate": tracestate}, Context())


def _propagator() -> Any:
    """Return the W3C propagator. The application's global one would also send baggage to other members."""
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    return TraceContextTextMapPropagator()
