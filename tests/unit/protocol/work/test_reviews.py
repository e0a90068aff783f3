"""A change to the lender's project waits for her. She alone decides, and the borrower learns it."""

import json

import pytest
from msgspec.structs import replace

from chaos.coding import MAINTAINER
from mesh.protocol.agent_io import RunUsage
from mesh.protocol.commands import GetStatus
from mesh.protocol.events import Command, Notice
from mesh.protocol.features import Feature
from mesh.protocol.outbox import pack
from mesh.protocol.work.borrower.submission import MAX_SENT_BACK
from mesh.protocol.work.commands import GetAgents, MoveAgent, TaskEvents, TaskRemove, TaskSay, TaskStop, TaskSubmit
from mesh.protocol.work.lender.project import reviews
from mesh.protocol.work.lender.project.drafts import SENT_BACK, Drafts
from mesh.protocol.work.lender.runs import Runs
from mesh.protocol.work.messages import ReviewAck, ReviewDecision, ReviewState, TaskOrder
from mesh.protocol.work.review_commands import (
    AcceptReview,
    ListReviews,
    RejectReview,
    SendReviewBack,
    ShowReview,
    TaskReview,
)
from mesh.protocol.work.review_io import MakeBranch, NotifyReview
from tests.support.borrower import ask, pool, refused, restart, says, show, submit, town_of, wait
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.time import SECOND
from wire.types import Channel, MessageType

ROOT = "ab" * 32


@pytest.fixture
def world():
    """Beta lends agents on her project, and plain ones. Alpha borrows."""
    return town_of({"beta": (MAINTAINER, pool())}, "alpha", "beta", "gamma")


def request(town, text="add a field", name="alpha", **fields):
    return submit(town, name, type=MAINTAINER.type, data=text.encode(), **{"wait_s": 30, **fields})


def waiting(town):
    return ask(town, "beta", ListReviews())["reviews"]


def decided(town, task):
    found = ask(town, "alpha", TaskReview(task=task["id"], wait_s=60))
    assert not found["open"]
    return found["task"]


def send_back(town, comment="name it currency"):
    """Send the only review back, and return the next one."""
    (review,) = waiting(town)
    ask(town, "beta", SendReviewBack(review=review["id"], comment=comment))
    town.world.run(5 * SECOND)
    return next(iter(waiting(town)), None)


def intercept(town, kind, act=lambda order: None):
    """Collect the node's orders of this kind, and hand them to `act` in place of the runtime."""
    seen, instruct = [], town.world.instruct

    def take(host, order):
        if isinstance(order, kind):
            seen.append(order)
        (act if isinstance(order, kind) else lambda order: instruct(host, order))(order)

    town.world.instruct = take
    return seen


def test_a_change_waits_through_restarts_and_becomes_one_branch(world):
    town, agents = world
    notified = intercept(town, NotifyReview)
    offer = ask(town, "alpha", GetAgents())["offers"][0]
    assert (offer["about"], offer["works_on"]) == (MAINTAINER.about, True)
    task = request(town)
    assert (task["state"], task["review"]["state"], task["files"]) == ("DONE", "waiting", None)
    restart(town, "beta")
    (review,) = waiting(town)
    assert (review["id"], review["swarm"]) == (task["review"]["id"], "alpha")
    assert review["requests"] == [{"by": "borrower", "text": "add a field"}]
    assert [json.loads(one.review)["id"] for one in notified] == [review["id"]]
    assert ask(town, "beta", GetStatus())["reviews"] == 1
    assert {agent["task"] for agent in ask(town, "beta", GetAgents())["agents"]} == {None}
    assert bytes.fromhex(review["files"]) in town["beta"].machine.services.find(reviews.Reviews)._needed(0)
    diff = ask(town, "beta", ShowReview(review=review["id"][:6]))["diff"]
    town.world.crash(town["alpha"])
    for _ in range(2):
        accepted = ask(town, "beta", AcceptReview(review=review["id"], branch="currency", comment="thanks"))
        assert (accepted["state"], accepted["branch"], accepted["told"]) == ("accepted", "currency", False)
    assert list(agents.workspaces["beta"].branches) == ["currency"]
    restart(town, "beta")
    town.world.start(town["alpha"])
    decided(town, task)
    town.world.run(2 * SECOND)
    restart(town)
    seen = show(town, task)["review"]
    assert (seen["state"], seen["branch"], seen["comment"]) == ("accepted", "currency", "thanks")
    assert ask(town, "alpha", TaskReview(task=task["id"]))["diff"] == diff
    events = ask(town, "alpha", TaskEvents(task=task["id"], typed=True))["events"]
    assert [(one["state"], one["text"]) for one in events if one["kind"] == "review"] == [
        ("waiting", ""),
        ("accepted", "thanks"),
    ]
    assert ask(town, "beta", ShowReview(review=review["id"]))["told"]
    assert "accepted already" in refused(town, "beta", RejectReview(review=review["id"])).message


