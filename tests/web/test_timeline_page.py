"""The timeline page of a simulated run, in Chromium: it draws lanes, arrows and the violation, and logs no error."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, expect

from chaos import timeline
from chaos.checkers import Violation
from chaos.scenarios.actions import Action, Crash, Cut, Pause, Start, Write
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run
from tests.support.cases import in_soak
from tests.support.web import chromium, faults_of

pytestmark = pytest.mark.chromium

BROKEN = Violation("convergence", 9_000_000, "s2", "</script><img src=x onerror=console.log('CONSOLE-RAN')>")
HEIGHT = 800
FAULTS: tuple[Action, ...] = (
    *(Write(at_ms=4_000 + 500 * number, host=f"s{number % 3 + 1}", key=f"k{number}") for number in range(10)),
    Cut(at_ms=5_000, sources=("s1",), targets=("s2", "s3"), for_ms=3_000),
    Pause(at_ms=6_000, host="s3", for_ms=1_000),
    Crash(at_ms=7_000, host="s2"),
    Start(at_ms=8_000, host="s2"),
)
# Counts the red pixels in the column that has most of them.
LONGEST_RED_LINE = """canvas => {
    const {data, width} = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    const columns = new Array(width).fill(0);
    for (let at = 0; at < data.length; at += 4)
        columns[at / 4 % width] += data[at] === 0xD3 && data[at + 1] === 0x20 && data[at + 2] === 0x2F;
    return Math.max(...columns);
}"""


@pytest.fixture(scope="module")
def shared() -> Iterator[Page]:
    expect.set_options(timeout=30_000)
    with chromium() as browser:
        yield browser.new_page(viewport={"width": 1_200, "height": HEIGHT})


@pytest.fixture
def page(shared: Page) -> Iterator[Page]:
    shared.goto("about:blank")
    with faults_of(shared, "about:blank") as faults:
        yield shared
    assert faults == []


def show(page: Page, scenario: Scenario, *violations: Violation) -> None:
    page.set_content(timeline.page(run(scenario, keep=True).trace, scenario, title="a run", violations=violations))
    expect(page.locator("canvas[data-violations]")).to_have_attribute("data-violations", str(len(violations)))


@pytest.mark.parametrize("swarms", [3, *in_soak(10)])
def test_lanes_arrows_and_a_violation_are_drawn_and_its_text_stays_text(page: Page, swarms: int) -> None:
    show(page, Scenario(seed=1, swarms=swarms, name="seen", actions=FAULTS, faults_s=10, settle_s=2), BROKEN)
    canvas = page.locator("canvas[data-arrows]")
    expect(page.locator("#lanes li")).to_have_text([f"s{number + 1}" for number in range(swarms)])
    assert int(canvas.get_attribute("data-arrows")) > 20
    assert canvas.evaluate(LONGEST_RED_LINE) > HEIGHT / 2
    expect(page.get_by_role("button", name="go to convergence at 9.00 s")).to_be_visible()
    for text in ("failed: an invariant was violated", "<img src=x onerror="):
        expect(page.locator("body")).to_contain_text(text)
    assert page.locator("img").count() == 0


def test_trace_without_messages_is_rendered(page: Page) -> None:
    show(page, Scenario(seed=1, swarms=1, faults_s=0, settle_s=0))
    expect(page.locator("canvas[data-arrows]")).to_have_attribute("data-arrows", "0")
    expect(page.locator("body")).to_contain_text("passed: no invariant was violated")
