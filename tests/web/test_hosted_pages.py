"""The owner and the caller of a hosted agent follow a request in Chromium and in a terminal, on real nodes."""

from __future__ import annotations

import getpass

import pytest
from playwright.sync_api import expect

import zenmesh
from tests.support.processes import zenmesh as cli
from tests.support.web import chromium, faults_of, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

WORKER = """
from zenmesh.agent import Failed, agent

@agent(hosted=True)
def refund(task):
    account = task.ask("Which account?", to="caller")
    if task.ask("Refund?") != "yes":
        raise Failed("<i>declined\\u202e", retry=False)
    return account
"""
KEY, USER = "order/\u202e7", "<b>u1\u202e"


def test_the_owner_and_the_caller_each_answer_their_own_question(tmp_path, monkeypatch) -> None:
    (tmp_path / "hosted_desk.py").write_text(WORKER, "utf-8")
    monkeypatch.syspath_prepend(tmp_path)
    expect.set_options(timeout=30_000)
    with (
        zenmesh.LocalFederation("shop", "billing") as mesh,
        site(mesh.directory / "billing") as owner_web,
        site(mesh.directory / "shop") as caller_web,
        chromium() as browser,
    ):
        shop, billing, owner, caller = mesh["shop"], mesh["billing"], browser.new_page(), browser.new_page()

        def run(swarm: str, *arguments: str) -> str:
            return cli(*arguments, "--home", str(mesh.directory / swarm)).out

        billing.lend("refund", "hosted_desk:refund")
        task = shop.submit("refund", "\u202e<u>20", key=KEY, user=USER)
        task.wait_for_question(timeout=60)
        (request,) = billing.tasks(caller="shop")
        assert "refund, hosted by billing" in run("shop", "agents", "refund")
        assert "Which account?" not in run("billing", "status")
        assert "Which account?" in run("billing", "task", "questions", "--for-callers")

        with faults_of(owner, owner_web.page) as owner_faults, faults_of(caller, caller_web.page) as caller_faults:
            owner.goto(owner_web.link)
            owner.goto(f"{owner_web.page}#/tasks?caller=shop")
            owner.get_by_role("link", name="<u>20").click()
            expect(owner.get_by_text("it waits for an answer from its caller, shop")).to_be_visible()
            expect(owner.get_by_text('request from shop (as "<b>u1‹U+202E›")')).to_be_visible()

            run("shop", "task", "answer", task.id, "DE89", "--user", "carol")
            owner.get_by_label("Your answer").wait_for()
            caller.goto(caller_web.link)
            caller.goto(f"{caller_web.page}#/tasks/{task.id}")
            expect(caller.get_by_text("billing runs this task")).to_be_visible()
            expect(caller.get_by_text("it is waiting at billing")).to_be_visible()

            owner.get_by_label("Your answer").fill("no")
            owner.get_by_role("button", name="Answer", exact=True).click()
            expect(owner.get_by_text(f'Answer from {getpass.getuser()} at billing: "no"')).to_be_visible()
            expect(owner.get_by_text('Answer from the caller shop (as "carol"): "DE89"')).to_be_visible()
            expect(caller.get_by_text("<i>declined‹U+202E›").first).to_be_visible()
            expect(owner.get_by_role("button", name="Rerun", exact=True)).to_be_visible()
            for page in (owner, caller):
                assert "\u202e" not in page.inner_text("body") + page.title()
        assert owner_faults == caller_faults == []

        (attempt, *_) = (one for one in billing.task(request["id"]).tree()["entries"] if one["kind"] == "attempt")
        assert f"release {attempt['release']}" in run("billing", "task", "show", request["id"])

        credentials = tmp_path / "dana.pem"
        run("billing", "access", "grant", "dana", "--scope", "tasks", "--out", str(credentials))
        second = shop.submit("refund", 30, key="order/8")
        second.wait_for_question(timeout=60)
        second.answer(value="DE12")
        (request,) = billing.tasks(caller="shop", key="order/8")
        with zenmesh.connect(owner_web.api, credentials=credentials) as remote:
            own = remote.task(request["id"])
            own.wait_for_question(timeout=60)
            own.answer(value="yes", user="the director")
            assert [one["answered_by"] for one in own.tree()["entries"] if one["kind"] == "question"] == [
                {"swarm": "shop", "user": None, "is_caller": True},
                {"swarm": "billing", "user": "dana", "is_caller": False},
            ]
        assert second.result(60) == "DE12"