def test_a_crash_while_git_works_is_finished_at_the_start(world):
    town, agents = world
    task, instruct = request(town), town.world.instruct
    orders = intercept(town, MakeBranch)
    town.world.deliver(town["beta"], Command(request_id=0, operation=AcceptReview(review=task["review"]["id"])))
    assert "being accepted" in refused(town, "beta", RejectReview(review=task["review"]["id"])).message
    town.world.instruct = instruct
    restart(town, "beta")
    assert [decided(town, task)["review"]["branch"]] == list(agents.workspaces["beta"].branches)
    assert (orders[0].asker, orders[0].subject) == ("alpha", "add a field")


def test_a_change_waits_again_if_git_makes_no_branch(world):
    town, _ = world
    first, second = request(town), request(town)
    ask(town, "beta", AcceptReview(review=first["review"]["id"], branch="taken"))
    assert "still waits" in refused(town, "beta", AcceptReview(review=second["review"]["id"], branch="taken")).message
    assert ask(town, "beta", AcceptReview(review=second["review"]["id"]))["state"] == "accepted"


@pytest.mark.parametrize(
    "more", [{"files": ROOT}, {"files": ROOT, "repo": True, "check": "true"}, {"want_files": True}, {"history": True}]
)
def test_a_borrower_sends_only_words(world, more):
    town, _ = world
    town.world.run(5 * SECOND)
    assert "takes only words" in refused(town, "alpha", TaskSubmit(type=MAINTAINER.type, **more)).message
    assert "takes only words" in refused(town, "alpha", TaskSubmit(continues=request(town)["id"], **more)).message


def test_the_lender_refuses_files_whatever_the_borrower_has_checked(world):
    town, agents = world

    def tamper(host, peer, effect):
        kind, body = unpack_message(effect.message)
        if kind != MessageType.TASK:
            return effect.message
        return pack_message(kind, cbor.encode_struct(replace(cbor.decode_as(body, TaskOrder), files=bytes(32))))

    town.world.tamper = tamper
    assert "takes only words" in request(town)["error"]
    assert not agents.runs


def test_an_older_node_is_offered_no_such_agent(world):
    town, _ = world
    beta = town["beta"].machine.context
    link = beta.links.get(town["alpha"].peer)
    link.features = frozenset(link.features) - {Feature.REVIEWS}
    submit(town, wait_s=30)
    town.world.run(3 * SECOND)
    assert [offer["type"] for offer in ask(town, "alpha", GetAgents())["offers"]] == ["indexer"]


def test_two_projects_of_one_type_need_a_name_and_the_work_stays_there():
    town, agents = town_of({"beta": (MAINTAINER,), "gamma": (MAINTAINER,)})
    assert "name one with --to" in refused(town, "alpha", TaskSubmit(type=MAINTAINER.type)).message
    agents.takes = 3 * SECOND
    task = request(town, swarm="beta", wait_s=1)
    assert "a project of this swarm" in refused(town, "beta", MoveAgent(agent=agents.runs[0].order.agent)).message
    wait(town, task)
    assert "stays there" in refused(town, "alpha", TaskSubmit(continues=task["id"], swarm="gamma")).message


