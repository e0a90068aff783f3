"""Hosted agents, compared with ordinary agents that run the same functions, and 10,000 requests that wait.

Every waiting request really runs at the owner, asks its question and is suspended. At the end, the owner answers all
the questions, and every request must return its own answer.
"""

from __future__ import annotations

import json
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median

import zenmesh
from benchmarks.federations import cpu_seconds
from benchmarks.lending import AS_LENT
from benchmarks.report import Figure, milliseconds, over
from tests.support.processes import Federation, Home, all_vote, patiently

ROUNDS, WARM_UP, STEPS = 300, 20, 20
REQUESTS, MAX_MB = 10_000, 200
SLOTS = 100
BATCH = 1_000  # tasks that are submitted together
IDLE_S = 10
PATIENCE_S = 1200

_STEPS = """
import sys
from zenmesh.agent import agent

@agent(hosted=sys.argv[1] == "hosted")
def work(task):
    return sum(task.step(f"step {number}", int, 1) for number in range(task.input))

work.run()
"""

_APPROVAL = """
from zenmesh.agent import agent

@agent(hosted=True, concurrency=100)
async def approve(task):
    return await task.ask_async(f"Refund order {task.input}", answer_type=int)

approve.run()
"""


def run(count: int = REQUESTS, rounds: int = ROUNDS) -> Iterator[Figure]:
    pools = [_pool(kind, _STEPS) for kind in ("ordinary", "hosted")]
    pools.append({**_pool("approve", _APPROVAL), "concurrency": SLOTS})
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        caller, owner, _ = federation.form("shop", "billing", "search", voting={"default": "approve"})
        for pool in pools:
            owner.lend(**pool)
        owner.cli("reload")
        caller.wait_until(all_vote, "all members have a vote")
        policy = json.dumps({"swarm": "shop", "max_agents": 2 * SLOTS})
        caller.cli("propose", "FEDERATION_POLICY", "--action", "set_policy", "--details", policy, "--wait")
        for pool in pools:
            caller.wait_offered(str(pool["type"]))
        yield _compare(caller, "round trip", 0, rounds, aim=2)
        yield _compare(caller, f"{STEPS} steps", STEPS, rounds // 3, aim=1)
        yield from _waiting_requests(caller, owner, count)


def _pool(type_: str, source: str) -> dict[str, object]:
    return {"type": type_, "mode": "lines", "command": [sys.executable, "-c", source, type_], **AS_LENT}


def _compare(caller: Home, name: str, steps: int, rounds: int, aim: float) -> Figure:
    """Alternate between both kinds of agent, so that a change in the machine's load affects both."""
    samples: dict[str, list[float]] = {"ordinary": [], "hosted": []}
    with zenmesh.connect(caller.directory) as node:
        for _ in range(WARM_UP + rounds):
            for kind, times in samples.items():
                began = time.perf_counter()
                assert node.submit(kind, steps).result(PATIENCE_S) == steps
                times.append(time.perf_counter() - began)
    ordinary, hosted = (median(times[WARM_UP:]) for times in samples.values())
    return Figure(
        name=f"{name}, p50: hosted, ordinary",
        value=f"{milliseconds(hosted)}, {milliseconds(ordinary)}",
        ratio=hosted / ordinary,
        aim=f"{aim} ×",
        limit=aim * 1.25,
    )


def _waiting_requests(caller: Home, owner: Home, count: int) -> Iterator[Figure]:
    homes = {"caller": caller, "owner": owner}
    before, began, tasks = _idle_cpu(homes), time.perf_counter(), []
    for first in range(0, count, BATCH):
        items = [{"input": number} for number in range(first, min(count, first + BATCH))]
        tasks += caller.call("task/submit-many", {"type": "approve", "items": items})["tasks"]
    for _ in patiently(PATIENCE_S, 0.5):
        is_running = any(home.status()["work"]["tasks_running"] for home in homes.values())
        if owner.call("question/list", {"limit": 1})["total"] == count and not is_running:
            break
    yield Figure(name="requests suspended a second", value=f"{count / (time.perf_counter() - began):.0f}")
    for role, share in _idle_cpu(homes).items():
        rss = homes[role].status()["rss_bytes"] / 1e6
        name = f"the {role}'s memory with {count:,} waiting requests"
        yield Figure(name=name, value=f"{rss:.0f} MB", aim=f"< {MAX_MB} MB", broken=over(rss, MAX_MB, "MB"))
        yield Figure(name=f"the {role}'s CPU with them, and without", value=f"{share:.1%}, {before[role]:.1%}")
    began = time.perf_counter()
    with zenmesh.connect(owner.directory) as node:
        for question in list(node.questions()):
            order = int(question["text"].split()[-1])
            node.call("task/answer", {"task": question["task"], "id": question["id"], "value": order})
    with zenmesh.connect(caller.directory) as node:
        assert [node.task(task["id"]).result(PATIENCE_S) for task in tasks] == list(range(count))
    yield Figure(name="requests answered and finished a second", value=f"{count / (time.perf_counter() - began):.0f}")


def _idle_cpu(homes: dict[str, Home]) -> dict[str, float]:
    """Return the share of one core that each node uses while nobody calls it."""
    pids = {role: int(home.status()["pid"]) for role, home in homes.items()}
    before = {role: cpu_seconds(pid) for role, pid in pids.items()}
    time.sleep(IDLE_S)
    return {role: (cpu_seconds(pid) - before[role]) / IDLE_S for role, pid in pids.items()}
