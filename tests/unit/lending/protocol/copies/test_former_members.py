"""A swarm that leaves or is expelled loses all that lenders and borrowers keep for it."""

import pytest

from chaos.checkers.tasks.departures import kept_for_former_members
from chaos.coding.workloads.output import MAINTAINER
from consensus.governance.proposals import Choice
from lending.protocol.commands.review_commands import (
    AcceptReview,
    ListReviews,
    RejectReview,
    SendReviewBack,
    ShowReview,
)
from lending.protocol.commands.task_commands import GetAgents, RequestAgents, TaskRemove, TaskShow
from lending.protocol.config import NodeConfig
from lending.protocol.effects.agent_io import DeleteKept, PoolsChanged
from lending.protocol.effects.chunk_io import DeleteChunks
from lending.protocol.lender.audit.history import LentShow
from mesh.protocol.commands import Leave
from mesh.protocol.config import VotingPolicy
from mesh.protocol.core.notices import Departed
from tests.support.borrower import ask, pool, refused, restart, show, sim_of, submit, wait
from tests.support.governed import propose, result, swarm_hex
from tests.support.lenders import tell
from tests.support.outcomes import failed_with, mentions
from tests.support.simulated_agents import SimulatedAgents
from tests.support.small_swarms import SimFederation
from wire.errors import FailureKind
from wire.time import SECOND

APPROVE = VotingPolicy(default=Choice.APPROVE)
HANDLE_DEPARTED = {
    "hosted-calls",
    "arrivals",
    "bookings",
    "borrowing",
    "deletions",
    "departed",
    "fleet-host",
    "fleet-machines",
    "lending",
    "lent-bookings",
    "moves",
    "offered",
    "transfers",
}
EMPTIED_BY_DELETIONS = {
    "conversations",
    "copies",
    "drafts",
    "lent",
    "outcomes",
    "received-requests",
    "reviews",
    "runs",
}
KEEP_THEIR_ROWS = {
    "absences": "its next look drops the row",
    "ballots": "they are this node's votes",
    "blocked": "a block outlasts a membership",
    "carried-entries": "they are this swarm's own",
    "copy": "it is the work of this node's queen",
    "destinations": "it writes nothing, and its rows end with the link",
    "questions": "they belong to this node's own tasks",
    "sent-requests": "they are this node's own requests",
    "draining": "it has no row for a member",
    "earlier-members": "a namesake must get nothing of theirs",
    "eligibility": "it is about this swarm's own backups",
    "failover": "it is about this swarm's own queen",
    "fleet": "it has no row for a member",
    "fleet-lending": "it has no row for a member",
    "fleet-meetings": "it stores only what the federation has imported",
    "schemas": "they are this node's own",
    "hosted-costs": "its next look drops the row",
    "incarnation": "it has no row for a member",
    "key-choice": "it has no row for a member",
    "keys": "its hashes keep a newcomer from what an agent saved under the former member's keys",
    "plans": "they are this node's, and follow its tasks",
    "relays": "they belong to the federation",
    "removals": "a lender that is reinstated must still be asked",
    "gaps": "they are about this node's own takeovers",
    "lags": "compaction drops those of a former member",
    "shared": "it belongs to the federation",
    "shared-log": "it belongs to the federation",
    "tasks": "they are this node's; `AskedReviews` ends their reviews",
    "tickets": "they are this node's",
    "trusted-lenders": "the user edits the list, and a namesake does not match an entry",
    "usage": "it is the record of costs",
    "votes": "they are this node's votes",
}


@pytest.fixture
def world():
    return sim_of({"beta": (MAINTAINER, pool(count=2))}, "alpha", "beta", "gamma", "delta")


@pytest.fixture
def sim(world):
    return world[0]


def change(sim, name="alpha", **fields):
    return submit(sim, name, type=MAINTAINER.type, data=b"add a field", wait_s=30, **fields)


def askers(sim):
    """Return the swarms whose requests beta still has."""
    return [review["swarm"] for review in ask(sim, "beta", ListReviews(all=True))["reviews"] if review["requests"]]


def orders(sim, name):
    """Collect the orders of a node to its runtime from now on."""
    seen, instruct = [], sim.world.instruct

    def take(host, order):
        seen.extend([order] if host is sim[name] else [])
        instruct(host, order)

    sim.world.instruct = take
    return seen


def leave(sim, name):
    ask(sim, name, Leave())
    sim.world.run(5 * SECOND)


def test_every_store_defines_how_it_handles_a_departure(sim):
    stores = [service for service in sim.node("beta").services if service.name]
    assert {one.name for one in stores if Departed in one.notices()} == HANDLE_DEPARTED
    assert {one.name for one in stores if Departed not in one.notices()} == {*EMPTIED_BY_DELETIONS, *KEEP_THEIR_ROWS}


