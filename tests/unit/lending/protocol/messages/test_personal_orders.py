"""Personal files go only to coding agents of lenders that know them, and are kept and deleted like other files."""

import pytest

from lending.protocol.coding.borrower.conversations.rewinding import RewindConversation
from lending.protocol.commands.task_commands import MoveAgent, TaskSay
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.effects.chunk_io import DeleteChunks
from tests.support.lenders import ask, coder, ended, lenders, needed, pool, start_at, submit
from wire.time import SECOND

PERSONAL = b"\x09" * 32
REPO = {"repo": True, "files": "ab" * 32}


def test_personal_files_belong_to_one_turn_and_are_deleted_with_its_conversation():
    sim, agents = lenders(beta=coder())
    orders = []
    sim.world.instruct = lambda host, order: (orders.append((host.name, order)), agents.take(host, order))
    first = ended(sim, submit(sim, personal=PERSONAL.hex()))
    assert PERSONAL in needed(sim, "alpha"), "`task say` may go on with them"
    ended(sim, submit(sim, continues=first["id"]))
    assert [run.order.personal for run in agents.runs] == [PERSONAL, None]
    ask(sim, "alpha", RemoveConversation(conversation=first["id"]))
    deleted = {name for name, order in orders if isinstance(order, DeleteChunks) and PERSONAL in order.roots}
    assert deleted == {"alpha", "beta"}


@pytest.mark.matrix
@pytest.mark.parametrize("other", [pool(), coder(works_on="/project")], ids=["a program", "a maintainer"])
def test_other_agents_do_not_get_personal_files(other):
    sim, agents = lenders(beta=other)
    submit(sim, personal=PERSONAL.hex())
    assert agents.runs[0].order.personal is None


def test_personal_files_move_with_their_run():
    sim, agents = lenders(beta=coder(), gamma=coder())
    start_at(sim, "beta", personal=PERSONAL.hex())
    sim.world.run(2 * SECOND)
    ask(sim, "beta", MoveAgent(agent="indexer-1", wait=True))
    sim.world.run(SECOND)
    assert [(run.host, run.order.personal) for run in agents.runs] == [("beta", PERSONAL), ("gamma", PERSONAL)]
    assert PERSONAL in needed(sim, "gamma")


@pytest.mark.long
def test_a_turn_after_a_rewind_keeps_the_personal_files():
    sim, agents = lenders(beta=coder())
    first = ended(sim, submit(sim, **REPO))
    ended(sim, submit(sim, continues=first["id"], personal=PERSONAL.hex(), **REPO))
    back = ask(sim, "alpha", RewindConversation(task=first["id"]))
    ended(sim, ask(sim, "alpha", TaskSay(task=back["id"], text="again")))
    assert agents.runs[-1].order.personal == PERSONAL


def test_each_best_of_attempt_gets_the_personal_files():
    sim, agents = lenders(beta=coder(), gamma=coder())
    submit(sim, personal=PERSONAL.hex(), best_of=2, check="true", **REPO)
    sim.world.run(20 * SECOND)
    assert [run.order.personal for run in agents.runs if run.host != "alpha"] == [PERSONAL, PERSONAL]
