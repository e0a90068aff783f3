"""A review of 5,000 changed lines in a real browser: the time until the owner can comment, and until highlighting.

The node, the web server and the browser are real. The baseline is a review of 50 lines.
"""

from __future__ import annotations

import statistics
import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.report import Figure, lacks, left_out, milliseconds, over
from benchmarks.web_page import first_frame
from tests.support.coding import repository, submit, typed
from tests.support.processes import Federation
from tests.support.web import chromium, site

LINES, FEW_LINES = 5000, 50
USABLE_S = 2.0
STAGES = {"usable": ".diff .added button", "coloured": ".diff .keyword"}


def run() -> Iterator[Figure]:
    if why := lacks("chromium", "chromium") or lacks("bwrap", "bubblewrap"):
        yield left_out("a large review", why)
        return
    took = _measure()
    for stage in STAGES:
        yield Figure(
            name=f"review of {LINES:,} lines: {stage} after",
            value=milliseconds(took[LINES, stage]),
            ratio=took[LINES, stage] / took[FEW_LINES, stage],
            aim=f"< {USABLE_S:g} s" if stage == "usable" else "",
            broken=over(took[LINES, stage], USABLE_S, "s") if stage == "usable" else "",
        )


def _measure() -> dict[tuple[int, str], float]:
    code = "def price_{0}(order): return order.total('old') * {0}  # in cents\n"
    files = {f"of_{lines}.py": "".join(map(code.format, range(lines // 2))) for lines in (FEW_LINES, LINES)}
    took = {}
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        (alice,) = federation.form("alice")
        typed(alice, "lend", "api", "--works-on", repository(Path(directory, "api"), files), "--", "sh")
        with site(alice.directory) as running, chromium() as browser:
            page = browser.new_page()
            page.goto(running.link)
            for lines in (FEW_LINES, LINES):
                review = submit(alice, f"sed -i s/old/new/ of_{lines}.py", "--type", "api", "--wait")["review"]
                assert review["added"] + review["removed"] == lines
                for stage, content in STAGES.items():
                    url = f"{running.page}/#/reviews/{review['id']}"
                    took[lines, stage] = statistics.median(first_frame(page, url, content) for _ in range(3))
    return took
