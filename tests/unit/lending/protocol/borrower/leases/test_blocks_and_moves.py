"""No lender moves a task or a conversation to a swarm that its borrower has blocked since submitting it."""

import pytest

from lending.protocol.commands.task_commands import GetMoves, MoveAgent
from lending.protocol.effects.agent_io import PoolsChanged
from lending.protocol.migration.messages import MoveRequest
from tests.support.lenders import Tap, ask, coder, ended, lenders, pool, restart, start_at, tell
from wire.time import SECOND
from wire.types import MessageType

BLOCK, REFUSAL = (
    PoolsChanged(pools=(), blocked=("gamma",)),
    "gamma: the borrower does not allow its tasks to migrate to that swarm",
)


def move(sim, source, to, work="indexer-1"):
    return ask(sim, source, MoveAgent(agent=work, swarm=to, wait=True))


def with_conversation(**pools):
    """Return a federation in which beta has a conversation of alpha between two turns, and its id."""
    sim, _ = lenders(beta=coder(), gamma=coder(), **pools)
    return sim, ended(sim, start_at(sim, "beta", input="hi"))["conversation"]


@pytest.mark.long
def test_blocked_lender_is_not_told_about_a_running_task():
    sim, _ = lenders(beta=pool(), gamma=pool())
    task, tap = start_at(sim, "beta"), Tap(sim)
    tell(sim, "alpha", BLOCK)
    assert move(sim, "beta", "gamma")["cause"] == REFUSAL
    assert not tap.to("gamma", MessageType.MOVE_REQUEST, MoveRequest)
    assert ended(sim, task)["result"] == {"by": "beta"}


def test_block_aborts_a_move_in_progress():
    sim, _ = lenders(beta=pool(), gamma=pool())
    task = start_at(sim, "beta")
    ask(sim, "beta", MoveAgent(agent="indexer-1", swarm="gamma"))
    tell(sim, "alpha", BLOCK)
    assert ended(sim, task)["result"] == {"by": "beta"}
    assert [one["state"] for one in ask(sim, "beta", GetMoves())["migrations"]] == ["ABORTED"]


@pytest.mark.long
def test_block_lasts_while_the_node_is_offline_and_ends_if_it_restarts_unblocked():
    sim, _ = with_conversation()
    tell(sim, "alpha", BLOCK)
    sim.world.crash(sim["alpha"])
    restart(sim, "beta")
    sim.world.run(60 * SECOND)
    assert move(sim, "beta", "gamma")["cause"] == REFUSAL
    sim.world.start(sim["alpha"])  # its configuration has no block
    sim.world.run(90 * SECOND)
    assert move(sim, "beta", "gamma")["state"] == "DONE"


@pytest.mark.long
def test_a_lender_that_was_away_learns_of_the_block_with_the_work():
    sim, conversation = with_conversation(delta=coder())
    sim.world.crash(sim["delta"])
    tell(sim, "alpha", BLOCK)
    sim.world.crash(sim["alpha"])
    sim.world.start(sim["delta"])
    sim.world.run(60 * SECOND)
    assert move(sim, "beta", "delta")["state"] == "DONE"
    assert move(sim, "delta", "gamma", conversation)["cause"] == REFUSAL
