"""The Python calls that the nodes' state machines make for one empty task, with 100 tasks in flight.

The nodes are simulated, so the count is the same on every machine. It reveals a loss of speed that the noise of
`durable_engines` would hide. The tasks have keys and are submitted in waves, as by `Client.run`.
"""

from __future__ import annotations

import cProfile
from collections.abc import Callable, Iterator
from itertools import count
from typing import Any
from unittest.mock import patch

from benchmarks.report import Figure, over
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskSubmit
from mesh.protocol.events import Command
from mesh.protocol.node.node import Node
from tests.support.borrower import pool, sim_of
from wire.time import MILLISECOND

IN_FLIGHT, WARM_UP_WAVES, WAVES = 100, 2, 3
CLIENT_PAUSE = 75 * MILLISECOND  # how often the client looks for the end of a wave
# By row: the lender, and the limit. By default, another swarm lends five agents, so the other tasks are queued.
LENDERS = {"its own agents": ("alpha", 1850), "another swarm's agents": ("beta", 3100)}


def run() -> Iterator[Figure]:
    for name, (lender, limit) in LENDERS.items():
        calls = _calls_per_task(lender)
        yield Figure(name=f"calls for a task on {name}", value=f"{calls:,}", broken=over(calls, limit, "calls"))


def _calls_per_task(lender: str) -> int:
    sim, _ = sim_of({lender: (pool(count=IN_FLIGHT),)})
    store = sim.node("alpha").services.find(TaskStore)
    profile, numbers = cProfile.Profile(builtins=False), count(1 << 40)

    def run_waves(waves: int) -> None:
        for _ in range(waves):
            for _, number in zip(range(IN_FLIGHT), numbers, strict=False):
                submission = TaskSubmit(type="indexer", key=f"task/{number}", wait_s=2)
                sim["alpha"].process.feed(Command(request_id=number, operation=submission))
            while store.all_active():
                sim.world.run(CLIENT_PAUSE)

    def profiled(step: Callable[..., object]) -> Callable[..., Any]:
        return lambda *arguments: profile.runcall(step, *arguments)

    run_waves(WARM_UP_WAVES)
    with patch.multiple(Node, handle=profiled(Node.handle), tick=profiled(Node.tick)):
        run_waves(WAVES)
    assert store.workload()["tasks_done"] == (WARM_UP_WAVES + WAVES) * IN_FLIGHT
    return sum(entry.callcount for entry in profile.getstats()) // (WAVES * IN_FLIGHT)
