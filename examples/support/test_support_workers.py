"""Crashes each agent before and after every step, without starting any nodes."""

import pytest
from mock_model import KEY
from schemas import Complaint, Ticket

from zenmesh.testing import run_with_crashes, run_worker


@pytest.fixture(autouse=True)
def model_settings(services, monkeypatch):
    """There is no gateway here, so the agents call the mock model directly."""
    monkeypatch.setenv("ZENMESH_MODEL", "mock")
    monkeypatch.setenv("OPENAI_BASE_URL", f"{services.model_url}/v1")
    monkeypatch.setenv("OPENAI_API_KEY", KEY)


def continuing(turn):
    """Return the options for the next turn of a chat. The tests' second messages make sense only after the first."""
    return {"session": "chat", "session_state": turn.session_state}


def assert_no_stored_call_was_repeated(run, services):
    """Each agent makes two model requests. Only a response that was lost in the crash may be requested again."""
    was_lost = run.crash is not None and run.crash.point == "before_step"
    assert 2 <= services.model.posts <= 2 + was_lost


def test_billing_refunds_once_after_any_crash(services):
    def check(run):
        assert run.questions == ["Refund $480.00 for order A-2 (espresso machine)? The customer reports: broken."]
        assert run.result == f"We have refunded $480.00 for order A-2 (receipt {services.orders['A-2'].receipt})."
        assert services.payments.posts == 1
        assert_no_stored_call_was_repeated(run, services)

    first = run_worker(
        "billing:billing", Complaint(order_id="A-2", problem="broken"), answers=[False], session="chat"
    )
    complaint, turn = Complaint(order_id="A-2", problem="Please check it again"), continuing(first)
    run_with_crashes("billing:billing", complaint, answers=[True], reset=services.reset, check=check, **turn)


@pytest.mark.parametrize(
    ("order_id", "problem", "answers", "result"),
    [
        ("A-2", "broken", [False], "A manager has declined to refund order A-2."),
        ("A-1", "wrong color", [], "We cannot refund order A-1. Nothing is wrong with it."),
        ("A-9", "broken", [], "There is no order A-9."),
    ],
)
def test_billing_pays_nothing_without_a_reason_and_approval(services, order_id, problem, answers, result):
    run = run_worker(
        "billing:billing", Complaint(order_id=order_id, problem=problem), answers=answers, session="chat"
    )
    assert (run.result, services.payments.posts) == (result, 0)


def test_knowledge_answers_after_any_crash(services):
    def check(run):
        assert run.result.startswith("Shipping takes three to five working days")
        assert_no_stored_call_was_repeated(run, services)

    first = run_worker("knowledge:knowledge", "How long does shipping take?", session="chat")
    run_with_crashes("knowledge:knowledge", "Is it free?", reset=services.reset, check=check, **continuing(first))


def test_triage_calls_billing_once_after_any_crash(services):
    def billing(complaint: Complaint) -> str:
        return "Refunded."

    def check(run):
        assert run.result == "Thank you for writing to us. Refunded."
        assert run.calls == [("billing", {"order_id": "A-1", "problem": "It is broken"})]
        assert_no_stored_call_was_repeated(run, services)

    agents = {"billing": billing, "knowledge": lambda question: ""}
    first = run_worker("triage:triage", Ticket(id="1", chat="1", text="A-1 is here"), agents=agents, session="chat")
    ticket = Ticket(id="2", chat="1", text="It is broken")
    run_with_crashes("triage:triage", ticket, agents=agents, reset=services.reset, check=check, **continuing(first))
