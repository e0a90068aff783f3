"""A worker tells its node about slow steps and retries, and about no others."""

from __future__ import annotations

from queue import Queue

import pytest

from zenmesh.agent.attempt import step_reports
from zenmesh.agent.attempt.hooks import Hooks
from zenmesh.agent.attempt.lifetime import Attempt
from zenmesh.testing import attempts, run_worker

PATIENCE_S = 30


@pytest.fixture
def next_report(monkeypatch):
    """Return a function that waits for the next `steps` message, and returns its names and `retry` flags."""
    reports, send = Queue(), Attempt.send

    def intercept(attempt: Attempt, op: str, **members: object) -> None:
        reports.put(members["value"]) if op == "steps" else send(attempt, op, **members)

    monkeypatch.setattr(Attempt, "send", intercept)
    monkeypatch.setattr(attempts._TestHooks, "reporting", Hooks.reporting)
    monkeypatch.setattr(step_reports, "CHECK_EVERY_S", 0.005)
    return lambda: [[step["name"], step["retry"]] for step in reports.get(timeout=PATIENCE_S)]


@pytest.mark.parametrize("kind", ["step", "once-only step", "action"])
def test_a_step_that_blocks_its_event_loop_is_reported_until_it_ends(kind: str, next_report, monkeypatch) -> None:
    monkeypatch.setattr(step_reports, "SLOW_S", 0)
    seen = []

    async def block() -> None:
        seen.append(next_report())

    async def work(task) -> None:
        if kind == "action":
            await task.once_async("fetch", block)
        else:
            await task.step_async("fetch", block, once=kind != "step")
        seen.append(next_report())

    run_worker(work, None)
    assert seen == [[["fetch", False]], []]


def test_a_retry_is_reported_but_not_the_quick_step_around_it(next_report, monkeypatch) -> None:
    monkeypatch.setattr(step_reports, "SLOW_S", 3600)
    errors = [OSError("500")]

    def crm() -> object:
        if errors:
            raise errors.pop()
        return next_report()

    run = run_worker(lambda task: task.step("outer", lambda: task.step("crm", crm, retries=1)), None)
    assert run.result == [["crm", True]]
