"""The web UI shows approvers and operators what is true, in Chromium. Desk hosts agents, and shop calls them."""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, Route, expect

import zenmesh
from mesh.api.routes import answer
from mesh.api.server import _timed_out
from tests.support.processes import zenmesh as cli
from tests.support.web import chromium, faults_of, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

WORKERS = """
import datetime, os, time, typing
import pydantic
from zenmesh.agent import Failed, agent

def pay(order, action="pay"):
    with open(os.environ["LEDGER"], "a") as file:
        print(action, order, file=file)

async def refund(task):
    if not await task.ask_async("Refund?", answer_type=bool):
        raise Failed("the refund was declined", retry=False)
    await task.step_async("pay", pay, task.input, once=True)
    return "paid"

@agent(hosted=True)
def quote(task):
    task.on_cancel("release", pay, task.input, "release")
    task.step("price", str, time.time())  # differs in the replay, which stops the task
    task.ask("Send the quote?", answer_type=bool)
    return "sent"

@agent(hosted=True)
def transfer(task):
    if not os.path.exists(os.environ["LEDGER"] + task.input):
        raise RuntimeError("the bank is down")
    return task.ask("Which account?", to="caller")

def broken(task):
    time.sleep(600 if task.input == "slow" else 0)
    raise RuntimeError("a bug")

def connect():
    raise ConnectionError("no route")

def sync(task):
    task.step("connect", connect, retries=100)

class Address(pydantic.BaseModel):
    street: str
    city: str = "Oslo"

class Line(pydantic.BaseModel):
    sku: str
    count: int

class Order(pydantic.BaseModel):
    cents: int = pydantic.Field(description="The amount to refund.")
    due: datetime.date
    address: Address
    lines: list[Line]
    notify: bool = True
    extras: list[typing.Literal["voucher", "apology"]] = ["voucher"]
    tags: list[str] = ["urgent"]
    note: str = "none"
    separator: str = " "
    account: int = 1234567890123456789

    @pydantic.field_validator("cents")
    def is_round(cls, cents):
        assert cents % 10 == 0, "use a multiple of 10"
        return cents

def order(task):
    if task.input is not None:
        return repr(task.input)
    return task.ask("Check the order", answer_type=Order).model_dump(mode="json")
"""


