"""A borrower with 10,000 unanswered questions: its memory, its restart, and the time that another task takes.

Every task really runs on another swarm's Python workers, asks its question and is suspended. At the end, all the
questions are answered, and every task must return its own answer.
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
from benchmarks.lending import AS_LENT, echo_pool
from benchmarks.report import Figure, milliseconds, over
from tests.support.processes import Federation, Home, all_vote, patiently

QUESTIONS, MAX_MB = 10_000, 150
PROCESSES, SLOTS = 2, 100
STEP = 1_000  # tasks that are submitted together
PATIENCE_S = 1200

_WORKER = """
from zenmesh.agent import agent

@agent(concurrency=100)
async def approve(task):
    return await task.ask_async(f"How much should order {task.input} be refunded?", answer_type=int, timeout=86400)

approve.run()
"""


def run(count: int = QUESTIONS) -> Iterator[Figure]:
    pool = {"type": "approve", "mode": "lines", "command": [sys.executable, "-c", _WORKER], **AS_LENT}
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        agents = {"beta": {**pool, "count": PROCESSES, "concurrency": SLOTS}, "gamma": echo_pool(1)}
        home, *_ = federation.form("alpha", "beta", "gamma", agents=agents, voting={"default": "approve"})
        home.wait_until(all_vote, "all members have a vote")
        policy = json.dumps({"swarm": "alpha", "max_agents": PROCESSES * SLOTS})
        home.cli("propose", "FEDERATION_POLICY", "--action", "set_policy", "--details", policy, "--wait")
        home.wait_offered("approve")
        base, began = _one_task(home), time.perf_counter()
        for first in range(0, count, STEP):
            items = [{"input": number} for number in range(first, min(count, first + STEP))]
            home.call("task/submit-many", {"type": "approve", "items": items})
        _wait_until_suspended(home, count)
        rate = count / (time.perf_counter() - began)
        yield Figure(name=f"tasks suspended a second, {PROCESSES * SLOTS} slots", value=f"{rate:.0f}")
        yield _memory(home, f"memory with {count:,} open questions")
        took = _one_task(home)
        yield Figure(name="another task meanwhile", value=milliseconds(took), ratio=took / base, limit=3)
        yield from _restart(home)
        yield _answer_all(home, count)


def _wait_until_suspended(home: Home, count: int) -> None:
    for _ in patiently(PATIENCE_S, 0.5):
        if home.call("question/list", {"limit": 1})["total"] == count and not home.status()["work"]["tasks_running"]:
            return


def _one_task(home: Home) -> float:
    home.wait_offered("echo")
    samples = []
    with zenmesh.connect(home.directory) as node:
        for number in range(200):
            began = time.perf_counter()
            assert node.submit("echo", number).result(PATIENCE_S) == number
            samples.append(time.perf_counter() - began)
    return median(samples)


def _memory(home: Home, name: str) -> Figure:
    rss = home.status()["rss_bytes"] / 1e6
    return Figure(name=name, value=f"{rss:.0f} MB", aim=f"< {MAX_MB} MB", broken=over(rss, MAX_MB, "MB"))


def _restart(home: Home) -> Iterator[Figure]:
    address = home.addresses()[0].partition("/p2p/")[0]
    home.kill()
    began = time.perf_counter()
    home.run(listen=[address]).wait_until(lambda status: True, "it answers", PATIENCE_S)
    yield Figure(name="a start after kill -9", value=f"{time.perf_counter() - began:.1f} s")
    yield _memory(home, "memory after that start")


def _answer_all(home: Home, count: int) -> Figure:
    began, answers = time.perf_counter(), {}
    with zenmesh.connect(home.directory) as node:
        for number, question in enumerate(node.questions()):
            node.call("task/answer", {"task": question["task"], "id": question["id"], "value": number})
            answers[question["task"]] = number
        assert len(answers) == count, "a question was lost"
        assert all(node.task(task).result(PATIENCE_S) == number for task, number in answers.items())
    return Figure(name="tasks answered and finished a second", value=f"{count / (time.perf_counter() - began):.0f}")
