"""Tasks, writes and moves leak no memory in a node, once its bounded caches are full.

The bounds are made small here, so that the caches fill within a few rounds.
"""

from __future__ import annotations

from functools import partial

import pytest

from chaos.actions import Move, Task, Write
from chaos.faults import perform
from chaos.scenario import Scenario
from chaos.world import SECOND, World
from crdt.owner_log import Limits
from mesh.protocol.core.timers import Timers
from mesh.protocol.core.verifier import MemoVerifier
from mesh.storage.task_archive import MemoryArchive
from tests.support.sizes import memory_of

BOUNDS = (
    "lender.lending.MAX_ANSWERS",
    "lender.runs.RECENT",
    "lender.conversations.MAX_CONVERSATIONS",
    "migration.source.KEEP",
)
WARM_ROUNDS, ROUNDS = 20, 60
BYTES_A_ROUND = 50  # less than one id in a list


def work(world: World, rounds: int) -> dict[str, int]:
    """Run `rounds` of work and return each node's size, without the archive (a disk) and the shared verifier."""
    for _ in range(rounds):
        at_ms = world.now // 1_000
        for name in world.hosts:
            perform(world, Write(at_ms=at_ms, host=name, key="key", size=10))
        perform(world, Task(at_ms=at_ms, host="s3"))
        world.run(world.now + SECOND // 10)
        for name in world.scenario.agents:
            perform(world, Move(at_ms=0, host=name))
        world.run(world.now + 3 * SECOND)
    world.run(world.now + 150 * SECOND)
    sizes = {}
    for name, host in world.hosts.items():
        assert host.process is not None
        node = host.process.node
        sizes[name] = memory_of(node, node.context.timers._live, without=(MemoryArchive, MemoVerifier, Timers))
    return sizes


def test_nodes_stop_growing(monkeypatch: pytest.MonkeyPatch) -> None:
    for bound in BOUNDS:
        monkeypatch.setattr(f"mesh.protocol.work.{bound}", 2)
    monkeypatch.setattr("chaos.process.Limits", partial(Limits, retained_bytes=10_000))
    world = World(Scenario(seed=1, swarms=3, agents=("s1", "s2")), keep=True)
    for host in world.hosts.values():
        world.start(host)
    world.run(10 * SECOND)
    before, after = work(world, WARM_ROUNDS), work(world, ROUNDS)
    for event in ("task", "move"):
        details = [str(record.values[1]) for record in world.trace.records if record.values[0] == event]
        assert sum("state=DONE" in detail for detail in details) > ROUNDS // 2
    growth = {name: after[name] - before[name] for name in after}
    assert max(growth.values()) < ROUNDS * BYTES_A_ROUND, growth
