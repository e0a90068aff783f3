"""The web UI with 100 members and 10,000 tasks: how soon each view is usable, and what an open tab costs the node.

The browser, the web server and the node's control API are real. The 100 nodes run the real protocol in the simulator,
because one machine cannot run them as processes. The figures therefore exclude the network cost of other members'
reports, and no task runs while the web UI is open.

The baseline is the same web UI with 3 members and 100 tasks.
"""

from __future__ import annotations

import gc
import itertools
import json
import statistics
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from unittest import mock

from playwright.sync_api import Page

import lending.protocol.application  # noqa: F401  registers the operations of lending
from benchmarks.report import Figure, lacks, left_out, milliseconds
from consensus.tickets import parse_ticket
from lending.protocol.effects.agent_io import Pool
from mesh.api.metrics import Metrics
from mesh.api.routes import parse
from mesh.protocol.commands import Operation, Outcome, Success
from mesh.protocol.events import Command, InEvent
from mesh.protocol.members.intent import JoinIntent
from tests.support.commands import machine
from tests.support.fakecontrol import serving_in_thread
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from tests.support.small_world import Host
from tests.support.web import chromium, site
from wire.time import SECOND

MEMBERS, TASKS = 100, 10_000
VIEWS = {
    "home": ("", ".items a"),
    "map": ("map", ".swarm"),
    "tasks": ("tasks", "tbody a"),
    "agents": ("agents", ".lane"),
}
LIMIT_OF_TIME, LIMIT_OF_CPU = 4, 12
OPEN_S = 12.0
REPORTS_EVERY_S = 30.0
_BATCH = 100


@dataclass(frozen=True)
class Cost:
    """The cost of one view: seconds until it shows its content, and the share of a core that the node needs."""

    usable_s: float
    cpu: float


class _Viewed:
    """The node whose web UI is open, as the control API sees it."""

    def __init__(self, sim: SimFederation) -> None:
        self.world, self.host = sim.world, sim["swarm-0"]
        self._requests = itertools.count(10**9)

    async def execute(self, operation: Operation) -> Outcome:
        """Execute an operation. No other node runs meanwhile, so the thread's CPU time is this node's."""
        self.clock = time.pthread_getcpuclockid(threading.get_ident())
        request = next(self._requests)
        self.world.deliver(self.host, Command(request_id=request, operation=operation))
        return self.host.replies.pop(request)

    def metrics(self) -> Metrics:
        return Metrics(counters={}, gauges={}, info={})

    def ask(self, name: str, **fields: object) -> Any:
        """Let the world run until the node answers."""
        outcome = self.world.ask(self.host, parse(name, json.dumps(fields).encode()), 120 * SECOND)
        assert isinstance(outcome, Success), outcome
        return outcome.result


def run() -> Iterator[Figure]:
    if why := lacks("chromium", "chromium"):
        yield left_out("the page", why)
        return
    small, large = _measure(3, 100), _measure(MEMBERS, TASKS)
    for view, cost in large.items():
        yield Figure(
            name=f"page, {view}: usable after",
            value=milliseconds(cost.usable_s),
            ratio=cost.usable_s / small[view].usable_s,
            aim="< 1 s",
            limit=LIMIT_OF_TIME,
        )
        yield Figure(
            name=f"page, {view}: CPU of the node",
            value=f"{cost.cpu:.2%}",
            ratio=cost.cpu / small[view].cpu,
            aim="< 2 %",
            limit=LIMIT_OF_CPU,
        )


def _measure(members: int, tasks: int) -> dict[str, Cost]:
    node = _federation(members, tasks)
    reports = _cpu_of_reports(node) / REPORTS_EVERY_S
    gc.freeze()  # a real node does not collect the garbage of 99 others
    with tempfile.TemporaryDirectory() as directory, chromium() as browser:
        home = machine(Path(directory), "viewer").home.path
        with serving_in_thread(node, home / "control.sock"), site(home) as running:
            page, costs = browser.new_page(), {}
            page.goto(running.link)
            for view, (path, content) in VIEWS.items():
                usable_s = statistics.median(first_frame(page, f"{running.page}/#/{path}", content) for _ in range(5))
                before = time.clock_gettime(node.clock)
                page.wait_for_timeout(OPEN_S * 1000)
                cpu = (time.clock_gettime(node.clock) - before) / OPEN_S
                costs[view] = Cost(usable_s, cpu + (reports if view == "map" else 0))
    gc.unfreeze()
    return costs


def _federation(members: int, tasks: int) -> _Viewed:
    """Form a federation of three swarms, run the tasks there, and then let the other members join."""
    names = [f"swarm-{number}" for number in range(members)]
    sim = SimFederation(*names)
    SimulatedAgents(sim, dict.fromkeys(names, (Pool(type="coder", command=("coder",), count=4),)))
    sim.form(names[:3])
    node = _Viewed(sim)
    for first in range(0, tasks, _BATCH):
        items = [{"input": f"Make test {number} pass"} for number in range(first, first + _BATCH)]
        for task in node.ask("task/submit-many", type="coder", items=items)["tasks"]:
            assert node.ask("task/wait", task=task["id"])["state"] == "DONE"
    for name in names[3:]:
        sim.swarms[name].intent = JoinIntent(ticket=parse_ticket(sim.ticket(names[0])))
        sim.world.start(sim[name])
    while not sim.settled():
        sim.world.run(SECOND // 2)
    return node


def _cpu_of_reports(node: _Viewed) -> float:
    """Return the seconds that the node takes to ask all members for their reports, and to read them."""
    deliver, spent = node.world.deliver, []

    def timed(host: Host, event: InEvent) -> None:
        start = time.thread_time()
        deliver(host, event)
        if host is node.host:
            spent.append(time.thread_time() - start)

    with mock.patch.object(node.world, "deliver", timed):
        assert all(row["status"] for row in node.ask("federation/status", wait_s=30)["members"])
    return sum(spent)


def first_frame(page: Page, url: str, content: str) -> float:
    """Return the seconds from an empty tab to the first frame with `content`. The browser caches nothing."""
    page.goto("about:blank")
    page.goto(url, wait_until="commit")
    return page.evaluate(_FIRST_FRAME, content) / 1000


_FIRST_FRAME = """async (content) => {
  while (!document.querySelector(content)) {
    if (performance.now() > 20_000) throw new Error(document.body.innerText);
    await new Promise(requestAnimationFrame);
  }
  await new Promise(requestAnimationFrame);
  return performance.now();
}"""
