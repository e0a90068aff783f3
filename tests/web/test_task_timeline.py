"""In Chromium, the timeline of a double charge explains the retries, and no two labels overlap."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

import pytest
from playwright.sync_api import Page, expect

from chaos import timeline
from chaos.scenarios.named import named
from chaos.simulator.runner import run
from tests.support.task_traces import double_charge_page
from tests.support.web import chromium, faults_of

pytestmark = pytest.mark.chromium

# Redraws the page, and returns the text and bounding box of all text on the canvas and beside it. The boxes come
# from the browser's own measurements, not from the page's layout code.
LABELS = """async () => {
    const canvas = document.querySelector("canvas"), pen = canvas.getContext("2d");
    const {fillText, clearRect} = CanvasRenderingContext2D.prototype;
    let drawn = [];
    pen.clearRect = (...all) => { drawn = []; clearRect.apply(pen, all); };
    pen.fillText = (text, x, y) => {
        const size = pen.measureText(text), origin = canvas.getBoundingClientRect();
        if (y < origin.height) drawn.push([
            text, origin.x + x - size.actualBoundingBoxLeft, origin.y + y - size.actualBoundingBoxAscent,
            origin.x + x + size.actualBoundingBoxRight, origin.y + y + size.actualBoundingBoxDescent,
        ]);
        fillText.call(pen, text, x, y);
    };
    canvas.dispatchEvent(new KeyboardEvent("keydown", {key: "Escape"}));
    for (let frame = 0; frame < 4; frame++) await new Promise(requestAnimationFrame);
    const elements = document.querySelectorAll("#lanes li, #tasks :is(h3, p), .attempt :is(b, span):not([hidden])");
    return drawn.concat([...elements].map((one) => {
        const {left, top, right, bottom} = one.getBoundingClientRect();
        return [one.textContent, left, top, right, bottom];
    }));
}"""


@pytest.fixture(scope="module")
def shared() -> Iterator[Page]:
    expect.set_options(timeout=30_000)
    with chromium() as browser:
        yield browser.new_page()


@pytest.fixture
def page(shared: Page) -> Iterator[Page]:
    shared.goto("about:blank")
    with faults_of(shared, "about:blank") as faults:
        yield shared
    assert faults == []


def separate_labels(page: Page) -> list[str]:
    """Check that no two labels overlap, and return their texts."""
    boxes = page.evaluate(LABELS)
    overlapping = [
        (a[0], b[0])
        for a, b in combinations(boxes, 2)
        if min(a[3], b[3]) - max(a[1], b[1]) > 0.5 and min(a[4], b[4]) - max(a[2], b[2]) > 0.5
    ]
    assert overlapping == []
    return [box[0] for box in boxes]


@pytest.mark.parametrize("width", [1_400, 700])
def test_double_charge_is_explained_without_overlapping_labels(page: Page, width: int) -> None:
    page.set_viewport_size({"width": width, "height": 900})
    page.set_content(double_charge_page())
    labels = separate_labels(page)
    for label in (
        "east is killed (kill -9)",
        "violation: check",
        "attempt 1 on east",
        "attempt 2 on west",
        "abandoned: the lender is unreachable",
        "checkpoint 1 received",
        "once 'charge': started",
        "once 'charge': completed",
    ):
        assert label in labels
    expect(page.locator("#reasons")).to_contain_text("order A was charged 2 times")
    first = page.locator("#tasks article").first
    for text in ("<b>order A</b>", "east is down", "started from the beginning", "No once-only action"):
        expect(first).to_contain_text(text)
    for button in ("zoom in", "zoom in", "later →"):
        page.get_by_role("button", name=button).click()
        assert separate_labels(page)
    page.locator(".attempt i.effect:not([hidden])").last.click()
    expect(page.locator("#pinned")).to_contain_text("key=charge")


@pytest.mark.covered_by("tests/web/test_task_timeline.py::test_double_charge_is_explained_without_overlapping_labels")
def test_labels_of_a_busy_simulation_do_not_overlap(page: Page) -> None:
    scenario = named("recovery", swarms=3, faults_s=12)
    page.set_viewport_size({"width": 1_200, "height": 900})
    page.set_content(timeline.page(run(scenario, keep=True).trace, scenario, title="busy", violations=()))
    assert sum(label.startswith("attempt 1 on") for label in separate_labels(page)) >= 3
