"""Tells the node which steps are slow or are being retried, so that `task show` and the metrics can name them.

A thread sends the reports, so a step that blocks its event loop is reported too. A quick step causes no message.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import Context
from dataclasses import dataclass
from time import monotonic

from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.agent_contract import MAX_REPORTED_STEPS
from zenmesh.forking import new_lock

SLOW_S = 2.0  # a step's first try is reported at this age
CHECK_EVERY_S = 0.5

_Report = list[tuple[str, float, bool]]  # the fields of each `Try`


@dataclass(eq=False)
class Try:
    """One try of a step, including the backoff before it."""

    name: str
    starts_at: float
    is_retry: bool

    @classmethod
    def after(cls, name: str, backoff_s: float = 0) -> Try:
        """Return a try that starts after `backoff_s`. Only a retry has a backoff."""
        return cls(name, monotonic() + backoff_s, is_retry=backoff_s > 0)

    def end_backoff(self) -> None:
        self.starts_at = monotonic()


class StepReporter:
    """Reports the steps of all the attempts in a process. Its thread exits while there are none."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self._tries: dict[Try, Attempt] = {}
        self._has_thread = False
        self._sent: dict[Attempt, _Report] = {}  # only the thread uses this

    @contextmanager
    def track(self, attempt: Attempt, one: Try) -> Iterator[None]:
        """Count a try as in progress until the block ends."""
        with self._lock:
            self._tries[one] = attempt
            had_thread, self._has_thread = self._has_thread, True
        try:
            if not had_thread:
                self._start_thread()
            yield
        finally:
            with self._lock:
                del self._tries[one]

    def _start_thread(self) -> None:
        try:
            thread = threading.Thread(target=self._run, name="zenmesh steps", daemon=True)
            Context().run(thread.start)  # on behalf of no task
        except RuntimeError:  # the process has too many threads, which must not fail the step
            self._has_thread = False

    def _run(self) -> None:
        never = threading.Event()  # unlike an imported `sleep`, this cooperates with gevent
        while not never.wait(CHECK_EVERY_S):
            with self._lock:
                tries = dict(self._tries)
                if not (tries or self._sent):
                    self._has_thread = False
                    return
            self._send_changes(tries)

    def _send_changes(self, tries: dict[Try, Attempt]) -> None:
        reports: dict[Attempt, _Report] = {}
        for one in sorted(tries, key=lambda one: (not one.is_retry, one.starts_at)):
            is_notable = one.is_retry or monotonic() - one.starts_at >= SLOW_S
            if is_notable and len(report := reports.setdefault(tries[one], [])) < MAX_REPORTED_STEPS:
                report.append((one.name, one.starts_at, one.is_retry))
        for attempt in {**self._sent, **reports}:
            if reports.get(attempt) != self._sent.get(attempt):
                _send(attempt, reports.get(attempt, []))
        self._sent = reports


def _send(attempt: Attempt, report: _Report) -> None:
    # The lock keeps the report from following the attempt's result, and being taken for one of the next attempt.
    with attempt.changes, suppress(OSError, ValueError):  # the node has closed the pipe
        if not attempt.is_stopping:
            now = monotonic()
            value = [{"name": name, "age_ms": round(1000 * (now - at)), "retry": retry} for name, at, retry in report]
            attempt.send("steps", value=value)


STEP_REPORTER = StepReporter()