def test_only_the_owner_decides(world):
    town, _ = world
    task = request(town)
    id_ = bytes.fromhex(task["review"]["id"])
    accepted = ReviewDecision(id_, task["id"], ReviewState.ACCEPTED, branch="mine")
    says(town, "gamma", MessageType.REVIEW_DECISION, accepted)
    for kind, body in ((MessageType.REVIEW_DECISION, accepted), (MessageType.REVIEW_ACK, ReviewAck(id_))):
        town.world.hear(town["beta"], town["alpha"], Channel.MESH, pack(kind, body))
    assert "no review" in refused(town, "alpha", AcceptReview(review=id_.hex())).message
    town.world.run(SECOND)
    assert (show(town, task)["review"]["state"], waiting(town)[0]["state"]) == ("waiting", "waiting")


@pytest.mark.parametrize("borrower", ["alpha", "beta"])
def test_a_comment_is_the_next_turn_and_later_tasks_get_the_accepted_one(world, borrower):
    town, agents = world
    agents.work = lambda run: b'"answer %d"' % len(agents.runs)
    task = request(town, name=borrower)
    later = submit(town, borrower, after=(task["id"],))
    town.world.run(SECOND)
    row = ask(town, borrower, TaskReview(task=later["id"]))["task"]
    assert row["reason"] == f"it waits for beta to accept the change of task {task['id'][:8]}"
    second = send_back(town)
    first_run, second_run = (run.order for run in agents.runs)
    assert second_run.input == SENT_BACK + b"name it currency"
    assert (first_run.files, second_run.files.hex()) == (None, second["base"])
    assert second_run.changes
    assert second_run.state
    assert [one["by"] for one in second["requests"]] == ["borrower", "owner"]
    diff = ask(town, "beta", ShowReview(review=second["id"]))["diff"]
    assert task["id"] in diff
    restart(town, borrower)
    ask(town, "beta", AcceptReview(review=second["id"]))
    town.world.run_until(lambda: len(agents.runs) == 3)
    (given,) = agents.runs[2].order.after.earlier
    assert (given.task, given.answer, given.diff) == (second["task"], "answer 2\n", diff)


def test_a_rejection_stops_those_that_wait_for_acceptance(world):
    town, _ = world
    task = request(town)
    later, eager = (submit(town, after=(task["id"],), before_acceptance=eager) for eager in (False, True))
    assert wait(town, eager)["state"] == "DONE"
    ask(town, "beta", RejectReview(review=task["review"]["id"], comment="not in this API"))
    assert wait(town, later)["error"].endswith("which beta has rejected: not in this API")


def test_a_review_expires(world, monkeypatch):
    town, _ = world
    monkeypatch.setattr(reviews, "DAY_MS", 3000)
    task = request(town)
    later = submit(town, after=(task["id"],))
    assert wait(town, later)["error"].endswith("which beta has not reviewed in time")
    assert "has expired" in refused(town, "beta", AcceptReview(review=task["review"]["id"])).message


def test_a_later_turn_replaces_the_review_and_never_changes_it(world):
    town, agents = world
    task = request(town)
    later, old = submit(town, after=(task["id"],)), task["review"]["id"]
    agents.fails = lambda run: "no tokens"
    wait(town, ask(town, "alpha", TaskSay(task=task["id"], text="a failing turn")))
    assert [review["id"] for review in waiting(town)] == [old]
    agents.fails = lambda run: ""
    turn = wait(town, ask(town, "alpha", TaskSay(task=task["id"], text="and a back door")))
    new = turn["review"]["id"]
    assert f"look at review {new[:8]}" in refused(town, "beta", AcceptReview(review=old)).message
    assert waiting(town)[0]["requests"][-1]["text"] == "and a back door"
    town.world.run(5 * SECOND)
    assert show(town, later)["state"] == "QUEUED"
    ask(town, "beta", AcceptReview(review=new))
    assert (decided(town, task)["id"], wait(town, later)["state"]) == (turn["id"], "DONE")


