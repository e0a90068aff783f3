"""The web UI in Chromium, on three real nodes. The viewer is alice; alice and bob each lend an editor."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

import zenmesh
from bootstrap.client.visits import PairingVisit
from tests.support.coding import git, repository
from tests.support.commands import conforms
from tests.support.processes import QUICK, ZENMESH, Federation, Home, all_vote, patiently
from tests.support.web import chromium, faults_of, site
from wire.ids import PeerId, SwarmId

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

MARKUP = "\"'><img src=x onerror=alert(1)><script>alert(2)<\\script><u>grüße"
FILES = {"a.txt": "same\n-- old\n"}
# Repeats its input wherever an agent can. With "stay" it works until it has moved.
EDITOR = """
from zenmesh.agent import Failed, agent

@agent()
def edit(task):
    task.say(f"working on {task.input}")
    call = {"call": "1", "text": task.input}
    task.event("tool_start", **call, command=f"run {task.input}")
    task.event("diff", **call, path=task.input)
    task.event("tool_end", **call, failed=True, output=task.input)
    task.event("todos", items=[{"text": task.input, "status": "pending"}])
    task.progress(0.5, task.input)
    while task.input.startswith("stay") and not task.resumed:
        task.sleep(60)
    if task.input.startswith("fail"):
        raise Failed(task.input)
    (task.dir / "a.txt").write_text(f"same\\n{task.input}\\n")
    (task.dir / "<u>grüße.txt").write_text("++ new\\n")
    (task.dir / "outward").symlink_to("../elsewhere")
    return f"did {task.input}"