@pytest.mark.long
@pytest.mark.parametrize("down", [False, True], ids=["lender is up", "lender is down"])
def test_a_lender_deletes_the_work_of_a_former_member_once_and_keeps_the_rest(world, down):
    sim, agents = world
    change(sim), change(sim, "gamma")
    files = {one["swarm"]: bytes.fromhex(one["files"]) for one in ask(sim, "beta", ListReviews())["reviews"]}
    agents.takes = 100 * SECOND
    submit(sim, "gamma"), ask(sim, "gamma", RequestAgents(type="indexer"))
    given = orders(sim, "beta")
    if down:
        sim.world.crash(sim["beta"])
    leave(sim, "gamma")
    if down:
        sim.world.start(sim["beta"])
    sim.world.run(15 * SECOND)
    assert {agent["state"] for agent in ask(sim, "beta", GetAgents())["agents"]} == {"free"}
    restart(sim, "beta")
    sim.world.run(5 * SECOND)
    assert askers(sim) == ["alpha"]
    assert not list(kept_for_former_members(sim.node("beta")))
    deleted = [(one.borrower, one.conversations) for one in given if isinstance(one, DeleteKept)]
    assert deleted == [(swarm_hex(sim, "gamma"), None)]
    (chunks,) = [one for one in given if isinstance(one, DeleteChunks)]
    assert files["gamma"] in set(chunks.roots) - set(chunks.keep)
    assert files["alpha"] in chunks.keep


@pytest.mark.long
def test_a_reinstated_swarm_works_again_and_a_second_expulsion_deletes_again():
    sim = SimFederation("alpha", "beta", "gamma", "delta", config=NodeConfig(voting=APPROVE))
    SimulatedAgents(sim, {"beta": (MAINTAINER,)})
    sim.form()
    for action in ("expel", "reinstate", "expel"):
        sim.world.run(10 * SECOND)
        if action == "expel":
            change(sim, "gamma")
        assert askers(sim) == ["gamma"] * (action == "expel")
        result(propose(sim, "alpha", action, swarm=swarm_hex(sim, "gamma"), reason="a test"))
    sim.world.run(5 * SECOND)
    assert askers(sim) == []


def test_the_review_of_a_former_member_says_why_it_has_ended(sim):
    id_ = change(sim, "gamma")["review"]["id"]
    leave(sim, "gamma")
    review = ask(sim, "beta", ShowReview(review=id_))
    assert (review["state"], review["diff"], review["answer"]) == ("expired", None, "")
    assert mentions(review["note"], "deleted", "gamma", "no longer a member")
    assert "has expired" in refused(sim, "beta", SendReviewBack(review=id_, comment="again")).message


def test_a_leaving_lender_keeps_its_own_work_and_pending_reviews(sim):
    waiting, decided, _ = change(sim)["review"]["id"], change(sim, "gamma")["review"]["id"], change(sim, "beta")
    ask(sim, "beta", RejectReview(review=decided))
    files = bytes.fromhex(ask(sim, "beta", ShowReview(review=waiting))["files"])
    given = orders(sim, "beta")
    leave(sim, "beta")
    restart(sim, "beta")
    assert askers(sim) == ["alpha", "beta"]
    assert {files in one.keep for one in given if isinstance(one, DeleteChunks)} == {True}
    assert not list(kept_for_former_members(sim.node("beta")))
    assert failed_with(
        refused(sim, "beta", SendReviewBack(review=waiting, comment="again")),
        FailureKind.REJECTED,
        "no longer in a federation",
        "accept or reject",
    )
    assert ask(sim, "beta", AcceptReview(review=waiting))["state"] == "accepted"
    assert askers(sim) == ["beta"]


def test_borrower_ends_tasks_that_wait_for_a_former_lender(sim):
    task = change(sim)
    later = submit(sim, after=(task["id"],))
    ask(sim, "alpha", RequestAgents(type="indexer"))
    sim.world.run(2 * SECOND)
    leave(sim, "beta")
    restart(sim)
    assert not list(kept_for_former_members(sim.node("alpha")))
    assert show(sim, task)["review"]["state"] == "expired"
    assert "left the federation" in wait(sim, later)["error"]


def test_the_tasks_of_a_swarm_that_leaves_do_not_wait_for_other_lenders(world):
    sim, agents = world
    agents.takes = 100 * SECOND
    tasks = [submit(sim, "gamma") for _ in range(3)]
    leave(sim, "gamma")
    assert all("no longer a member" in ask(sim, "gamma", TaskShow(task=one["id"]))["error"] for one in tasks)


@pytest.mark.long
def test_the_record_of_runs_outlives_an_expulsion_but_not_a_leave():
    sim = SimFederation("alpha", "beta", "gamma", "delta", config=NodeConfig(voting=APPROVE))
    agents = SimulatedAgents(sim, {"beta": (pool(model_api="openai"),)})
    sim.form()
    agents.ends = lambda run: {"changed": ("miner.py",), "changed_count": 1}
    submit(sim, "gamma", wait_s=30), submit(sim, "delta", wait_s=30)
    result(propose(sim, "alpha", "expel", swarm=swarm_hex(sim, "gamma"), reason="theft"))
    sim.world.run(5 * SECOND)
    leave(sim, "delta")
    restart(sim, "beta")
    runs = ask(sim, "beta", LentShow(task=""))["runs"]
    assert {run["borrower"]: run["files"] for run in runs} == {"gamma": ["miner.py"], "delta": []}


@pytest.mark.long
def test_a_blocked_swarm_cannot_erase_the_record_of_its_runs():
    sim, agents = sim_of({"beta": (pool(model_api="openai"),)}, "alpha", "beta", "gamma")
    agents.ends = lambda run: {"changed": ("miner.py",), "changed_count": 1}
    submit(sim, "gamma", wait_s=30)
    tell(sim, "beta", PoolsChanged(pools=(), blocked=("gamma",)))
    assert ask(sim, "gamma", TaskRemove(all=True))["removed"] == 1
    leave(sim, "gamma")
    assert [run["files"] for run in ask(sim, "beta", LentShow(task=""))["runs"]] == [["miner.py"]]
