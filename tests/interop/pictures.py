"""Makes all pictures of the manual anew, from real nodes: `make pictures`. Look at them before you commit them.

pytest runs this file for its clean surroundings, and only when it is named.
"""

import html
import json
import os
import subprocess
from pathlib import Path

import pyte
import pytest
from playwright.sync_api import expect

from frontends.demo import shop
from tests.interop.projects_story import SHOP, Story
from tests.support import npm
from tests.support.coding import KEY, last_task, lend, repository, wait_for_file
from tests.support.documents import ROOT
from tests.support.processes import QUICK, ZENMESH, Federation, zenmesh
from tests.support.scripted_model import Call, Say, ScriptedModel, Shell
from tests.support.terminal import Terminal
from tests.support.web import chromium, site

pytestmark = [pytest.mark.chromium, pytest.mark.processes, pytest.mark.sandbox]

GUIDES = ROOT / "docs/guides"
CODING = ROOT / "docs/coding"
PATIENCE_MS = 120_000
SCREEN = "margin: 0; padding: 16px; width: fit-content; background: #1a1b20; font: 16px/20px 'DejaVu Sans Mono'"
COLOURS = {"red": "#e5707a", "green": "#8fc878", "brown": "#e5c07b", "cyan": "#56b6c2", "brightblack": "#85878c"}
WAITS = "import os, time\nopen('testing', 'w').close()\nwhile os.path.exists('testing'):\n    time.sleep(0.1)\n"


@pytest.fixture(scope="module")
def browser():
    expect.set_options(timeout=PATIENCE_MS)
    with chromium() as running:
        yield running


def opened(browser, link, height=520):
    page = browser.new_page(reduced_motion="reduce", viewport={"width": 1280, "height": height})
    page.set_default_timeout(PATIENCE_MS)
    page.goto(link)
    return page


def save(page, name):
    page.mouse.move(0, 0)
    page.screenshot(path=GUIDES / name, full_page=True)


def save_terminal(browser, terminal, name, omitted=0):
    """Save the screen without its last `omitted` lines."""

    def cell(one):
        style = f"display: inline-block; width: 1ch; color: {COLOURS.get(one.fg, '#dfe1e5')}"
        return f'<span style="{style}; font-weight: {700 if one.bold else 400}">{html.escape(one.data)}</span>'

    screen, page = terminal.screen, browser.new_page()
    rows = (screen.buffer[y] for y in range(len(terminal.text.splitlines()) - omitted))
    text = "\n".join("".join(cell(row[x]) for x in range(screen.columns)) for row in rows)
    text = text.replace("⎿", "└")  # the font lacks it
    page.set_content(f'<pre style="{SCREEN}">{text}</pre>')
    page.locator("pre").screenshot(path=CODING / name)


def with_dim_text(screen, *codes, select=pyte.Screen.select_graphic_rendition):
    """pyte drops the attribute for dim text, so make it a colour."""
    select(screen, *(90 if code == 2 else code for code in codes))


def edit(old, new):
    return Call("Edit", {"file_path": "cart.py", "old_string": old, "new_string": new})


def test_capture_screenshot_of_a_question_and_a_change_request(browser, tmp_path, monkeypatch):
    monkeypatch.setattr(pyte.Screen, "select_graphic_rendition", with_dim_text)
    with Story(tmp_path) as story:
        story.lend_agents(SHOP)
        story.ask_and_request()
        story.accept(round_=1)
        story.finish()
        save_terminal(browser, story.chat, "projects.png", omitted=7)


def test_capture_screenshots_of_a_chat_and_its_thread(browser, tmp_path, monkeypatch):
    monkeypatch.setattr(pyte.Screen, "select_graphic_rendition", with_dim_text)
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        files = shop.FILES | {"test_cart.py": WAITS + shop.FILES["test_cart.py"]}  # until Bob has typed
        repo = repository(Path(f"{bob.directory}.user", "shop"), files)
        lend(alice, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        model.on(
            prompt := "make the failing test pass",
            Call("Read", {"file_path": "cart.py"}),
            edit("max", "sum"),
            Shell(shop.CHECK),
            edit("(100 - percent_off)", "max(0, 100 - percent_off)"),
            Say("`total()` took the **highest** price. Now it adds them, and stops at 0."),
        )
        with Terminal(bob, repo, "chat", prompt, columns=80, lines=60) as chat:
            chat.shows(shop.CHECK)
            testing = wait_for_file(alice, "testing")
            chat.enter("and never go below zero")
            chat.wait_until(lambda: any(one["said"] for one in last_task(bob)["words"]), "his words")
            testing.unlink()
            chat.shows("1 file to apply")
            chat.is_idle()
            save_terminal(browser, chat, "chat.png")
        with site(bob.directory) as web:
            page = opened(browser, web.link, 860)
            page.goto(f"{web.page}/#/conversations/{last_task(bob)['id']}")
            expect(page.get_by_role("region", name="Changes")).to_contain_text("sum(prices)")
            expect(page.locator("main")).to_contain_text("stops at 0")
            save(page, "thread.png")


def test_capture_screenshots_of_the_demos_review_and_plan(browser):
    with QUICK([*ZENMESH, "demo", "--web", "--json"], stdout=subprocess.PIPE, env=dict(os.environ)) as demo:
        try:
            links = json.loads(demo.stdout.readline())
            alice, bob = opened(browser, links["review_link"]), opened(browser, links["link"])
            for name in ("Work", "Plans", "currency"):
                bob.get_by_role("link", name=name, exact=True).click()
            review = alice.locator("main a[href^='#/reviews/']").first
            expect(review).to_be_visible()
            expect(alice.locator("main")).not_to_contain_text("No tasks are running")
            save(alice, "web.png")
            alice.set_viewport_size({"width": 1280, "height": 1180})  # only a visible diff is drawn
            review.click()
            expect(alice.locator("main")).to_contain_text("assertEqual")
            for file in alice.locator(".diff").all():  # colours come after the plain diff
                expect(file.locator(".keyword").first).to_be_visible()
            alice.get_by_text("/shop/orders").evaluate("one => { one.textContent = '~/shop/orders'; }")
            save(alice, "review.png")
            alice.get_by_role("button", name="Accept").click()
            alice.get_by_role("dialog").get_by_role("button", name="Accept").click()
            expect(bob.locator(".step .badge")).to_have_text(["accepted", "done", "done"])
            save(bob, "plan.png")
        finally:
            demo.terminate()


def test_capture_screenshot_of_a_leader_change(browser, tmp_path):
    file = tmp_path / "leader.html"
    arguments = ("chaos", "live", "leader", "--for", "8s", "--no-root", "--trace", str(file))
    zenmesh(*arguments, patience_s=300, launch=subprocess.Popen)  # a forked node would exceed the memory limit
    page = opened(browser, file.as_uri(), 720)
    page.get_by_role("button", name="after a view change").last.click()
    page.locator("canvas").press("Escape")
    save(page, "timeline.png")


def test_capture_screenshot_of_a_double_charge(browser, tmp_path):
    file, scenario = tmp_path / "billing.html", ROOT / "examples/testing/billing.json"
    arguments = ("chaos", "live", str(scenario), "--no-root", "--trace", str(file))
    assert zenmesh(*arguments, check=False, env={"TMPDIR": str(tmp_path)}, patience_s=300).code == 1
    page = opened(browser, file.as_uri(), 940)
    page.locator("#command").evaluate("one => { one.textContent = 'zenmesh chaos live billing.json'; }")
    page.locator("canvas").press("Escape")
    save(page, "double-charge.png")
