"""A conversation in the web UI, in Chromium. Bob borrows a small coding agent, which answers with its history."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect

import zenmesh
from tests.support import small_acp_agent
from tests.support.coding import repository, typed
from tests.support.processes import Federation, Home
from tests.support.web import chromium, faults_of, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

PHONE = {"width": 360, "height": 740}
HOSTILE = (
    "<img src=x onerror=alert(1)><script>alert(2)</script><u>grüße \x1b[2J\u202e &#x202e; [a](javascript:alert(3)) "
    f"![b](https://pictures.invalid/b.png) [c](data:text/html,x) [d](/login) {'W' * 90}"
)


@dataclass
class Scene:
    bob: Home
    node: zenmesh.Client
    page: Page
    url: str
    shop: Path

    def begin(self, text: str, **options: object) -> zenmesh.Task:
        """Begin a conversation, and open its thread."""
        task = self.node.submit("small", text=text, repo=self.shop, **options)
        self.page.goto(f"{self.url}/#/conversations/{task.id}")
        expect(self.page.locator(f"#turn-{task.id}")).to_be_visible()
        return task

    @property
    def field(self) -> Locator:
        return self.page.get_by_label("Message")

    @property
    def answer(self) -> Locator:
        return self.page.locator(".turn > div > .markdown").last

    def say(self, text: str) -> None:
        self.field.fill(text)
        self.field.press("Enter")
        expect(self.field).to_have_value("")

    def ended(self, turns: int) -> None:
        expect(self.page.locator("article .note a")).to_have_count(turns)

    def fits_a_phone(self) -> bool:
        return self.page.locator(".messages").evaluate("one => one.scrollWidth") <= PHONE["width"]


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    expect.set_options(timeout=60_000)
    directory = tmp_path_factory.mktemp("thread")
    shop = repository(directory / "shop", {"cart.py": "total = max\n"})
    with Federation(directory) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "small", "--to", "bob", "--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        with site(bob.directory) as running, chromium() as browser, zenmesh.connect(bob.directory) as node:
            page = browser.new_page(reduced_motion="reduce", viewport=PHONE)
            page.goto(running.link)
            page.get_by_role("link", name="Conversations").click()
            expect(page.locator("main")).to_contain_text("No conversations yet")
            yield Scene(bob, node, page, running.page, shop)


@pytest.fixture
def scene(shared: Scene) -> Iterator[Scene]:
    with faults_of(shared.page, shared.url) as faults:
        yield shared
    for task in shared.node.tasks(state="RUNNING"):
        shared.node.task(task["id"]).cancel()
    assert faults == []


def test_steer_interrupt_and_reply_with_the_files_of_the_last_turn(scene: Scene) -> None:
    page, first = scene.page, scene.begin("$ sed -i s/max/sum/ cart.py\nthen stream")
    expect(scene.answer).to_contain_text("half a line")
    scene.field.press_sequentially("be **brief**")
    scene.field.press("Shift+Enter")
    first.say("from a terminal: wait")
    expect(page.locator(".mine:not(.pending)").last).to_have_text("from a terminal: wait")
    expect(scene.field).to_be_focused()
    page.reload()
    expect(scene.field).to_have_value("be **brief**\n")
    page.get_by_role("button", name="Send").click()
    scene.ended(1)
    expect(scene.answer.locator("strong")).to_have_text("brief")
    expect(page.get_by_role("log").locator("strong", has_text="brief")).to_have_count(1)

    scene.say("$ cp cart.py copy.py\nthen wait")
    expect(scene.answer).to_contain_text("waiting")
    expect(page.get_by_role("region", name="Changes")).to_contain_text(f"zenmesh task apply {first.id[:8]}")
    page.get_by_role("button", name="Interrupt").click()
    expect(page.locator(".thread > header")).to_contain_text("interrupted")
    scene.say("go on")
    scene.ended(3)
    expect(page.locator(".diff strong")).to_have_text(["cart.py", "copy.py"])
    expect(page.locator(".diff .added span")).to_have_text(["+total = sum"] * 2)
    expect(page.locator(".diff").last).to_be_in_viewport()
    page.get_by_role("link", name="All conversations").click()
    expect(page.locator(f'.talks a[href$="{first.id}"]')).to_contain_text("shop · alice · small · 3 turns")


def test_an_open_thread_gets_questions_and_answers_them(scene: Scene) -> None:
    page = scene.page
    scene.begin("wait")
    expect(scene.answer).to_contain_text("waiting")
    scene.say("now ask")
    page.goto(f"{scene.url}/#/")
    page.get_by_role("region", name="Waiting for you").get_by_role("link", name="Which colour?").click()
    question = page.get_by_role("region", name="Question").last
    question.get_by_label("Something else").fill("Green")
    question.get_by_label("Blue").check()
    assert 'asks "Which colour?' in scene.bob.cli_text("status")
    assert scene.fits_a_phone()
    question.get_by_role("button", name="Answer").click()
    expect(scene.answer).to_contain_text("colour: Blue")
    expect(question).to_contain_text("answered")
    scene.ended(1)

    scene.say("again, ask")
    expect(page.get_by_role("button", name="Send answer")).to_be_visible()
    scene.say("Teal")
    expect(scene.answer).to_contain_text("colour: Teal")


def test_turns_that_need_attention_are_listed_first_until_handled(scene: Scene) -> None:
    texts = "$ touch applied", "$ touch branched", "$ touch unwanted", "refuse", "<b>alone</b> ask"
    applied, branched, unwanted, failed, alone = tasks = [
        scene.node.submit("small", text=text, repo=scene.shop) for text in texts
    ]
    for task in tasks:
        task.wait()

    def left() -> dict[str, str]:
        items = json.loads(scene.bob.cli_text("status", "--json"))["waiting_for_you"]
        return {item["title"]: item["kind"] for item in items if item["title"] in texts}

    assert left() == dict(zip(texts, [*["not_applied"] * 3, "failed", "decided_alone"], strict=True))
    heading, first, *_ = scene.bob.cli_text("status").splitlines()
    assert heading == "Waiting for you:"
    resume = f"`zenmesh chat --resume {alone.id[:8]}`"
    assert first.endswith(f'in shop: the agent continued without your answer to "Which colour?": {resume}')
    scene.page.goto(f"{scene.url}/#/")
    rows = scene.page.get_by_role("region", name="Waiting for you").locator(".items > div")
    expect(rows.filter(has_text="touch applied")).to_contain_text(f"zenmesh task apply {applied.id[:8]}")
    assert scene.page.locator("html").evaluate("one => one.scrollWidth") <= PHONE["width"]

    applied.apply()
    (scene.shop / "applied").unlink()  # as on another branch
    branched.branch("kept")
    scene.node.submit(text="try again", continues=failed.id).wait()
    rows.filter(has_text="touch unwanted").get_by_role("button", name="Dismiss").click()
    expect(rows.filter(has_text=re.compile("touch (applied|branched|unwanted)"))).to_have_count(0)
    rows.get_by_role("link", name="<b>alone</b> ask").click()
    expect(scene.page.get_by_role("region", name="Question")).to_contain_text("not answered")
    assert left() == {}
    assert [change.path for change in unwanted.changes()] == ["unwanted"]


def test_a_plan_is_rejected_and_then_approved(scene: Scene) -> None:
    scene.begin("$ touch planned.py", plan=True, attached=True)
    page = scene.page
    plans = page.get_by_role("region", name="Plan")
    plans.get_by_label("What should change?").fill("add a test")
    plans.get_by_role("button", name="Reject").click()
    expect(plans.first).to_contain_text("rejected")
    expect(plans.nth(1).locator(".markdown")).to_contain_text("add a test")
    assert scene.fits_a_phone()
    plans.get_by_role("button", name="Approve").click()
    expect(plans.nth(1)).to_contain_text("approved")
    expect(page.locator(".diff strong")).to_have_text("planned.py")


def test_unattended_plan_can_be_approved_later(scene: Scene) -> None:
    task = scene.node.submit("small", text="tidy up", repo=scene.shop, plan=True)
    task.wait()
    scene.page.goto(f"{scene.url}/#/conversations/{task.id}")
    scene.page.get_by_role("button", name="Approve").click()
    expect(scene.page.locator(".bubble").nth(1)).to_contain_text("The plan is approved")
    scene.ended(2)
    expect(scene.page.get_by_role("button", name="Approve")).to_have_count(0)


def test_agent_output_cannot_inject_active_content(scene: Scene) -> None:
    """The small agent has few kinds of events, so the test injects the others, as a lender could."""
    page, text = scene.page, HOSTILE
    options = [{"label": text, "description": text}]
    events = [
        *({"kind": kind} for kind in ("thought", "stdout", "stderr", "tool", "notice", "unknown")),
        {"kind": "tool_start", "call": "x", "command": f"run {text}"},
        {"kind": "diff", "call": "x", "path": text, "added": 1, "removed": 0},
        {"kind": "tool_end", "call": "x", "failed": True, "exit_status": 1, "output": text, "lines": 1},
        {"kind": "todos", "items": [{"text": text, "status": "pending"}]},
        {"kind": "wait", "what": "setup", "over": True},
        {"kind": "said", "id": "a"},
        {"kind": "plan", "id": "b"},
        {"kind": "question", "id": "c", "fields": [{"name": "n", "text": text, "options": options}]},
        {"kind": "answered", "id": "c"},
    ]

    def add_events(route) -> None:
        body = route.fetch().json()
        if (result := body["result"])["ended"]:
            result["events"] += [{"seq": result["next"] + n, "text": text, **one} for n, one in enumerate(events, 1)]
        route.fulfill(body=json.dumps(body))

    page.route("**/v1/task/events", add_events)
    scene.begin(text)
    for selector in ("h1", ".bubble", ".call.failed", ".todos", ".thought", ".output", ".reply", ".panel .markdown"):
        expect(page.locator(f".thread {selector}").last).to_contain_text("<u>grüße")
    scene.ended(1)
    page.unroute_all(behavior="wait")
    assert page.locator("main :is(img, script, u)").count() == 0
    assert {link.get_attribute("href") for link in page.locator(".markdown a").all()} == {
        "https://pictures.invalid/b.png"
    }
    assert not set(page.locator("main").text_content()) & {"\x1b", "\u202e"}
    assert scene.fits_a_phone()


def test_message_is_sent_once_if_the_response_is_lost(scene: Scene) -> None:
    page, task = scene.page, scene.begin("hello")
    scene.ended(1)
    page.route("**/v1/task/say", lambda route: (route.fetch(), route.abort()), times=1)
    scene.field.fill("only once")
    scene.field.press("Enter")
    expect(page.locator(".dock")).to_contain_text("Confirmed.")
    scene.ended(2)
    expect(scene.field).to_have_value("")
    assert scene.node.conversation(task.id)["turn_count"] == 2


def test_hidden_tab_stops_polling_and_a_reader_cannot_send_messages(scene: Scene, tmp_path: Path) -> None:
    page, task = scene.page, scene.begin("wait")
    expect(scene.answer).to_contain_text("waiting")
    show = "hidden => { Object.defineProperty(document, 'hidden', {value: hidden, configurable: true});"
    show += "dispatchEvent(new Event('visibilitychange')) }"

    def waits(request):
        return '"attached":true' in (request.post_data or "")

    page.evaluate(show, True)
    page.route("**/task/events", lambda route: waits(route.request) or route.continue_())  # no event ends the wait
    with page.expect_request(waits) as wait:
        page.evaluate(show, False)
    with page.expect_event("requestfailed", lambda request: request is wait.value):
        page.evaluate(show, True)
    page.unroute_all(behavior="ignoreErrors")
    with page.expect_request(waits):
        page.evaluate(show, False)

    file, url = tmp_path / "guest.pem", scene.url.replace("http:", "https:")
    scene.bob.cli("access", "grant", "guest", "--scope", "read", "--out", str(file))
    certificate = {"origin": url, "certPath": file, "keyPath": file}
    with page.context.browser.new_page(client_certificates=[certificate], ignore_https_errors=True) as guest:
        guest.goto(f"{url}/login")
        guest.get_by_role("link", name="Conversations").click()
        guest.locator(f'.talks a[href$="{task.id}"]').click()
        scene.say("now ask")
        expect(guest.get_by_role("region", name="Question")).to_contain_text("Which colour?")
        expect(guest.locator(".thread form")).to_have_count(0)


ASKING_WORKER = """
import dataclasses, datetime, sys, typing
from zenmesh.agent import agent