@dataclass
class Scene:
    mesh: zenmesh.LocalFederation
    desk: zenmesh.Client
    shop: zenmesh.Client
    page: Page
    url: str
    ledger: Path

    def open(self, view: str) -> None:
        self.page.goto(f"{self.url}/#/{view}")

    def card(self, title: str) -> Locator:
        return self.page.get_by_role("region", name=title, exact=True)

    def button(self, name: str) -> Locator:
        return self.page.locator("main").get_by_role("button", name=name, exact=True)

    @property
    def dialog(self) -> Locator:
        return self.page.get_by_role("dialog")

    def confirm(self) -> None:
        self.dialog.locator("button.primary").click()
        expect(self.dialog).to_have_count(0)

    def entries(self, order: str) -> list[str]:
        return [line.split()[0] for line in self.ledger.read_text().splitlines() if line.endswith(f" {order}")]

    def drop_replies(self, operation: str) -> None:
        """Let the node carry out these requests, but lose its replies, until `page.unroute_all`."""
        self.page.route(f"**/v1/{operation}", lambda route: (route.fetch(), route.abort()))

    def stopped_request(self, order: str) -> tuple[zenmesh.Task, str]:
        """Return shop's failed task, and the ID that its error tells shop to ask about."""
        task = self.shop.submit("quote", order, key=order)
        self.open(f"tasks?key={order}")
        self.page.get_by_role("link", name=order).click()
        expect(self.card("Execution").locator("[data-kind=attempt] .badge")).to_have_text("suspended")
        self.page.get_by_label("Yes").check()
        self.button("Answer").click()
        return task, re.search(r"about its task (\w+)", task.wait(60)["error"])[1]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    folder = tmp_path_factory.mktemp("approvers")
    (folder / "approver_workers.py").write_text(WORKERS, "utf-8")
    (ledger := folder / "ledger").touch()
    expect.set_options(timeout=60_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(folder)
        patch.setenv("LEDGER", str(ledger))
        with (
            zenmesh.LocalFederation("desk", "shop") as mesh,
            site(mesh.directory / "desk") as web,
            chromium() as browser,
        ):
            for name, slots in {"refund": 25, "quote": 1, "transfer": 1, "broken": 1, "sync": 1, "order": 1}.items():
                mesh["desk"].lend(name, f"approver_workers:{name}", env="LEDGER", concurrency=slots)
            page = browser.new_page(reduced_motion="reduce")
            page.set_default_timeout(60_000)
            page.goto(web.link)
            yield Scene(mesh, mesh["desk"], mesh["shop"], page, web.page, ledger)


@pytest.fixture
def scene(shared: Scene) -> Iterator[Scene]:
    with faults_of(shared.page, shared.url) as faults:
        yield shared
    shared.page.unroute_all(behavior="wait")
    assert faults == []


def test_a_declined_task_is_dismissed(scene: Scene) -> None:
    task = scene.desk.submit("refund", "declined-1")
    task.wait_for_question(timeout=60)
    task.answer(value=False)
    scene.open("")
    scene.card("Waiting for you").get_by_text("the refund was declined").click()
    expect(scene.page.locator(".notice.bad")).to_contain_text("it fails again unless the agent has changed")
    expect(scene.button("Accept and continue")).to_have_count(0)
    scene.button("Dismiss").click()
    scene.confirm()
    expect(scene.page.get_by_text("This task no longer needs attention")).to_be_visible()
    scene.open("")
    expect(scene.card("Waiting for you")).not_to_contain_text("declined")
    assert list(scene.desk.tasks(unresolved=True, type="refund")) == []


def test_the_owner_finds_a_stopped_request_by_its_id_and_accepts_the_warning(scene: Scene) -> None:
    task, id_ = scene.stopped_request("quote-1")
    scene.open("tasks")
    scene.page.get_by_label("Key", exact=True).fill(id_)
    scene.card("Task with this ID").get_by_role("link").click()
    expect(scene.page.locator(".notice.bad")).to_contain_text(re.compile("Stopped: .*'price'"))
    scene.button("Accept and continue").click()
    expect(scene.dialog).to_contain_text("it will continue with the stored outcome")
    scene.confirm()
    expect(scene.card("Result")).to_contain_text("sent")
    assert (task.retry().result(60), scene.entries("quote-1")) == ("sent", [])


def test_the_owner_cancels_a_stopped_request(scene: Scene) -> None:
    scene.stopped_request("quote-2")
    scene.button("Cancel and undo").click()
    scene.confirm()
    expect(scene.page.get_by_text("This task has a cleanup.")).to_contain_text("handlers have run")
    assert (scene.entries("quote-2"), list(scene.desk.tasks(unresolved=True, type="quote"))) == (["release"], [])


def test_the_caller_receives_the_question_of_the_owners_rerun(scene: Scene) -> None:
    scene.shop.submit("transfer", "-1", key="transfer/1").wait(60)
    scene.ledger.with_name("ledger-1").touch()
    scene.open("tasks?key=transfer/1&match=exact")
    scene.page.locator("tbody a").click()
    scene.button("Rerun").click()
    scene.confirm()
    question = scene.shop.wait_for_question(timeout=60)
    assert (question["text"], question["key"]) == ("Which account?", "transfer/1")
    scene.shop.task(key="transfer/1").answer(question["id"], value="DE89")
    expect(scene.card("Result")).to_contain_text("DE89")
    assert scene.shop.task(key="transfer/1").result(60) == "DE89"


def test_an_approval_whose_reply_is_lost_is_unconfirmed_and_then_confirmed(scene: Scene) -> None:
    task = scene.desk.submit("refund", "lost-1")
    scene.open(f"tasks/{task.id}")
    scene.drop_replies("task/answer")
    scene.page.get_by_label("Yes").check()
    scene.button("Answer").click()
    outcome = scene.page.locator("main [role=alert]")
    expect(outcome).to_contain_text("The outcome is unconfirmed.")
    status, body = answer(_timed_out(10))  # the UI recognizes this failure by its message
    scene.page.route("**/v1/task/answer", lambda route: route.fulfill(status=status, json=body))
    expect(outcome).to_contain_text("Asking the node again… (the node did not respond")
    scene.page.unroute_all(behavior="wait")
    expect(outcome).to_contain_text("Confirmed.")
    assert (task.result(60), scene.entries("lost-1")) == ("paid", ["pay"])


def test_rerun_all_applies_a_date_names_its_filters_and_survives_a_lost_reply(scene: Scene) -> None:
    page, ends = scene.page, [scene.desk.submit("broken", one).wait(60)["ended_ms"] for one in (1, 2)]
    first, last = (datetime.date.fromtimestamp(ms / 1000) for ms in ends)
    scene.open("tasks?state=unresolved&type=broken&period=range")
    expect(page.locator("tbody tr")).to_have_count(2)
    page.get_by_label("Ended from: date").fill(str(last + datetime.timedelta(days=1)))
    expect(page.get_by_text("No tasks match these filters.")).to_be_visible()
    page.get_by_label("Ended from: time").fill("00:00")
    page.get_by_label("Ended from: date").fill("")
    expect(page.get_by_text("The time filter is incomplete")).to_be_visible()
    scene.open(f"tasks?state=unresolved&type=broken&period=range&since={first}&until={last}")
    scene.button("Rerun all").click()
    expect(scene.dialog.locator("dt")).to_have_text(["State", "Type", "Ended since", "Ended before"])
    scene.drop_replies("task/retry")
    scene.dialog.get_by_role("button", name="Rerun 2 tasks").click()
    expect(scene.dialog).to_contain_text("The outcome is unconfirmed.")
    page.unroute_all(behavior="wait")
    expect(page.get_by_role("status")).to_have_text("Started 2 tasks.")
    assert [scene.desk.task(row["id"]).wait(60)["state"] for row in scene.desk.tasks(type="broken")] == ["FAILED"] * 4

    scene.open("tasks?state=unresolved&type=broken")
    scene.button("Dismiss all").click()
    expect(scene.dialog).to_contain_text("Dismiss 2 tasks?")
    scene.confirm()
    assert list(scene.desk.tasks(unresolved=True, type="broken")) == []


def test_a_large_nested_form_stores_what_it_shows(scene: Scene) -> None:
    page, task = scene.page, scene.desk.submit("order", None)

    def field(label: str) -> Locator:
        return page.get_by_role("group", name=label)

    scene.open(f"tasks/{task.id}")
    expect(field("Notify").get_by_label("Yes")).to_be_checked()
    expect(field("Account").get_by_role("textbox")).to_have_value("1234567890123456789")
    field("Extras").get_by_label("voucher").uncheck()
    for label, text in {"Cents": "many", "Due": "1 Feb 2027", "Tags": "", "Note": ""}.items():
        field(label).get_by_role("textbox").fill(text)
    field("Lines").get_by_role("button", name="Insert a template").click()
    expect(field("Lines").get_by_role("textbox")).to_have_value(re.compile(r'"sku": "",\s+"count": 0'))
    field("Lines").get_by_role("textbox").fill('[{"sku": "A", "count": 2}]')
    scene.button("Answer").click()
    expect(page.locator("legend:has(.problem)")).to_have_text(
        ["Cents – expected an integer", "Address / Street – this field is required"]
    )
    field("Cents").get_by_role("textbox").fill("1255")
    field("Address / Street").get_by_role("textbox").fill("Main St\nFlat 2")
    scene.button("Answer").click()
    expect(scene.card("Question")).to_contain_text("use a multiple of 10")  # the worker has asked again
    expect(field("Address / Street").get_by_role("textbox")).to_have_value("Main St\nFlat 2")
    field("Cents").get_by_role("textbox").fill("1250")
    field("Cents").get_by_role("textbox").press("Enter")
    expect(scene.card("Result")).to_be_visible()
    assert task.result(60) == {
        "cents": 1250,
        "due": "2027-02-01",
        "address": {"street": "Main St\nFlat 2", "city": "Oslo"},
        "lines": [{"sku": "A", "count": 2}],
        "notify": True,
        "extras": [],
        "tags": [],
        "note": "",
        "separator": " ",
        "account": 1234567890123456789,
    }


def test_a_new_task_receives_its_json_as_typed(scene: Scene) -> None:
    scene.open("tasks")
    scene.page.get_by_role("button", name="New task").click()
    scene.dialog.locator("[name=type]").select_option("order")
    scene.dialog.locator("[name=format]").select_option("JSON")
    scene.dialog.locator("[name=input]").fill("[1e400]")
    scene.dialog.get_by_role("button", name="Submit").click()
    expect(scene.dialog).to_contain_text("out of range")
    scene.dialog.locator("[name=input]").fill('{"id": 3544790567247868102, "2": 1.0}')
    scene.confirm()
    expect(scene.card("Result")).to_contain_text("{'id': 3544790567247868102, '2': 1.0}")


def test_a_memory_link_shows_its_own_key_beyond_the_first_page(scene: Scene) -> None:
    for key in (*(f"key{number}" for number in range(101)), "zeta"):
        scene.desk.call("shared/put", {"key": key, "value": f"of {key}"})
    scene.open("memory?key=zeta&group=value")
    expect(scene.card("Value").locator("pre")).to_have_text('"of zeta"')
    scene.open("memory?key=missing&group=value")
    expect(scene.card("Value").locator("pre")).to_have_count(0)


def test_home_shows_trouble_behind_newer_tasks_and_work_lists_every_question(scene: Scene) -> None:
    failing = scene.desk.submit("sync", "nightly sync")
    slow, stuck = (scene.desk.submit("broken", text) for text in ("slow", "needs the busy agent"))
    asking = [scene.desk.submit("refund", f"many-{number}") for number in range(22)]
    for task in asking:
        task.wait_for_question(timeout=60)
    scene.open("")
    expect(scene.card("Not making progress")).to_contain_text("step connect failing for")
    expect(scene.page.locator("main")).to_contain_text("needs the busy agent")
    scene.card("Waiting for you").get_by_role("link", name="and 2 more questions").click()
    expect(scene.page.locator("tbody .badge")).to_have_text(["question"] * 22)
    for task in (failing, stuck, slow, *asking):
        task.cancel()


def test_a_vote_names_its_proposal_with_exact_numbers(scene: Scene) -> None:
    for build in (1234567890123456789, 7):
        scene.shop.propose("CUSTOM", "deploy", {"build": build}, deadline_s=600)
    scene.open("proposals")
    scene.card("deploy").filter(has_text="1234567890123456789").get_by_role("button", name="Reject").click()
    expect(scene.dialog.locator("dd")).to_contain_text(["1234567890123456789"])
    scene.drop_replies("vote")
    scene.dialog.get_by_role("button", name="Reject").click()
    expect(scene.dialog).to_contain_text("The outcome is unconfirmed.")
    scene.page.unroute_all(behavior="wait")
    expect(scene.dialog).to_have_count(0)
    expect(scene.card("Decided")).to_contain_text("1234567890123456789")


def test_the_map_counts_shared_tasks_and_calls_a_stopped_node_offline(scene: Scene) -> None:
    """It stops shop, so it must be the last test of this file."""
    task = scene.desk.submit("refund", "shared-1", shared=True)
    task.wait_for_question(timeout=60)
    task.answer(value=True)
    task.result(60)
    done = len(list(scene.desk.tasks(state="DONE"))) + len(list(scene.shop.tasks(state="DONE", shared=False)))
    scene.open("map")
    expect(scene.page.locator(".figures .card", has_text="Tasks done").locator("strong")).to_have_text(str(done))
    expect(scene.card("Newest tasks")).to_contain_text("shared-1")

    def report_as_failed(route: Route) -> None:  # as the node does once the member has been silent for long enough
        response = route.fetch()
        route.fulfill(response=response, body=response.text().replace('"suspected"', '"failed"'))

    scene.page.route("**/v1/status", report_as_failed)
    cli("down", "--home", str(scene.mesh.directory / "shop"))
    expect(scene.card("Swarms").locator(".badge")).to_have_text(["active", "offline"])
