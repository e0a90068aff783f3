"""The pause of an agent that moves between real nodes, with a standby process at its destination.

The agent measures the pause: it writes the time into a file at every step, and its next process reads that file.
The baseline is a new task with as many bytes of files.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import NamedTuple

from benchmarks.lending import AS_LENT
from benchmarks.report import Figure, milliseconds
from tests.support.processes import Federation, Home
from wire.types import MIB
from zenmesh import Client

MOVES = 5
LOAD_S = 1.0  # the time that a process needs until it is ready
FILES = 10 * MIB
LIMIT = 1.5

# An agent that writes a large file once, then the time at every step, until it is told to stop.
AGENT = """
import json, os, select, sys, time
load, size = float(sys.argv[1]), int(sys.argv[2])
def say(op, **members): print(json.dumps({"op": op, **members}), flush=True)
time.sleep(load)
say("ready", version="1")
for line in sys.stdin:
    message = json.loads(line)
    if message["op"] == "start": resume = message["resume"]
    if message["op"] == "task" and resume:
        say("result", task=message["id"], value=time.time() - float(open("step").read()))
        resume = False
    elif message["op"] == "task":
        open("state", "wb").write(os.urandom(size))
        begun = time.time()
        while not select.select([sys.stdin], [], [], 0.002)[0]:
            open("next", "w").write(str(time.time()))
            os.rename("next", "step")
            say("progress", task=message["id"], value=min(1, (time.time() - begun) / (3 * load)))
        break
"""
COMMAND = [sys.executable, "-c", AGENT, str(LOAD_S), str(FILES)]
POOL = {"type": "worker", "mode": "lines", "command": COMMAND, "standby": 1, **AS_LENT}


class Move(NamedTuple):
    """The times of one move, in seconds."""

    whole_s: float  # from the request until the source reports that the move is done
    pause_s: float  # from the agent's last step at the source to its first at the destination


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as directory, Federation(Path(directory)) as federation:
        pools = {"beta": POOL, "gamma": POOL, "delta": {"type": "nothing", "command": ["true"]}}
        borrower, *lenders, _ = federation.form("alpha", *pools, agents=pools)
        (tree := Path(directory, "tree")).mkdir()
        pauses, tasks = zip(
            *((move(borrower, lenders).pause_s, _new_task(borrower, tree)) for _ in range(MOVES)), strict=True
        )
    yield Figure(
        name=f"pause of an agent that moves with {FILES // MIB} MiB",
        value=f"{milliseconds(median(pauses))}, {milliseconds(max(pauses))} at most",
        ratio=median(pauses) / median(tasks),
        aim="< 300 ms",
        limit=LIMIT,
    )


def _new_task(borrower: Home, tree: Path) -> float:
    """Return the duration of a task that only transfers the same amount of new data to another node."""
    (tree / "state").write_bytes(os.urandom(FILES))
    with Client(borrower.directory) as node:
        start = time.perf_counter()
        node.submit("nothing", text="", dir=tree).result()
        return time.perf_counter() - start


def _free(borrower: Home) -> int:
    return sum(offer["free"] for offer in borrower.call("agents")["offers"] if offer["type"] == "worker")


def move(borrower: Home, lenders: list[Home]) -> Move:
    """Move a working agent from one of `lenders` to another."""
    borrower.wait_until(lambda _: _free(borrower) == len(lenders), "agents are free")
    task = borrower.call("task/submit", {"type": "worker"})["id"]
    borrower.wait_until(lambda _: borrower.call("task/show", {"task": task})["progress"] == 1, "its standby is ready")
    lender = next(home for home in lenders if home.name == borrower.call("task/show", {"task": task})["swarm"])
    start = time.perf_counter()
    moved = lender.call("migrate", {"agent": "worker-1", "wait": True})
    whole_s = time.perf_counter() - start
    assert moved["state"] == "DONE", moved
    done = borrower.call("task/wait", {"task": task, "wait_s": 30})
    assert done["state"] == "DONE", done
    return Move(whole_s, float(done["result"]))
