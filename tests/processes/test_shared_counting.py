"""Agents of four real nodes increment one shared counter. Partitions and kill -9 do not change the total."""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Iterator
from itertools import product
from pathlib import Path

import pytest

from chaos.live.cluster import LiveCluster
from chaos.live.conditions import CUT
from chaos.live.networks import make_network
from chaos.live.swarm import Swarm
from tests.support.processes import patiently
from wire.errors import ZenmeshError

pytestmark = pytest.mark.processes

NAMES = ("alpha", "beta", "gamma", "delta")
AGENTS = 2
PAUSE_S = 0.15
PATIENCE_S = 120.0


class Agent(threading.Thread):
    """Increments the counter with a unique id each time, and retries until the node acknowledges it."""

    def __init__(self, swarm: Swarm, number: int, over: threading.Event) -> None:
        super().__init__(daemon=True)
        self._over = over
        self._swarm = swarm
        self._name = f"{swarm.name}-{number}"
        self.counted = 0
        self.repeated = 0

    def run(self) -> None:
        sure = True  # a failed call may have counted, so it is repeated, even at the end
        while not (sure and self._over.is_set()):
            try:
                self._swarm.call("shared/increment", key="done", id=f"{self._name}-{self.counted}")
            except ZenmeshError:
                sure = False
                self.repeated += 1
                time.sleep(0.05)
            else:
                sure = True
                self.counted += 1
                time.sleep(PAUSE_S)


@pytest.fixture
def cluster(tmp_path: Path, forks: None) -> Iterator[LiveCluster]:
    ground = make_network(len(NAMES), root=False)
    cluster = LiveCluster(NAMES, ground, tmp_path, print)
    try:
        yield cluster
    finally:
        cluster.end_all()
        ground.close()


@pytest.mark.covered_by(
    "tests/unit/protocol/replication/test_shared_memory.py::test_concurrent_additions_by_four_swarms_are_all_counted",
    "tests/processes/client/test_python_client.py::test_increments_count_once_across_crashes_and_clean_stops",
    "tests/processes/test_example_scripts.py::test_agents_finish_one_shared_plan",
)
def test_every_addition_counts_once(cluster: LiveCluster) -> None:
    cluster.form()
    assert "LEARNER" not in {row["state"] for swarm in cluster.swarms for row in swarm.call("members")["members"]}
    over = threading.Event()
    agents = [Agent(swarm, number, over) for swarm in cluster.swarms for number in range(AGENTS)]

    def counted(more: int) -> None:
        wanted = sum(agent.counted for agent in agents) + more
        assert any(sum(agent.counted for agent in agents) >= wanted for _ in patiently(PATIENCE_S))

    def kill(name: str) -> None:
        cluster.end(cluster.swarm(name), signal.SIGKILL)
        counted(15)
        cluster.start(cluster.swarm(name))
        counted(30)

    for agent in agents:
        agent.start()
    counted(30)
    cluster.set_links({ends: CUT for pair in product(NAMES[:2], NAMES[2:]) for ends in (pair, pair[::-1])})
    counted(60)
    kill("beta")
    cluster.heal()
    counted(30)
    kill("gamma")
    over.set()
    for agent in agents:
        agent.join(PATIENCE_S)
    total = sum(agent.counted for agent in agents)
    assert sum(agent.repeated for agent in agents) > 0, "nobody was interrupted"
    cluster.agree()
    shown = {swarm.name: swarm.ask("shared/get", key="done").get("value") for swarm in cluster.swarms}
    assert shown == dict.fromkeys(NAMES, total)
