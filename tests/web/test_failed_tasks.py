"""A bad release fails some tickets. They are found, explained and rerun in Chromium, on a real node."""

from __future__ import annotations

import pytest
from playwright.sync_api import expect

import zenmesh
from tests.support.web import chromium, faults_of, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

WORKERS = """
import os

async def triage(task):
    return await task.call("billing", task.input)

def refund(order):
    with open(os.environ["REFUNDS"], "a") as file:
        print(order, file=file)
    return "<u>receipt"

def billing(task):
    task.step("refund", refund, task.input["order"], once=True)
    return {"EUR": "€"}[task.input["currency"]]

def trial(task):
    task.on_cancel("notify", print)
    task.sleep(86400 / task.input.get("parts", 1), name="trial")
"""
SHARED = "us/1", "us/2"  # the others belong to the node
NOTE = "<img src=x onerror=alert(1)> " + "please " * 50 + "the end"


def test_failures_are_found_explained_and_rerun(tmp_path, monkeypatch) -> None:
    (source := tmp_path / "desk_workers.py").write_text(WORKERS, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("REFUNDS", str(refunds := tmp_path / "refunds"))
    expect.set_options(timeout=30_000)
    with zenmesh.LocalFederation("desk") as mesh, site(mesh.directory / "desk") as web, chromium() as browser:
        node, page = mesh["desk"], browser.new_page()
        node.lend("triage", "desk_workers:triage")
        node.lend("billing", "desk_workers:billing", env="REFUNDS")
        currencies = {"eu/1": "EUR", "us/1": "<u>USD", "us/10": "<u>USD", "us/2": "<u>USD", "uk/1": "GBP"}
        for key, currency in currencies.items():
            ticket = {"order": key, "currency": currency, "note": NOTE}
            node.submit("triage", ticket, key=key, subtask_depth=1, shared=key in SHARED).wait(60)

        def card(name: str):
            return page.get_by_role("region", name=name, exact=True)

        def press(button: str, confirmation: str) -> None:
            page.get_by_role("button", name=button, exact=True).click()
            page.get_by_role("dialog").get_by_role("button", name=confirmation, exact=True).click()

        with faults_of(page, web.page) as faults:
            page.goto(web.link)
            card("Waiting for you").get_by_text("4 triage tasks failed").click()
            page.get_by_label("Key", exact=True).fill("us/1")
            expect(page.locator("td.key")).to_have_text(["us/10", "us/1"])
            page.get_by_label("How to match the key").select_option("exact")
            page.get_by_label("Filter by end time").select_option("3600")
            expect(page.locator("td.key")).to_have_text(["us/1"])

            page.locator("tbody a").click()
            expect(card("Input")).to_contain_text(NOTE)
            expect(card("Execution").locator(".badge")).to_have_text([*["failed"] * 4, "done"])
            expect(card("Execution").locator(".place").last).to_contain_text("billing-1 on desk, release ")
            expect(card("Traceback")).to_contain_text("began in the subtask billing")
            first_frame, *_, error = card("Traceback").locator("pre").inner_text().splitlines()[1:]
            assert ("desk_workers.py" in first_frame, error) == (True, "KeyError: '<u>USD'")
            assert page.locator("main :is(img, u)").count() == 0

            source.write_text(WORKERS.replace('"EUR": "€"', '"EUR": "€", "<u>USD": "$"'), "utf-8")
            node.lend("billing", "desk_workers:billing")
            press("Rerun", "Rerun")
            expect(card("Result")).to_contain_text("$")
            expect(card("Execution").locator("[data-kind=once] .badge")).to_have_text("reused")
            page.go_back()
            expect(page.get_by_text("This task was rerun successfully.")).to_be_visible()

            page.goto(f"{web.page}/#/tasks?state=unresolved&key=us/")
            press("Rerun all", "Rerun 2 tasks")
            expect(page.get_by_role("status")).to_have_text("Started 2 tasks.")
            assert [node.task(key=key).result(60) for key in ("us/10", "us/2")] == ["$", "$"]
            page.get_by_role("link", name="Home").click()
            expect(card("Waiting for you").locator("a")).to_contain_text(["uk/1"])
            expect(card("Waiting for you").locator("a")).to_have_count(1)

            node.lend("trial", "desk_workers:trial")
            page.goto(f"{web.page}/#/tasks/{node.submit('trial', {}).id}")
            expect(page.get_by_text("Sleeping until")).to_be_visible()
            press("Cancel task", "Cancel task")
            page.get_by_role("link", name="Open the cleanup").click()
            expect(page.get_by_text("This is the cleanup of task")).to_contain_text("handlers have run")
            expect(page.get_by_role("button", name="Rerun")).to_have_count(0)
            page.goto(f"{web.page}/#/tasks")
            expect(page.locator("tbody .badge").first).to_have_text("cleanup done")

            page.goto(f"{web.page}/#/tasks/{node.submit('trial', {'parts': 0}).id}")
            press("Cancel and undo", "Cancel and undo")
            expect(page.get_by_text("This task has a cleanup.")).to_contain_text("handlers have run")
        assert (faults, refunds.read_text().split()) == ([], list(currencies))
