"""Customers repeat, answer twice and cancel while nodes are killed. Each order still has one true outcome."""

from __future__ import annotations

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests.support.web_shop import WORKER, Payments, behind_proxy, post, serving
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

ORDERS = 10  # per killed node
TIMEOUT_S = 180


class Customer:
    """Places one order. Its choices depend only on the seed, but their timing does not."""

    def __init__(self, federation: Federation, proxy: int, payments: int, id_: str, *, is_sure: bool) -> None:
        self.id, self._rng, self._proxy = id_, (rng := random.Random(id_)), proxy
        self._wait_for = partial(federation.wait_for, timeout=TIMEOUT_S)
        self.order = {"id": id_, "usd": rng.randint(1, 99), "payments": payments, "is_sold_out": rng.random() < 0.2}
        self.approves = is_sure or rng.random() < 0.8
        self.cancels_at = None if is_sure or rng.random() < 0.5 else rng.randrange(6)
        self.has_cancelled = False  # the shop has confirmed it, and no repetition has started a new task
        self._task = None

    def shop(self) -> dict:
        """Return the order's final state."""
        self._order()
        status, refusal = self._send("order", **self.order | {"usd": 700})
        assert (status, refusal[0]) == (409, "key_reused")
        # The second click on "pay" comes while the next question is open.
        for number, step in enumerate((self._await, self._pay, self._await, self._pay, self._answer, self._await)):
            if number == self.cancels_at:
                self._cancel()
            if self._rng.random() < 0.3:
                self._order()
            step()
        while self._await()["question"]:  # a repetition has revived a cancelled order
            self._answer()
        if self._await()["state"] == "FAILED":
            self._cancel()
        return self._await()

    def _order(self) -> None:
        status, task = self._send("order", **self.order)
        assert status == 200, task
        self.has_cancelled &= task == self._task
        self._task = task

    def _pay(self) -> None:
        self._send("pay", value=self.approves)

    def _answer(self) -> None:
        if question := self._await()["question"]:
            self._send("answer", question=question["id"], value=question["text"] == "Pay?" and self.approves)

    def _cancel(self) -> None:
        self.has_cancelled |= self._send("cancel") == (200, True)

    def _await(self) -> dict:
        """Wait until the order has a question, or has ended and been cleaned up."""

        def look() -> dict | None:
            status, row = self._request("show")
            assert status == 200, row
            has_ended = row["state"] not in ("QUEUED", "RUNNING") and row["cleanup_state"] != "pending"
            return row if has_ended or row["question"] else None

        return self._wait_for(look)

    def _send(self, action: str, **fields) -> tuple[int, object]:
        """Send a request, often several times concurrently. Return the best response."""
        with ThreadPoolExecutor() as pool:
            copies = [pool.submit(self._request, action, **fields) for _ in range(self._rng.choice((1, 1, 2, 3)))]
        return min((copy.result() for copy in copies), key=lambda response: (response[0], not response[1]))

    def _request(self, action: str, **fields) -> tuple[int, object]:
        def attempt() -> tuple[int, object] | None:
            response = post(self._proxy, action, {"id": self.id, **fields})
            return None if response[0] == 503 else response

        return self._wait_for(attempt)


def check_outcome(customer: Customer, final: dict, payments: Payments) -> None:
    entries, usd = payments.ledger[customer.id], customer.order["usd"]
    story = customer.order, final, entries
    charges = [entry for entry in entries if entry[0] != "refund"]
    assert charges in ([], [("charge", usd)] * customer.approves), story
    if final["state"] == "DONE":
        assert not customer.has_cancelled, story
        assert payments.balance(customer.id) == final["result"]["paid"] == usd * customer.approves, story
    else:
        assert customer.cancels_at is not None or (customer.approves and customer.order["is_sold_out"]), story
        assert payments.balance(customer.id) == 0, story


@pytest.mark.parametrize(("seed", "kills"), [(1, 2), pytest.param(2, 20, marks=pytest.mark.soak)])
def test_each_order_is_paid_at_most_once_and_matches_the_ledger(tmp_path, monkeypatch, seed: int, kills: int) -> None:
    (tmp_path / "checkout.py").write_text(WORKER)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    payments, outcomes = Payments(), {}
    with (
        ThreadPoolExecutor(ORDERS) as pool,
        serving(payments.handle) as port,
        Federation(*"abc", parent_directory=tmp_path) as federation,
        behind_proxy([federation.directory / name for name in "abc"]) as proxy,
    ):
        for name in "abc":
            federation[name].lend("checkout", "checkout:checkout", concurrency=ORDERS)
        for kill in range(kills):
            ids = [f"{seed}-{kill}-{number}" for number in range(ORDERS)]
            customers = [Customer(federation, proxy, port, id_, is_sure=id_ == ids[0]) for id_ in ids]
            killed = threading.Event()
            payments.on_charge = lambda order, held=ids[0], killed=killed: order == held and killed.wait(TIMEOUT_S)
            shopping = {customer: pool.submit(customer.shop) for customer in customers}
            federation.wait_for(lambda held=ids[0]: payments.ledger[held], TIMEOUT_S)  # paid, but has no receipt
            payer = federation["a"].task(key=f"order/{ids[0]}", shared=True).info["swarm"]
            leader = federation.wait_for(lambda: federation["a"].status()["shared_tasks"]["leader"])
            with federation.kill(payer if kill % 2 else leader) as fault:
                killed.set()
                if kill % 4 in (1, 2):  # otherwise, the two other nodes must finish the orders
                    fault.undo()
                outcomes |= {customer: final.result() for customer, final in shopping.items()}
    for customer, final in outcomes.items():
        check_outcome(customer, final, payments)
    assert {final["state"] for final in outcomes.values()} >= {"DONE", "CANCELLED"}
