"""Repeating an answer succeeds, and never answers another question."""

from __future__ import annotations

import pytest

from lending.protocol.borrower.questions.service import DurableQuestions, ShownQuestion
from lending.protocol.commands.task_commands import TaskAnswer
from lending.protocol.effects.agent_io import StepQuestion
from tests.support.borrower import ask, refused, show
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import start
from wire.errors import StoreError
from wire.time import SECOND
from zenmesh.codes import Code


@pytest.fixture
def worker(monkeypatch) -> Worker:
    """A running task whose borrower keeps no closed question in memory."""
    monkeypatch.setattr("lending.protocol.borrower.questions.service.MAX_CLOSED", 0)
    return start()


def open_question(worker: Worker, name: str, timeout_ms: int = 0) -> str:
    assert worker.get(name, question=StepQuestion("Refund?", b'{"type":"boolean"}', timeout_ms)) is None
    return show(worker.sim, worker.task)["question"]["id"]


def answer(worker: Worker, **fields) -> TaskAnswer:
    return TaskAnswer(task=worker.task["id"], **fields)


def test_the_same_answer_succeeds_in_any_spelling_after_a_restart_and_the_end(worker: Worker) -> None:
    sim, id_ = worker.sim, open_question(worker, "first")
    ask(sim, "alpha", answer(worker, text="yes"))
    for interrupt in (lambda: None, worker.cancel, lambda: sim.restart("alpha")):
        interrupt()
        for named in (None, id_):
            ask(sim, "alpha", answer(worker, id=named, text="yes"))
            ask(sim, "alpha", answer(worker, id=named, value=b"true"))
            assert "answered differently" in refused(sim, "alpha", answer(worker, id=named, text="no")).message


def test_a_key_never_answers_a_second_question(worker: Worker) -> None:
    sim = worker.sim
    open_question(worker, "first")
    for key in ("answered", "repeated"):
        ask(sim, "alpha", answer(worker, text="yes", key=key))
    second = open_question(worker, "second")
    sim.restart("alpha")
    for key in ("answered", "repeated"):
        assert ask(sim, "alpha", answer(worker, text="yes", key=key))["question"]["id"] == second
        assert "answered differently" in refused(sim, "alpha", answer(worker, text="no", key=key)).message
        assert refused(sim, "alpha", answer(worker, id=second, text="yes", key=key)).message.code == Code.KEY_REUSED
    assert worker.get("second") is None
    ask(sim, "alpha", answer(worker, id=second, text="no", key="new"))
    assert (worker.get("first"), worker.get("second")) == (b"true", b"false")


@pytest.mark.parametrize("is_answered", [True, False], ids=["answered", "timed out"])
def test_an_answer_without_an_id_never_reaches_a_second_question(worker: Worker, is_answered: bool) -> None:
    open_question(worker, "first", timeout_ms=1000)
    if is_answered:
        ask(worker.sim, "alpha", answer(worker, text="yes"))
    worker.sim.world.run(2 * SECOND)
    second = open_question(worker, "second")
    worker.sim.restart("alpha")
    assert f"--question {second}" in refused(worker.sim, "alpha", answer(worker, text="yes")).message
    assert show(worker.sim, worker.task)["question"]["id"] == second


def test_the_node_remembers_which_question_a_gateway_has_shown(worker: Worker) -> None:
    def shown(id_: str | None = None) -> str | None:
        return ask(worker.sim, "alpha", ShownQuestion(task=worker.task["id"], id=id_))["id"]

    first = open_question(worker, "first")
    assert shown() is None
    ask(worker.sim, "alpha", answer(worker, text="yes"))
    second = open_question(worker, "second")
    assert (shown(), shown(second)) == (first, second)
    worker.sim.restart("alpha")
    assert shown() == second


def test_an_invalid_answer_does_not_use_up_its_key(worker: Worker) -> None:
    open_question(worker, "first")
    refused(worker.sim, "alpha", answer(worker, text="maybe", key="k"))
    ask(worker.sim, "alpha", answer(worker, text="yes", key="k"))
    assert worker.get("first") == b"true"


def test_a_key_whose_answer_was_not_stored_still_answers_its_own_question(worker: Worker, monkeypatch) -> None:
    def fail(*_: object) -> None:
        raise StoreError("the archive", "the disk is full")

    open_question(worker, "first")
    with monkeypatch.context() as patch:
        patch.setattr(DurableQuestions, "_settle", fail)
        refused(worker.sim, "alpha", answer(worker, text="yes", key="k"))
    open_question(worker, "second")
    ask(worker.sim, "alpha", answer(worker, text="yes", key="k"))
    assert (worker.get("first"), worker.get("second")) == (b"true", None)


def test_a_late_answer_is_not_taken_for_a_repetition_of_an_earlier_one(worker: Worker) -> None:
    open_question(worker, "first")
    ask(worker.sim, "alpha", answer(worker, text="yes"))
    open_question(worker, "second", timeout_ms=1000)
    worker.sim.world.run(2 * SECOND)
    assert refused(worker.sim, "alpha", answer(worker, text="yes")).message.endswith("its last one has timed out")


def test_an_answer_without_an_id_never_approves_corrected_input(worker: Worker) -> None:
    open_question(worker, "first")
    worker.cancel()
    worker.submit(input=b"700")
    id_ = open_question(worker, "first")
    assert f"--question {id_}" in refused(worker.sim, "alpha", answer(worker, text="yes")).message
    ask(worker.sim, "alpha", answer(worker, id=id_, text="no"))
    assert worker.get("first") == b"false"
