"""Tests the application through its front end, on real nodes with sandboxed agents."""

import json

import httpx
import pytest
from run import SWARMS, lend_agents, serve
from web import create_app

from zenmesh.testing import Federation

pytestmark = pytest.mark.long

TIMEOUT_S = 120  # only a failing test waits this long


@pytest.fixture(scope="module")
def mesh(running_services):
    with Federation(*SWARMS) as mesh:
        lend_agents(mesh, models=["mock"], key_env="MOCK_KEY", model_url=running_services.model_url)
        yield mesh


@pytest.fixture(scope="module")
def browser(mesh):
    with (
        serve(create_app(mesh.directory / "support")) as url,
        httpx.Client(base_url=url, timeout=TIMEOUT_S) as client,
    ):
        yield client


def open_ticket(browser, id, text, chat=None):
    return browser.post("/tickets", json={"id": id, "chat": chat or id, "text": text}).raise_for_status().json()


def read_tokens(browser, task, after=""):
    """Return the tokens that a browser would show, by event ID."""
    tokens = {}
    response = browser.get(f"/tasks/{task}/reply", headers={"last-event-id": after} if after else {})
    for block in response.raise_for_status().text.strip().split("\n\n"):
        event = dict(line.split(": ", 1) for line in block.splitlines())
        if event.get("event") == "reset":
            tokens.clear()
        elif event.get("event") == "token":
            tokens[event["id"]] = json.loads(event["data"])
    assert event["event"] == "done", event
    return tokens


def read_reply(browser, task):
    return "".join(read_tokens(browser, task).values()).removeprefix("Thank you for writing to us. ")


def test_reply_is_streamed_and_can_be_resumed(browser, services):
    task = open_ticket(browser, "shipping", "How long does shipping take?")
    tokens = list(read_tokens(browser, task).items())
    assert [text for _, text in tokens[6:10]] == ["Shipping ", "takes ", "three ", "to "]
    assert list(read_tokens(browser, task, after=tokens[5][0]).items()) == tokens[6:]


def test_small_refund_is_paid_once_without_approval(browser, services):
    task = open_ticket(browser, "mug", "Order A-1 arrived broken")
    assert read_reply(browser, task).startswith("We have refunded $12.00 for order A-1")
    assert open_ticket(browser, "mug", "Order A-1 arrived broken") == task

    another = open_ticket(browser, "mug-again", "Order A-1 is still broken")
    assert read_reply(browser, another).startswith("Order A-1 has already been refunded")
    assert services.payments.posts == 1


def test_each_agent_remembers_the_conversation(browser, services):
    texts = "How long does shipping take?", "Is it free?", "Order A-1 has the wrong color", "It is also broken"
    tasks = [open_ticket(browser, f"turn-{number}", text, chat="alice") for number, text in enumerate(texts)]
    _, price, refusal, refund = (read_reply(browser, task) for task in tasks)
    assert "free for orders above $50" in price
    assert refusal.startswith("We cannot refund order A-1")
    assert refund.startswith("We have refunded $12.00 for order A-1")
    assert read_reply(browser, open_ticket(browser, "bob", "Is it free?")).startswith("No article matches")


def test_invalid_requests_are_refused(browser):
    assert browser.post("/tickets", json={"id": "empty", "chat": "empty", "text": ""}).status_code == 422
    assert browser.get("/tasks/ffffffff/reply").status_code == 400


def test_approved_refund_is_paid_once_although_its_lender_is_killed(mesh, browser, services):
    task = open_ticket(browser, "espresso", "Order A-2 never arrived")
    (approval,) = mesh.wait_for(lambda: browser.get("/approvals").json(), TIMEOUT_S)
    assert approval["text"].startswith("Refund $480.00 for order A-2")
    assert services.payments.posts == 0

    # Kill the lender at the worst moment: the money is gone, but the agent has not received the receipt.
    services.payments.may_respond.clear()
    browser.post(approval["url"], json={"approved": True}).raise_for_status()
    mesh.wait_for(lambda: services.payments.posts, TIMEOUT_S)
    billing = mesh["support"].task(next(mesh["support"].tasks(parent=task))["id"])
    lender = mesh.lender_of(billing)
    with mesh.kill(lender):
        services.payments.may_respond.set()
        reply = read_reply(browser, task)

    assert reply == f"We have refunded $480.00 for order A-2 (receipt {services.orders['A-2'].receipt})."
    assert billing.refresh()["swarm"] != lender
    assert (services.payments.posts, services.model.posts) == (1, 4)  # two each for triage and billing
    assert browser.get("/approvals").json() == []
