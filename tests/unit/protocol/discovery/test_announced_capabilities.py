"""Announced capabilities reach the other members soon, and expire later."""

from __future__ import annotations

from mesh.protocol.commands import GetStatus
from mesh.protocol.discovery.announcing import ANNOUNCED_FOR, Announce
from tests.support.small_swarms import SimFederation
from wire.time import seconds


def test_announced_workers_are_seen_and_then_forgotten() -> None:
    sim = SimFederation("alpha", "beta")
    sim.form()

    def seen() -> tuple[object, ...]:
        status = sim.world.ask(sim["beta"], GetStatus()).result
        told = next(row["capabilities"] for row in status["members"] if row["swarm"] == "alpha")
        return told["worker_types"], told["max_workers"], told["current_load"]

    sim.world.ask(sim["alpha"], Announce(worker_types=("tester",), max_workers=4, current_load=0.25))
    sim.world.run(seconds(4))
    assert seen() == (["tester"], 4, 0.25)
    sim.world.run(ANNOUNCED_FOR)
    assert seen() == ([], 0, 0)
