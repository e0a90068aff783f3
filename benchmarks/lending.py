"""The round trip of a task to another swarm's agent on real nodes, compared with a bare stream."""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from benchmarks.bare_echo import stream_trips
from benchmarks.report import Figure, lacks, milliseconds, percentile
from frontends.cli.lending.lend_change import LIMITS
from tests.support.processes import Federation, Home

AS_LENT = {"closed": not lacks("bwrap", "bubblewrap"), **LIMITS}  # what `zenmesh lend` gives a new pool

TASKS = 1000
WARM_UP = 50
MAX_P99_S = 0.05
AGENTS, BORROWERS, BATCH_TASKS = 10, 2, 1000

FLOOD, NAP_S, POOL = 150, 0.2, 2  # tasks, how long each takes, agents of each of three swarms
MAX_SPLIT = 1.2

# An agent that sleeps for the seconds in its argument, then returns the task's input.
ECHO = """
import json, sys, time
print(json.dumps({"op": "ready", "type": "echo"}), flush=True)
for line in sys.stdin:
    order = json.loads(line)
    if order["op"] == "task":
        time.sleep(float(sys.argv[1]))
        print(json.dumps({"op": "result", "task": order["id"], "value": order["input"]}), flush=True)
"""


def echo_pool(count: int, nap_s: float = 0) -> dict[str, object]:
    """Return the fields of a pool whose agents return their input after `nap_s`."""
    command = [sys.executable, "-c", ECHO, str(nap_s)]
    return {"type": "echo", "mode": "lines", "command": command, "count": count, **AS_LENT}


def run() -> Iterator[Figure]:
    bare = stream_trips(200)
    pool = echo_pool(AGENTS)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        homes = federation.form("alpha", "beta", "gamma", agents={"gamma": pool})
        for home in homes[:2]:
            home.wait_until(lambda status, home=home: home.call("agents")["offers"], "agents are offered")
        took = one_after_another(homes[0])
        for share in (0.5, 0.99):
            ours, base = percentile(took, share), percentile(bare, share)
            broken = "OVER 50 ms" if share == 0.99 and ours > MAX_P99_S else ""
            name = f"a task on another swarm's agent, p{share * 100:.0f}"
            yield Figure(name=name, value=milliseconds(ours), ratio=ours / base, aim="p99 < 50 ms", broken=broken)
        yield from _concurrent_batch(homes[:BORROWERS])
    yield from _flood()


def _flood() -> Iterator[Figure]:
    """Submit many tasks at one swarm, and measure how well the agents of all three swarms share them."""
    pool = echo_pool(POOL, NAP_S)
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        names = ("alpha", "beta", "gamma")
        homes = federation.form(*names, agents=dict.fromkeys(names, pool))
        home = homes[0]
        home.wait_until(lambda status: len(home.call("agents")["offers"]) == 2, "agents are offered")
        start = time.perf_counter()
        tasks = [home.call("task/submit", {"type": "echo", "input": number})["id"] for number in range(FLOOD)]
        done = [home.call("task/wait", {"task": task, "wait_s": 60}) for task in tasks]
        took = time.perf_counter() - start
        perfect = FLOOD * NAP_S / (len(names) * POOL)
        helped = min(row["ended_ms"] for row in done if row["swarm"] != home.name) - done[0]["submitted_ms"]
        yield Figure(
            name=f"{FLOOD} tasks of one swarm on the agents of three",
            value=f"{took:.1f} s",
            ratio=took / perfect,
            aim=f"{MAX_SPLIT} × the perfect split",
            limit=1.4,
        )
        yield Figure(name="first task that another swarm has done", value=f"{helped / 1000:.1f} s", aim="2 s")


def work(home: Home, number: int, **fields: object) -> dict[str, Any]:
    """Submit one task to an `echo` agent, check its result, and return the task."""
    task = home.call("task/submit", {"type": "echo", "input": number, "wait_s": 60, **fields})
    while task["state"] in ("QUEUED", "RUNNING"):
        task = home.call("task/wait", {"task": task["id"], "wait_s": 60})
    assert (task["state"], task["result"]) == ("DONE", number), task
    return task


def one_after_another(home: Home) -> list[float]:
    """Return the seconds of each of `TASKS` round trips."""
    took = []
    for number in range(WARM_UP + TASKS):
        start = time.perf_counter()
        work(home, number)
        took.append(time.perf_counter() - start)
    return took[WARM_UP:]


def _concurrent_batch(homes: list[Home]) -> Iterator[Figure]:
    """Measure the rate of a thousand tasks that two swarms submit to the ten agents of a third."""
    start = time.perf_counter()
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(lambda number: work(homes[number % len(homes)], number), range(BATCH_TASKS)))
    took = time.perf_counter() - start
    yield Figure(name=f"tasks a second, {BORROWERS} borrowers, {AGENTS} agents", value=f"{BATCH_TASKS / took:.0f}")
