"""A task waits for a known lender that is offline, and is rejected only if no member is known to lend its type."""

from __future__ import annotations

import pytest

from lending.protocol.commands.task_commands import TaskSubmit
from tests.support.borrower import pool, refused, show, sim_of, submit, wait
from tests.support.outcomes import mentions
from wire.time import SECOND
from zenmesh.codes import code_in


@pytest.mark.matrix
@pytest.mark.parametrize("lend_to", ["*", "alpha"])
def test_tasks_wait_for_an_offline_lender_after_the_borrower_restarts(lend_to: str) -> None:
    sim, _ = sim_of({"beta": (pool(lend_to=(lend_to,)),)})
    sim.world.run(15 * SECOND)
    sim.world.stop(sim["beta"])
    sim.restart("alpha")
    tasks = [submit(sim)]  # before the node has heard from the other members
    sim.world.run(60 * SECOND)
    tasks.append(submit(sim))
    (reason,) = {show(sim, task)["reason"] for task in tasks}
    assert mentions(reason, "indexer", "reachable: beta")
    assert code_in(refused(sim, "alpha", TaskSubmit(type="indexr")).message) == "unknown_agent_type"
    sim.world.start(sim["beta"])
    assert [wait(sim, task)["state"] for task in tasks] == ["DONE"] * 2
