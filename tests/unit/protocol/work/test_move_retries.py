"""A move restarts if its relayed link breaks, and the agent still runs only once."""

from __future__ import annotations

import pytest

from mesh.protocol.peers.relaying import through
from mesh.protocol.work.commands import GetMoves, MoveAgent
from mesh.protocol.work.migration.retries import AGAIN
from mesh.protocol.work.migration.source import Step
from tests.unit.protocol.work.test_moves import busy_sim, finished, step_of
from tests.unit.protocol.work.test_tasks import ask


@pytest.mark.parametrize("step", [Step.VALIDATE, Step.PREPARE, Step.TRANSFER])
@pytest.mark.parametrize("carried", [True, False])
def test_only_a_move_on_a_carried_link_begins_again(step: Step, carried: bool) -> None:
    sim, _, task = busy_sim()
    if carried:
        sim.node("beta").context.links.get(sim["gamma"].peer).address = through(sim["alpha"].peer)
    ask(sim, "beta", MoveAgent(agent="indexer-1"))
    sim.world.run_until(lambda: step_of(sim) is step)
    sim.world.unlink(sim["beta"], sim["gamma"])
    done = finished(sim, task)
    moves = ask(sim, "beta", GetMoves())["migrations"]
    assert [move["state"] for move in moves] == ["ABORTED", "DONE"][: 1 + carried]
    assert (AGAIN in moves[0]["cause"]) == carried
    assert (done["state"], done["swarm"], done["attempt"]) == ("DONE", "gamma" if carried else "beta", 1)