edit.run()
"""


@dataclass
class Scene:
    alice: Home
    bob: Home
    carol: Home
    page: Page
    url: str

    def open(self, view: str) -> None:
        self.page.goto(f"{self.url}/#/{view}")

    def card(self, title: str) -> Locator:
        return self.page.get_by_role("region", name=title, exact=True)

    def press(self, verb: str) -> None:
        """Press a button, and confirm its dialog."""
        self.page.get_by_role("button", name=verb).click()
        self.page.get_by_role("dialog").get_by_role("button", name=verb).click()
        expect(self.page.get_by_role("dialog")).to_have_count(0)

    def submit(self, text: str, **options: object) -> zenmesh.Task:
        return zenmesh.connect(self.alice.directory).submit("editor", text=text, **options)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=30_000)
    with chromium() as running:
        yield running


@pytest.fixture(scope="module")
def shared(browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    pool = {"type": "editor", "mode": "lines", "command": [sys.executable, "-c", EDITOR], "tags": ["gpu"]}
    pool["uses_model"] = False  # so that it accepts a spending limit
    with Federation(tmp_path_factory.mktemp("page")) as federation:
        homes = federation.form("alice", "bob", "carol", agents={"alice": pool, "bob": {**pool, "cost": 5}})
        for home in homes:
            home.wait_until(all_vote, "all have a vote")
        homes[0].wait_offered("editor")
        homes[1].wait_offered("editor")
        with site(homes[0].directory, "--token-lifetime", "5s") as running:  # so the page must renew its token
            page = browser.new_page(reduced_motion="reduce")
            page.goto(running.link)
            expect(page.get_by_role("region", name="First steps")).to_contain_text("zenmesh task submit")
            assert page.url == f"{running.page}/", "the key has left the address bar"
            yield Scene(*homes, page, running.page)


@pytest.fixture
def scene(shared: Scene) -> Iterator[Scene]:
    """Yield the shared scene. After the test, check for script errors, policy violations and foreign requests."""
    with faults_of(shared.page, shared.url) as faults:
        yield shared
    assert faults == []


@pytest.mark.smoke
def test_submit_by_keyboard_watch_and_cancel(scene: Scene) -> None:
    page = scene.page
    page.get_by_role("button", name="New task").press("Enter")
    expect(page.get_by_label("Input")).to_be_focused()
    page.keyboard.type("stay, grüße\t")
    page.get_by_role("dialog").get_by_label("Swarm").press("b")
    page.get_by_label("Send as").press("j")
    page.get_by_role("button", name="Submit").press("Enter")
    expect(page.get_by_role("dialog")).to_contain_text("not valid JSON")
    page.get_by_label("Send as").press("ArrowUp")
    page.get_by_label("Max USD").fill("0.5")
    page.get_by_label("Conversation USD").fill("2")
    page.get_by_role("button", name="Submit").press("Enter")
    expect(page.get_by_role("log")).to_contain_text("working on stay, grüße")
    expect(page.get_by_text("$0.50, $2.00 for the conversation")).to_be_visible()
    scene.open("map")
    expect(page.locator(".lease")).to_have_text("bob lends 1 agent to alice")
    page.go_back()
    scene.press("Cancel task")
    expect(page.locator(".heading .badge")).to_have_text("cancelled")


def test_move_an_agent_and_see_its_diff(scene: Scene, tmp_path: Path) -> None:
    page, task = scene.page, scene.submit("stay and edit", repo=repository(tmp_path, FILES))
    scene.open("")
    expect(scene.card("Running")).to_contain_text(re.compile("stay and edit.*main.*1 file"))
    scene.open("agents")
    scene.press("Move")
    scene.open("map")
    expect(page.locator(".move")).to_have_text("An agent is moving from alice to bob")
    scene.open("agents")
    bars = scene.card("Timeline").locator(f'a[href$="{task.id}"]')
    expect(bars).to_have_count(2)
    bars.first.click()
    expect(scene.card("Execution").locator(".place")).to_have_text(["editor-1 on alice", "editor-1 on bob"])
    expect(page.locator(".diff strong")).to_have_text(["<u>grüße.txt", "a.txt"])
    expect(page.locator(".added span")).to_have_text(["+++ new", "+stay and edit"])
    expect(page.locator(".removed span")).to_have_text(["--- old"])
    expect(page.locator(".notice.warn")).to_contain_text("outward")


def test_node_can_be_drained_and_resumed(scene: Scene) -> None:
    scene.open("agents")
    for verb, draining in (("Drain", True), ("Resume", False)):
        scene.press(verb)
        assert scene.alice.call("agents")["draining"] is draining


def test_filters_and_pagination_lead_to_a_queued_task_with_its_reason(scene: Scene) -> None:
    holder = scene.submit("stay in the way", to="bob")
    next(iter(holder.events()))
    scene.open("agents")
    expect(scene.card("Agents of other swarms")).to_contain_text("alice has editor-1 for up to")
    page, made = scene.page, [scene.submit(f"number {number}", to="bob") for number in range(52)]
    made[-1].cancel()
    scene.open("tasks")
    page.get_by_label("Filter by type").select_option("editor")
    expect(page.get_by_role("link", name="Queued")).to_have_attribute("href", "#/tasks?type=editor&state=QUEUED")
    page.get_by_role("link", name="Queued").click()
    expect(page.locator("tbody a").first).to_have_text("number 50")
    page.get_by_role("link", name="Older").click()
    expect(page.locator("tbody a")).to_have_text(["number 0"])
    page.locator("tbody a").click()
    expect(page.locator("main .notice").first).to_contain_text(
        scene.alice.call("task/show", {"task": made[0].id})["reason"]
    )
    for task in (*made[:-1], holder):
        task.cancel()


def test_user_can_vote_on_a_proposal(scene: Scene) -> None:
    proposal = scene.bob.cli("federation", "expel", "carol", "--reason", MARKUP, "--deadline", "10m").json["proposal"]
    scene.open("")
    scene.card("Waiting for you").get_by_role("link", name="expel").click()
    expect(scene.page.locator("#nav a")).to_have_count(6)
    expect(scene.card("expel")).to_contain_text(MARKUP)
    expect(scene.card("expel")).to_contain_text("alice: no vote yet")
    scene.press("Reject")
    expect(scene.card("Decided")).to_contain_text("rejected")
    expect(scene.card("Decided")).to_contain_text(MARKUP)
    expect(scene.card("Decided")).to_contain_text("alice reject")
    assert scene.alice.call("decisions", {"proposal": proposal})["tally"]["reject"] == 1


def test_a_newcomers_request_is_shown_with_its_code(scene: Scene) -> None:
    address, _, peer = scene.alice.addresses()[0].rpartition("/p2p/")
    visit = PairingVisit(SwarmId(bytes(16)), "dave", PeerId(peer), [address])
    with ThreadPoolExecutor() as thread:  # Playwright's event loop has this one
        thread.submit(visit.until, lambda newcomer: newcomer.code).result()
    command = f"zenmesh federation admit dave --code {visit.newcomer.code}"
    scene.open("")
    expect(scene.card("Waiting for you")).to_contain_text(command)
    scene.open("tasks")
    expect(scene.page.get_by_text(command)).to_be_visible()
    scene.alice.cli(*command.split()[1:])
    expect(scene.page.get_by_text(command)).to_have_count(0)


def test_markup_is_escaped_and_every_view_fits_a_phone_screen(scene: Scene, tmp_path: Path) -> None:
    page, text = scene.page, MARKUP + "W" * 60
    done, failed = scene.submit(text, repo=repository(tmp_path, FILES), key=text), scene.submit(f"fail {text}")
    scene.alice.call("shared/put", {"key": text, "value": ["<u>value", 2**63 - 1]})
    scene.bob.put(text, "<u>value")
    places = {
        f"tasks/{done.id}": dict.fromkeys(
            ["h1", "pre", ".call.failed", ".todos", "[aria-label=Changes]", "dl"], text
        ),
        f"tasks/{failed.id}": {".notice.bad": text},
        "": {"[aria-label='Recently finished']": text},
        "map": {".list": text},
        "tasks": {"table": text},
        "conversations": {"h1": "Conversations"},
        "agents": {"[aria-label='Offered to you']": "gpu"},
        "lent": {"h1": "Lent"},
        "tokens": {"h1": "Usage"},
        "memory": {".list": text, "pre": f'"<u>value", {2**63 - 1}'},
        "proposals": {"h1": "Proposals"},
        "memory?space=swarms": {".list": text, "pre": "<u>value"},
    }
    page.set_viewport_size({"width": 360, "height": 740})
    for view, expected in places.items():
        scene.open(view)
        for selector, shown in expected.items():
            expect(page.locator(f"main {selector}").first).to_contain_text(shown)
        assert page.locator("main :is(img, script, u)").count() == 0, view
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, view
    page.set_viewport_size({"width": 1280, "height": 720})


def test_the_lender_stops_a_task(scene: Scene) -> None:
    task = zenmesh.connect(scene.bob.directory).submit("editor", text="stay <u>here", to="alice")
    scene.open("lent")
    expect(scene.page.locator("main table")).to_contain_text("stay <u>here")
    scene.press("Stop")
    assert task.wait()["error"] == "the lender stopped the task"


def test_names_and_usage_from_other_members_are_displayed_safely(scene: Scene) -> None:
    """Our commands refuse such names, and these agents have no model. So the test changes the answers in transit."""
    page = scene.page

    def alter(route) -> None:
        answer = route.fetch()
        spent = {
            "day_ms": time.time() // 86_400 * 86_400_000,
            "swarm": "carol",
            "input_tokens": 700,
            "output_tokens": 50,
        }
        body = answer.text().replace('"borrowed":[]', f'"borrowed":{json.dumps([spent, spent])}')
        body = body.replace('"carried_by":null', '"carried_by":"carol"')
        body = re.sub(r'"health":{[^}]*}', '"health":null', body)  # as under the creator's rule
        route.fulfill(response=answer, body=re.sub(r'"(carol|editor|gpu|demo|test)"', r'"<u>\1"', body))

    page.route("**/v1/**", alter)
    scene.open("map")
    page.reload()
    expect(page.locator(".carried").first).to_contain_text("relayed by <u>carol")
    for view, shown in (
        ("map", "<u>demo"),
        ("agents", "<u>editor"),
        ("tasks", "<u>carol"),
        ("tokens", "1,500 tokens"),
    ):
        scene.open(view)
        expect(page.locator("main")).to_contain_text(shown)
        assert page.locator("u").count() == 0
    expect(page.locator(".day").last).to_have_text("1,500")
    page.unroute_all(behavior="wait")


def test_a_redraw_keeps_focus_and_typing_and_a_reload_keeps_the_theme(scene: Scene) -> None:
    page = scene.page
    scene.open("memory")
    page.get_by_label("Key prefix").press_sequentially("nothing", delay=20)
    expect(scene.card("Keys")).to_contain_text("No keys match this prefix")
    expect(page.get_by_label("Key prefix")).to_be_focused()
    expect(page.get_by_label("Key prefix")).to_have_value("nothing")
    light = page.evaluate("getComputedStyle(document.body).backgroundColor")
    page.get_by_label("Toggle dark mode").click()
    page.reload()
    expect(page.locator("body")).not_to_have_css("background-color", light)


def test_a_browser_with_a_certificate_gets_the_scope_of_its_grant(
    scene: Scene, browser: Browser, tmp_path: Path
) -> None:
    file, url = tmp_path / "guest.pem", scene.url.replace("http:", "https:")
    scene.alice.cli("access", "grant", "guest", "--scope", "read", "--out", str(file))
    certificate = {"origin": url, "certPath": file, "keyPath": file}
    with browser.new_page(client_certificates=[certificate], ignore_https_errors=True) as page:
        page.goto(f"{url}/login")
        page.get_by_role("link", name="Agents", exact=True).click()
        expect(page.get_by_role("region", name="Your agents")).to_contain_text("editor-1")
        expect(page.get_by_role("button", name=re.compile("New task|Drain"))).to_have_count(0)
        scene.alice.cli("access", "revoke", "guest")
        expect(page.locator("#banner")).to_contain_text("You are logged out")


def test_the_form_warns_when_it_names_a_blocked_swarm(scene: Scene) -> None:
    page = scene.page
    scene.alice.cli("lent", "block", "bob")
    try:
        page.get_by_role("button", name="New task").click()
        page.get_by_label("Input").fill("despite the block")
        page.get_by_role("dialog").get_by_label("Swarm").select_option("bob")
        page.get_by_role("button", name="Submit").click()
        expect(page.locator("#toast")).to_contain_text("bob is blocked")
        expect(page.locator(".heading .badge")).to_have_text("done")
    finally:
        scene.alice.cli("lent", "unblock", "bob")


def test_outages_of_another_node_and_the_local_node_are_shown(scene: Scene) -> None:
    page = scene.page
    scene.open("map")
    expect(page.locator(".swarm.good")).to_have_count(3)
    scene.carol.kill()
    expect(page.locator(".swarm:not(.good)")).to_contain_text("carol")
    scene.alice.kill()
    expect(page.locator("#banner")).to_contain_text("The node is not running")
    scene.alice.run()
    scene.carol.run()
    expect(page.locator("#banner")).to_be_empty()
    expect(page.locator(".swarm.good")).to_have_count(3)


@pytest.mark.sandbox
def test_demo_shows_tasks_and_a_plan_and_cleans_up(browser: Browser, tmp_path: Path) -> None:
    line = [*ZENMESH, "demo", "--web", "--swarms", "2", "--json"]
    with QUICK(line, stdout=subprocess.PIPE, env={**os.environ, "TMPDIR": str(tmp_path)}) as demo:
        try:
            said = json.loads(demo.stdout.readline())
            conforms(said, "demo")
            page = browser.new_page(reduced_motion="reduce")
            page.goto(said["link"])
            page.locator("#nav").get_by_role("link", name="Federation").click()
            page.locator(".list a").filter(has_text=re.compile("double quotes|long functions")).last.click()
            expect(page.get_by_role("log")).to_contain_text("read __init__.py")
            page.get_by_role("link", name="Work", exact=True).click()
            page.get_by_role("link", name="Plans").click()
            page.get_by_role("link", name="currency", exact=True).click()
            owner = browser.new_page(reduced_motion="reduce")
            owner.goto(said["review_link"])
            for verb, changed in (("Send back", "orders.py"), ("Accept", "README.md")):
                owner.get_by_role("link", name="Reviews").click()
                owner.get_by_role("region", name="Waiting", exact=True).get_by_role("link").click(timeout=120_000)
                expect(owner.locator(".diff strong").first).to_have_text(changed)
                owner.get_by_role("button", name=verb).click()
                owner.locator("textarea").fill("Describe it, please.")
                owner.get_by_role("dialog").get_by_role("button", name=verb).click()
                expect(owner.get_by_role("dialog")).to_have_count(0)
            expect(page.locator(".step .badge")).to_have_text(["accepted", "done", "done"], timeout=120_000)
            invoices = Path(said["directory"], "shop", "invoices")
            assert any((invoices / ".git/refs/heads/currency").exists() for _ in patiently(60))
            assert "order['currency']" in git(invoices, "show", "currency:invoices.py")
        finally:
            demo.terminate()
    assert (demo.returncode, list(tmp_path.iterdir())) == (0, [])
    expect(page.locator("#banner")).to_contain_text("The web server is not responding")
