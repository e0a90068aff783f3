"""Published messages keep their guarantees through a takeover and a partition, on direct links and by gossip."""

from __future__ import annotations

import pytest

from chaos.scenarios.actions import Cut, Publish, Subscribe
from chaos.scenarios.messaging import burst
from chaos.scenarios.named import named
from chaos.scenarios.scenario import Scenario
from chaos.simulator.runner import run

COVERED = pytest.mark.covered_by(
    "tests/simulation/test_message_delivery.py::test_messages_stay_in_order_when_a_backup_takes_over",
    "tests/unit/protocol/replication/test_published_messages.py::test_messages_survive_a_partition_and_restarts",
    "tests/unit/protocol/replication/test_published_messages.py::test_a_new_term_is_delivered_after_the_previous_one",
)


@pytest.mark.parametrize("gossip", [pytest.param(False, marks=COVERED), True])
def test_messages_stay_in_order_when_a_backup_takes_over(gossip: bool) -> None:
    hosts = ("s1", "s2", "s3", "s1b")
    actions = (
        *(Subscribe(at_ms=0, host=host) for host in hosts),
        Cut(at_ms=8_000, sources=("s1",), targets=hosts[1:], for_ms=20_000),
        *(Publish(at_ms=at_ms, host=host) for at_ms in range(3_000, 35_000, 1_000) for host in hosts),
        *burst("s2", 10_000),
    )
    report = run(
        Scenario(
            seed=1,
            swarms=3,
            govern=True,
            backups=("s1",),
            core=hosts,
            faults_s=35,
            gossip_writes=gossip,
            actions=actions,
        )
    )
    assert report.violation is None


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(1, 41))
def test_messages_under_random_faults(seed: int) -> None:
    assert run(named("messages", seed=seed)).violation is None
