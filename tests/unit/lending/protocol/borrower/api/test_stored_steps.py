"""`task/steps` returns each record once, in pages."""

from __future__ import annotations

from base64 import b64decode

from lending.protocol.borrower.api import stored_steps
from lending.protocol.borrower.api.stored_steps import ReadSteps
from lending.protocol.effects.agent_io import Mode
from tests.support.borrower import ask, pool, sim_of
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from zenmesh.agent_contract import page_name


def test_the_history_is_read_before_the_results(monkeypatch) -> None:
    monkeypatch.setattr(stored_steps, "PAGE_RECORDS", 2)
    worker = Worker(*sim_of({"beta": (pool(mode=Mode.LINES),)}))
    for name, value in (("b", b"1"), ("a", b"2"), (page_name(0), b"3")):
        worker.put(name, value)
    first = ask(worker.sim, "alpha", ReadSteps(task=worker.task["id"]))
    last = ask(worker.sim, "alpha", ReadSteps(task=worker.task["id"], after=first["next"]))
    steps = [(one["name"], b64decode(one["value"]), one["index"]) for one in first["steps"] + last["steps"]]
    assert (steps, last["next"]) == ([(page_name(0), b"3", 2), ("a", b"2", 1), ("b", b"1", 0)], None)