@dataclasses.dataclass
class Decision:
    approve: bool
    cents: int
    reason: typing.Literal["damaged", "late"]
    due: datetime.date
    extras: list[typing.Literal["voucher", "apology"]]
    limit: int | None
    note: str = ""

agent()(lambda task: task.ask(task.input, answer_type=Decision, timeout=86400)).run()
"""


def test_answer_a_workers_typed_question_from_the_inbox(scene: Scene) -> None:
    page = scene.page
    typed(scene.bob, "lend", "billing", "--open", "--mode", "lines", "--", sys.executable, "-c", ASKING_WORKER)
    task = scene.node.submit("billing", "Refund <b>order 1042</b>?")
    page.goto(f"{scene.url}/#/")
    page.get_by_role("link").filter(has_text="billing at bob").filter(has_text="question").click()
    expect(page.get_by_role("region", name="Question")).to_contain_text("Refund <b>order 1042</b>?")
    page.get_by_label("Yes").check()
    page.get_by_label("late").check()
    cents = page.get_by_role("group", name="Cents").get_by_role("textbox")
    due = page.get_by_role("group", name="Due").get_by_role("textbox")
    due.fill("01/02/2027")
    cents.fill("many")
    cents.press("Enter")
    expect(page.locator("main")).to_contain_text("Cents – expected an integer")
    cents.fill("1250")
    cents.press("Enter")
    expect(page.locator("main")).to_contain_text("type 2027-01-02 or 2027-02-01")
    due.fill("1 Feb 2027")
    due.press("Enter")
    left_empty = {"extras": [], "limit": None, "note": ""}
    assert task.result(60) == {"approve": True, "cents": 1250, "reason": "late", "due": "2027-02-01", **left_empty}
    expect(page.get_by_role("region", name="Question")).to_have_count(0)
