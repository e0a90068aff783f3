"""A lender treats a run in the same way whether or not its borrower is connected at that moment."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import MoveAgent
from lending.protocol.effects.agent_io import RunEnded
from tests.support.lenders import ask, ended, lenders, pool, start_at, submit, tell
from wire.time import SECOND

STATE = b"s" * 32


def crash_borrower(sim, seconds=5):
    sim.world.crash(sim["alpha"])
    sim.world.run(seconds * SECOND)
    assert sim.node("beta").context.links.get(sim["alpha"].peer) is None


def test_a_permanent_failure_keeps_its_code():
    sim, agents = lenders(beta=pool())
    task = start_at(sim, "beta", retries=3)
    crash_borrower(sim)
    tell(sim, "beta", RunEnded(run=agents.runs[0].order.run, error="no such order", is_permanent=True))
    sim.world.start(sim["alpha"])
    assert (ended(sim, task)["error_code"], len(agents.runs)) == ("failed_permanently", 1)


def test_the_result_carries_the_state_for_another_lender():
    sim, agents = lenders(beta=pool(), gamma=pool())
    first = start_at(sim, "beta")
    crash_borrower(sim)
    tell(sim, "beta", RunEnded(run=agents.runs[0].order.run, value=b"1", state=STATE))
    sim.world.start(sim["alpha"])
    ended(sim, first)
    sim.world.stop(sim["beta"])
    agents.takes = SECOND
    second = ended(sim, submit(sim, continues=first["id"]))
    assert (second["state"], second["swarm"], agents.runs[-1].order.state) == ("DONE", "gamma", STATE)


@pytest.mark.long
def test_a_run_that_moves_still_saves_its_progress():
    sim, agents = lenders(beta=pool(), gamma=pool())
    agents.takes = 300 * SECOND
    start_at(sim, "beta")
    crash_borrower(sim, 20)
    assert ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))["state"] == "DONE"
    assert [(run.host, run.order.saves_meanwhile) for run in agents.runs] == [("beta", True), ("gamma", True)]