def test_a_change_that_is_taken_back_is_not_accepted(world):
    town, agents = world
    task = request(town)
    later = submit(town, after=(task["id"],))
    agents.workspaces["beta"].reverts = True
    assert send_back(town) is None
    assert wait(town, later)["error"].endswith("has sent back; the next turn left no change")


def test_send_backs_stay_within_the_borrowers_limits(world):
    town, agents = world

    def spend(run):
        usage = RunUsage(run=run.order.run, input_tokens=9, output_tokens=1, priced_tokens=10, micro_usd=600_000)
        town.world.later(0, lambda: town.world.deliver(town["beta"], Notice(body=usage)))
        return b"1"

    agents.work = spend
    task = request(town, max_usd=1, memory_prefix="notes/")
    later = submit(town, after=(task["id"],))
    review = send_back(town)
    assert [(run.order.max_micro_usd, run.order.calls) for run in agents.runs] == [(10**6, True), (400_000, False)]
    assert review["cost"]["usd"] == 1.2
    assert send_back(town) is None
    assert "has used its $0.40" in ask(town, "beta", ShowReview(review=review["id"]))["note"]
    assert "has used its $0.40" in wait(town, later)["error"]


def test_an_owner_starts_only_so_many_turns(world):
    town, agents = world
    request(town)
    while send_back(town):
        assert len(agents.runs) <= 1 + MAX_SENT_BACK
    assert len(agents.runs) == 1 + MAX_SENT_BACK


def test_a_borrower_has_only_so_many_reviews_and_his_further_tasks_wait(world, monkeypatch):
    town, _ = world
    monkeypatch.setattr(reviews, "MAX_WAITING", 2)
    monkeypatch.setattr("mesh.protocol.work.lender.project.drafts.MAX_DRAFTS", 2)
    first, _, third = (request(town, wait_s=3) for _ in range(3))
    assert "2 changes that you asked for wait" in third["reason"]
    assert request(town, name="gamma")["review"]
    ask(town, "beta", RejectReview(review=first["review"]["id"]))
    assert wait(town, third)["review"]["state"] == "waiting"
    assert len(town["beta"].machine.services.find(Drafts)._of(town["alpha"].peer)) == 2


def test_a_task_whose_result_was_lost_gets_the_same_review_again(world):
    town, agents = world
    lost = (MessageType.TASK_RESULT,)
    town.world.tamper = lambda host, peer, sent: None if unpack_message(sent.message)[0] in lost else sent.message
    task = request(town, wait_s=1)
    (review,) = waiting(town)
    ask(town, "beta", AcceptReview(review=review["id"]))
    town["beta"].machine.services.find(Runs)._results._kept.clear()
    town.world.tamper = None
    assert decided(town, task)["review"]["id"] == review["id"]
    assert len(agents.runs) == 1


def test_a_removed_task_ends_the_wait_for_it(world):
    town, _ = world
    task = request(town)
    later = submit(town, after=(task["id"],))
    ask(town, "alpha", TaskRemove(tasks=(task["id"],)))
    assert send_back(town) is None
    assert wait(town, later)["error"].endswith("which was removed")
    assert "removed the task" in ask(town, "beta", ShowReview(review=task["review"]["id"]))["note"]


def test_a_cancelled_turn_leaves_its_work_to_the_next_and_no_review(world):
    town, agents = world
    agents.takes = 3 * SECOND
    task = request(town, wait_s=2)
    ask(town, "alpha", TaskStop(task=task["id"]))
    town.world.run(SECOND)
    assert (waiting(town), show(town, task)["files"]) == ([], None)
    assert wait(town, ask(town, "alpha", TaskSay(task=task["id"], text="go on")))["review"]
    assert agents.runs[1].order.changes
