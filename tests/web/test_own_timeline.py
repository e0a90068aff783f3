"""The page that `zenmesh chaos timeline` generates from real nodes shows a leader change in Chromium."""

import re

import pytest
from playwright.sync_api import expect

from tests.support.processes import Federation, agree, zenmesh
from tests.support.web import chromium, faults_of

pytestmark = [pytest.mark.chromium, pytest.mark.processes]


def test_the_list_of_events_leads_to_the_new_leader_and_its_decision(tmp_path):
    with Federation(tmp_path) as federation:
        homes = federation.govern("ana", "ben", "cleo")
        traces = [str(tmp_path / f"{number}.trace") for number in range(len(homes))]
        for home, trace in zip(homes, traces, strict=True):
            listen = [address.partition("/p2p/")[0] for address in home.addresses()]
            home.stop()
            home.run("--trace", trace, listen=listen).wait_ready()
        for home in homes:
            home.wait_until(lambda status: len(status["peers"]) == 2, "both links")
        homes[0].put("plan", "v2", replicated=True)
        homes[0].propose("--wait", target="before")
        agree(homes)
        first = homes[0].status()["consensus"]["leader"]
        next(home for home in homes if home.name == first).kill()
        rest = [home for home in homes if home.name != first]
        rest[0].propose("--wait", target="after")
        agree(rest)
        decisions = rest[0].call("decisions")["decisions"]  # later blocks may be about the killed node
        height = max(one["height"] for one in decisions if one["action"] == "set_priority")
    assert zenmesh("chaos", "timeline", *traces, "--out", str(tmp_path / "page.html")).code == 0
    expect.set_options(timeout=30_000)
    with chromium() as browser:
        page = browser.new_page(viewport={"width": 1_280, "height": 640})
        with faults_of(page, "about:blank") as faults:
            page.set_content((tmp_path / "page.html").read_text())
            expect(page.locator("#lanes li")).to_have_text(["ana", "ben", "cleo"])
            for job in ("pre-prepare", "commit", "view change", "gossip"):
                expect(page.locator("#jobs")).to_contain_text(job)
            leaders = page.locator("#story .leader")  # a slow machine has further view changes
            expect(leaders.first).to_contain_text("leads")
            expect(leaders.last).to_contain_text(
                re.compile(f"({rest[0].name}|{rest[1].name}) leads after a view change")
            )
            whole = page.locator("#shown").inner_text()
            page.get_by_role("button", name=f"set_priority is approved at height {height}").click()
            expect(page.locator("#shown")).not_to_have_text(whole)
            assert int(page.locator("canvas").get_attribute("data-arrows")) >= 3, "one for each phase"
        assert faults == []
