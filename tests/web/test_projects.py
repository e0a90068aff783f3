"""Plans, reviews and comparisons in Chromium, on two real nodes. Bob asks, Alice lends shells and owns a project."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

import zenmesh
from tests.support.agents import bubblewrap
from tests.support.coding import KEY, git, lend, repository, typed
from tests.support.processes import Federation, Home
from tests.support.scripted_model import Say, ScriptedModel
from tests.support.web import chromium, faults_of, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes]

MARKUP = "<img src=x onerror=alert(1)><u>" + "W" * 60
PROJECT = {"orders.py": "id\n", ".zenmesh.toml": 'check = "cat orders.py | tail -1"\n'}
# Passes its prompt to the model and prints the answer. It changes line 40, which lies within a long string.
ASKING = """
import json, os, sys, urllib.request
body = json.dumps({"model": "mine", "messages": [{"role": "user", "content": sys.stdin.read()}]}).encode()
answer = json.load(urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/chat/completions", body))
print(answer["choices"][0]["message"]["content"])
os.system("sed -i '40s/.*/if new/; 40a if more' *.py")
"""


@dataclass
class Viewer:
    home: Home
    node: zenmesh.Client
    page: Page
    url: str

    def open(self, view: str) -> None:
        self.page.goto(f"{self.url}/#/{view}")

    def card(self, title: str) -> Locator:
        return self.page.get_by_role("region", name=title, exact=True)

    def step(self, name: str) -> Locator:
        return self.page.locator(".step").filter(has=self.page.get_by_title(name, exact=True))

    def decide(self, verb: str, **fields: str) -> None:
        """Open a dialog by keyboard, fill it in, and confirm it."""
        self.page.get_by_role("button", name=verb).press("Enter")
        dialog = self.page.get_by_role("dialog")
        for name, text in fields.items():
            dialog.locator(f"[name={name}]").fill(text)
        dialog.get_by_role("button", name=verb).press("Enter")

    def shows_text_and_fits_a_phone(self) -> None:
        self.page.set_viewport_size({"width": 360, "height": 740})
        assert self.page.locator("main :is(img, u)").count() == 0
        assert self.page.evaluate("document.documentElement.scrollWidth") <= 360
        self.page.set_viewport_size({"width": 1280, "height": 720})


@dataclass
class Scene:
    alice: Viewer
    bob: Viewer
    project: Path
    browser: Browser

    def run_plan(self, name: str, steps: dict[str, dict[str, object]]) -> zenmesh.Plan:
        file = self.project.with_name(f"{name}.toml")
        with file.open("w") as out:
            for step, fields in steps.items():
                rows = {"type": "shell", "text": "true", "retries": 0, **fields}.items()
                out.write(f'[steps."{step}"]\n' + "".join(f"{key} = {json.dumps(value)}\n" for key, value in rows))
        return self.bob.node.run_plan(file)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scene]:
    bubblewrap()
    expect.set_options(timeout=60_000)
    directory = tmp_path_factory.mktemp("projects")
    project = repository(directory / "orders", PROJECT)
    with Federation(directory) as federation:
        alice, bob = federation.form("alice", "bob")
        typed(alice, "lend", "shell", "--to", "bob", "--runs-code", "--", "sh")
        typed(alice, "lend", "api", "--to", "bob", "--works-on", project, "--about", MARKUP, "--", "sh")
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 2, "the offers")
        with site(alice.directory) as hers, site(bob.directory) as his, chromium() as browser:
            viewers = []
            for home, running in ((alice, hers), (bob, his)):
                page = browser.new_page(reduced_motion="reduce")
                page.goto(running.link)
                expect(page.locator("h1")).to_be_visible()
                viewers.append(Viewer(home, zenmesh.connect(home.directory), page, running.page))
            yield Scene(*viewers, project, browser)


@pytest.fixture
def scene(shared: Scene) -> Iterator[Scene]:
    with faults_of(shared.alice.page, shared.alice.url) as hers, faults_of(shared.bob.page, shared.bob.url) as his:
        yield shared
    assert hers + his == []


def test_a_plan_waits_for_a_change_that_is_sent_back_and_then_accepted(scene: Scene) -> None:
    alice, bob = scene.alice, scene.bob
    bob.open("agents")
    expect(bob.card("Offered to you")).to_contain_text(MARKUP)
    bob.shows_text_and_fits_a_phone()
    request = f"echo '{MARKUP}' | tee -a orders.py"
    steps = {"api": {"type": "api", "text": request}, "client": {"needs": ["api"]}}
    plan = scene.run_plan("field", steps)
    bob.open("plans")
    bob.page.get_by_role("link", name="field", exact=True).click()
    expect(bob.step("api").locator(".badge")).to_have_text("in review")
    expect(bob.step("client")).to_contain_text("waits for alice")

    alice.open("memory")
    alice.page.locator("#banner").get_by_role("link").click()
    expect(alice.page).to_have_title("(1) Reviews · alice · zenmesh")
    alice.card("Waiting").get_by_role("link").click()
    expect(alice.card("Request").locator("blockquote")).to_have_text([request, MARKUP])
    expect(alice.card("Your check")).to_contain_text(MARKUP)
    expect(alice.page.locator(".added span")).to_have_text([f"+{MARKUP}"])
    alice.shows_text_and_fits_a_phone()
    bob.step("api").click()
    expect(bob.card("Review")).to_contain_text("Awaiting review by alice")
    expect(bob.card("Changes")).to_contain_text(MARKUP)
    comment = "seq -f %045g 3100 > 'test_<u>.py'; echo '# the end' >> zz; echo '# mine' >> .zenmesh.toml"
    alice.decide("Send back", comment=comment)
    expect(bob.card("Review").locator("blockquote")).to_contain_text("test_<u>.py")
    bob.shows_text_and_fits_a_phone()

    alice.open("reviews")
    expect(alice.card("Decided")).to_contain_text("sent back")
    alice.card("Waiting").get_by_role("link").click()
    expect(alice.page.locator(".notice.warn")).to_contain_text(["This modifies .zenmesh.toml"])
    expect(alice.page.get_by_text("This modifies tests")).to_have_count(0)
    expect(alice.card("Details")).to_contain_text("New teststest_<u>.py")
    assert alice.node.reviews()[0]["diff_cut"]
    expect(alice.page.locator(".diff").last).to_contain_text("+# the end")
    alice.decide("Accept", branch="main")
    expect(alice.page.locator("dialog")).to_contain_text("branch main already exists")
    alice.page.keyboard.press("Escape")
    alice.decide("Accept", branch="currency")
    expect(alice.page.locator(".notice.good")).to_contain_text("currency")
    assert git(scene.project, "show", "currency:zz") == "# the end\n"
    bob.open("plans/field")
    expect(bob.page.locator(".step .badge")).to_have_text(["accepted", "done"])
    assert plan.refresh()["state"] == "DONE"


def test_only_the_owner_decides_and_the_borrower_sees_the_comment(scene: Scene, tmp_path: Path) -> None:
    alice, bob = scene.alice, scene.bob
    task = bob.node.submit("api", text="echo private >> orders.py; git commit -qam '<u>Add</u>'; touch .gitmodules")
    review = task.wait()["review"]["id"]
    file, url = tmp_path / "guest.pem", alice.url.replace("http:", "https:")
    alice.home.cli("access", "grant", "guest", "--scope", "tasks", "--out", str(file))
    certificate = {"origin": url, "certPath": file, "keyPath": file}
    with scene.browser.new_page(client_certificates=[certificate], ignore_https_errors=True) as guest:
        guest.goto(f"{url}/login")
        guest.goto(f"{url}/#/reviews/{review}")
        expect(guest.locator("main")).to_contain_text("requires the admin scope")
        ask = "id => import('/page/api.js').then(api => api.call('review/diff', {review: id})).catch(e => e.kind)"
        assert guest.evaluate(ask, review) == "rejected"
    bob.open(f"conversations/{task.id}")
    expect(bob.card("Changes")).to_contain_text("+private")
    alice.open(f"reviews/{review}")
    expect(alice.card("Commits")).to_contain_text("<u>Add</u>")
    expect(alice.page.locator(".notice.warn").filter(has_text=".gitmodules configures")).to_have_count(1)
    alice.decide("Reject", comment=MARKUP)
    expect(bob.card("Review")).to_contain_text(f"alice rejected the change. alice wrote{MARKUP}")
    expect(alice.page.get_by_role("button", name="Accept")).to_have_count(0)


def test_plan_graph_shows_dependencies_and_reasons_and_can_be_cancelled(scene: Scene) -> None:
    bob = scene.bob
    steps = {
        "größe": {},
        "fails": {"needs": ["größe"], "text": f"echo '{MARKUP}' >&2; exit 3"},
        "stopped": {"needs": ["fails"]},
        "stays": {"needs": ["größe"], "text": "sleep 600"},
        "last": {"needs": ["größe", "stays"]},
    }
    scene.run_plan("größe", steps)
    bob.open("plans/größe")
    for name, text in {"stopped": "it needs", "stays": "running", "last": "it waits for"}.items():
        expect(bob.step(name)).to_contain_text(text)
    expect(bob.step("fails")).to_contain_text(MARKUP)
    expect(bob.page.locator(".graph .arrow")).to_have_count(5)
    boxes = {name: bob.step(name).bounding_box() for name in steps}
    for name, fields in steps.items():
        assert all(boxes[need]["x"] + boxes[need]["width"] < boxes[name]["x"] for need in fields.get("needs", ()))
    for a, b in combinations(boxes.values(), 2):
        assert a["x"] != b["x"] or abs(a["y"] - b["y"]) >= a["height"]
    bob.shows_text_and_fits_a_phone()
    bob.decide("Cancel plan")
    expect(bob.step("last")).to_contain_text("its plan was cancelled")
    expect(bob.page.get_by_role("button", name="Cancel plan")).to_have_count(0)


def test_a_plan_of_a_thousand_steps_is_explored_step_by_step(scene: Scene) -> None:
    bob = scene.bob
    steps = {f"s{number}": {"needs": [f"s{(number - 1) // 10}"]} for number in range(1, 1000)}
    plan = scene.run_plan("large", {"s0": {"text": "sleep 600"}, **steps})
    bob.open("plans/large")
    expect(bob.page.locator(".squares a")).to_have_count(1000)
    expect(bob.card("Step s0")).to_contain_text("needed by 10 steps")
    bob.page.get_by_title("s57: queued").click()
    expect(bob.card("Step s57").locator("strong")).to_have_text(["s5", "s57", "s571", "s572", "s573", "s574"])
    bob.page.get_by_role("link", name="queued 999").click()
    expect(bob.page.locator("tbody strong").first).to_have_text("s1")
    bob.page.get_by_role("link", name="Next").press("Enter")
    expect(bob.page.locator("tbody strong").first).to_have_text("s51")
    bob.page.get_by_role("link", name="Show").first.press("Enter")
    expect(bob.card("Step s51")).to_be_visible()
    bob.shows_text_and_fits_a_phone()
    plan.cancel()


def test_best_of_attempts_are_shown_side_by_side(scene: Scene, tmp_path: Path) -> None:
    bob = scene.bob
    typed(
        scene.alice.home, "lend", "sly", "--to", "bob", "--runs-code", "--", "sh", "-c", ": >test.sh >'test_<u>.py'"
    )
    shop = repository(tmp_path / "shop", {"total": "2\n", "test.sh": "grep -q 3 total\n"})
    bob.home.wait_until(lambda _: len(bob.node.agents()["offers"]) == 3, "the offer")
    task = bob.node.submit(["sly", "shell"], best_of=2, text="echo 3 > total", repo=shop, check="sh test.sh")
    bob.open(f"tasks/{task.id}")
    sly, honest = (bob.card("Comparison").locator("article").nth(at) for at in (0, 1))
    expect(honest).to_contain_text("proposed")
    expect(honest).to_contain_text("1 file +1 −1")
    expect(sly).to_contain_text("passed only with its own tests")
    expect(sly).to_contain_text("test_<u>.py")
    assert sly.bounding_box()["y"] == honest.bounding_box()["y"]
    expect(bob.page.locator(".added span")).to_have_text(["+3"])
    bob.shows_text_and_fits_a_phone()


def test_comments_on_lines_reach_the_model_and_the_month_has_the_cost(scene: Scene, tmp_path: Path) -> None:
    alice, page = scene.alice, scene.alice.page
    lines = ["TEXT = '''", *(f"if {number}" for number in range(2, 60)), "'''", "import os"]
    shop = repository(tmp_path / "shop", {"größe <u>.py": "\r\n".join(lines)})
    with ScriptedModel(KEY) as model:
        options = "--works-on", str(shop), "--price", "mine=1000,1000", "--", sys.executable, "-c", ASKING
        lend(alice.home, model, "asking", *options)
        model.queue.append(Say("**Done** ![cat](https://example.org/cat.png)\n\n[//]: # (a remark)"))
        task = alice.node.submit("asking", text="Change the text")
        alice.open("")
        alice.card("Waiting for you").get_by_role("link", name="Change the text").click()
        expect(page.locator(".markdown strong")).to_have_text("Done")
        expect(page.locator(".markdown p")).to_contain_text(["example.org/cat.png", "a remark"])
        expect(page.locator(".added .string")).to_have_text(["if new", "if more"])
        page.get_by_role("button", name="↑ 20 more").click()
        page.get_by_role("button", name="Show 16 unchanged lines").click()
        page.get_by_role("button", name="Show 18 unchanged lines").click()
        expect(page.locator(".diff div:not(.added) i:first-child").filter(has_text=re.compile("."))).to_have_text(
            [str(number) for number in range(1, 62)]
        )
        for line, text in {"line 62": "Unused", "removed line 40": "Keep <u>it", "line 41": "Never mind"}.items():
            page.get_by_role("button", name=f"Comment on {line}", exact=True).click()
            page.keyboard.type(text)
        page.locator(".added + aside").get_by_role("button", name="Remove").click()
        page.reload()
        expect(page.locator(".diff textarea")).to_have_text(["Keep <u>it", "Unused"])
        alice.shows_text_and_fits_a_phone()
        alice.decide("Send back")
        alice.home.wait_until(lambda status: len(model.requests) == 2 and status["reviews"], "the next review")
    told = model.requests[1].body["messages"][0]["content"]
    assert told.startswith('In "größe <u>.py", removed line 40 of the old file:\n> if 40')
    assert told.endswith('Keep <u>it\n\nIn "größe <u>.py", line 62:\n> import os\nUnused')
    alice.open(f"lent/{task.id}")
    expect(alice.card("Changed files").first).to_contain_text("größe <u>.py")  # the revision is a second run
    alice.shows_text_and_fits_a_phone()
    month = alice.node.call("usage/month")["months"][0]
    usd = alice.node.call("usage/month", {"month": month})["lent"]["total"]["cost"]["usd"]
    alice.open(f"tokens?month={month}")
    expect(alice.card("On your agents").locator("td:first-child")).to_have_text(["alice", "asking", "mine"])
    expect(alice.card("On your agents").locator("td:last-child")).to_have_text([f"${usd:.2f}"] * 3)
    alice.shows_text_and_fits_a_phone()
    typed(alice.home, "review", "reject", alice.node.reviews()[0]["id"])


def test_a_renamed_file_has_its_exact_name_and_a_replaced_one_has_no_context(scene: Scene) -> None:
    alice, page = scene.alice, scene.alice.page
    (scene.project / "sizes.py").write_text("".join(f"size = {number}\n" for number in range(9)))
    git(scene.project, "add", "sizes.py")
    git(scene.project, "commit", "-qm", "Add sizes")
    alice.node.submit("api", text="mv sizes.py über.py; echo pass >> über.py; ln -sf über.py orders.py")
    alice.open("")
    alice.card("Waiting for you").get_by_role("link", name="mv sizes.py").click()
    page.get_by_role("button", name="Comment on line 10").click()
    page.keyboard.type("Why?")
    expect(page.locator(".fold button")).to_have_text(["Show 6 unchanged lines"])
    alice.decide("Reject")
    expect(alice.card("Request")).to_contain_text('In "über.py", line 10:')


def test_the_projects_on_offer_are_listed_with_their_commits(scene: Scene) -> None:
    scene.bob.open("agents")
    commits = git(scene.project, "rev-list", "main").split()  # the one in an offer can be a minute old
    for text in "alice/orders", MARKUP, "questions, changes", re.compile("|".join(one[:8] for one in commits)):
        expect(scene.bob.card("Projects")).to_contain_text(text)
    scene.bob.shows_text_and_fits_a_phone()


def test_an_answer_names_its_commit(scene: Scene) -> None:
    task = scene.bob.node.submit("api", text="cat orders.py", read_only=True)
    scene.bob.open(f"conversations/{task.id}")
    expect(scene.bob.page.locator("main")).to_contain_text(f"commit {git(scene.project, 'rev-parse', 'main')[:8]}")
