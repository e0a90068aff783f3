"""A worker waits for its spans to be exported, unless the collector is down."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest
import trio

from zenmesh.agent.process import span_export


@pytest.mark.parametrize("is_async", [False, True])
def test_flushing_pauses_after_a_timeout_and_then_resumes(monkeypatch, is_async):
    is_up, flushes, clock = threading.Event(), [], SimpleNamespace(monotonic=lambda: 1000)
    provider = SimpleNamespace(force_flush=lambda: flushes.append(is_up.wait()))
    monkeypatch.setattr(span_export, "trace_api", lambda: SimpleNamespace(get_tracer_provider=lambda: provider))
    monkeypatch.setattr(span_export, "time", clock)
    export = span_export.SpanExport()
    flush = (lambda: trio.run(export.flush_async)) if is_async else export.flush

    monkeypatch.setattr(span_export, "WAIT_S", 0.01)
    flush()
    monkeypatch.setattr(span_export, "WAIT_S", 3600)
    flush()  # this would hang unless flushing had paused
    assert not flushes

    is_up.set()
    clock.monotonic = lambda: 1031
    flush()
    before = len(flushes)
    flush()
    assert 0 < before == len(flushes) - 1
