"""Under random faults, programs that follow the decisions at different nodes get the same ones, in the same order."""

from __future__ import annotations

from typing import Any

import pytest

from chaos.scenarios.named import named
from chaos.simulator.runner import run
from chaos.simulator.world import World
from mesh.protocol.commands import FollowDecisions
from mesh.protocol.governance.decision_feed import DecisionFeed
from mesh.protocol.node.node import Node
from mesh.protocol.outbox import Outbox


def followed(node: Node, now: int) -> list[tuple[Any, ...]]:
    rows, since = [], 0
    while True:
        out = Outbox()
        node.services.find(DecisionFeed).commands()[FollowDecisions](1, FollowDecisions(since=since), now, out)
        page = out.effects[0].outcome.result
        if not page["decisions"]:
            return [(row["height"], row["index"], row["action"], row["details"], row["status"]) for row in rows]
        rows, since = rows + page["decisions"], page["next"]


@pytest.mark.parametrize("seed", [4, *(pytest.param(seed, marks=pytest.mark.soak) for seed in (5, 6, 7, 8, 10, 11))])
def test_all_followers_see_the_same_order(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    worlds: set[World] = set()
    release = World.release
    monkeypatch.setattr(World, "release", lambda world, *rest: (worlds.add(world), release(world, *rest)))
    report = run(named("decisions", seed=seed, faults_s=20))
    assert (report.violation, report.settled is not None) == (None, True)
    (world,) = worlds
    hosts = [host for host in world.hosts.values() if host.process is not None and not host.byzantine]
    *shorter, longest = sorted((followed(host.process.node, world.now) for host in hosts), key=len)
    assert all(rows == longest[: len(rows)] for rows in shorter)  # a swarm that has left knows fewer
    assert shorter[-1] == longest
    assert sum(action == "deploy" for _, _, action, _, _ in longest) >= 3
