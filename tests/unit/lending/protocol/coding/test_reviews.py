"""A change to the lender's project needs review. Only the lender decides, and the borrower gets the outcome."""

import dataclasses
import json
from functools import partial

import pytest
from msgspec.structs import replace

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.borrower.api.derivation import MAX_SENT_BACK
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.coding.lender.project import reviews
from lending.protocol.coding.lender.project.drafts import ASKED_BEFORE, SENT_BACK, Drafts
from lending.protocol.commands.review_commands import (
    AcceptReview,
    ListReviews,
    RejectReview,
    SendReviewBack,
    ShowReview,
    TaskReview,
)
from lending.protocol.commands.task_commands import (
    GetAgents,
    MoveAgent,
    TaskEvents,
    TaskRemove,
    TaskSay,
    TaskStop,
    TaskSubmit,
)
from lending.protocol.effects.agent_io import Change, RunUsage
from lending.protocol.effects.review_io import BasesCompared, CompareBases, MakeBranch, NotifyReview
from lending.protocol.lender.runs import Runs
from lending.protocol.messages.task_messages import ReviewAck, ReviewDecision, ReviewState, TaskOrder
from mesh.protocol.commands import GetStatus, Leave
from mesh.protocol.events import Command, Notice
from mesh.protocol.outbox import pack
from tests.support.borrower import ask, pool, refused, restart, says, show, sim_of, submit, wait
from tests.support.outcomes import ended_with, mentions
from wire import cbor
from wire.frame import pack_message, unpack_message
from wire.time import SECOND
from wire.types import Channel, MessageType

ROOT = "ab" * 32


@pytest.fixture
def world():
    """Beta lends agents on its project, and plain ones. Alpha borrows."""
    return sim_of({"beta": (MAINTAINER, pool())}, "alpha", "beta", "gamma")


@pytest.fixture
def sim(world):
    return world[0]


def request(sim, text="add a field", name="alpha", **fields):
    return submit(sim, name, type=MAINTAINER.type, data=text.encode(), **{"wait_s": 30, **fields})


def waiting(sim):
    return ask(sim, "beta", ListReviews())["reviews"]


def decided(sim, task):
    found = ask(sim, "alpha", TaskReview(task=task["id"], wait_s=60))
    assert not found["open"]
    return found["task"]


def send_back(sim, comment="name it currency"):
    """Send the only review back, and return the next one."""
    (review,) = waiting(sim)
    ask(sim, "beta", SendReviewBack(review=review["id"], comment=comment))
    sim.world.run(5 * SECOND)
    return next(iter(waiting(sim)), None)


def intercept(sim, kind, act=lambda order: None):
    """Collect the node's orders of this kind, and hand them to `act` in place of the runtime."""
    seen, instruct = [], sim.world.instruct

    def take(host, order):
        if isinstance(order, kind):
            seen.append(order)
        (act if isinstance(order, kind) else lambda order: instruct(host, order))(order)

    sim.world.instruct = take
    return seen


def change_orders(sim, **fields):
    """Override these fields of each TASK message from now on."""

    def tamper(host, peer, effect):
        kind, body = unpack_message(effect.message)
        if kind != MessageType.TASK:
            return effect.message
        return pack_message(kind, cbor.encode_struct(replace(cbor.decode_as(body, TaskOrder), **fields)))

    sim.world.tamper = tamper


def test_a_change_waits_through_restarts_and_becomes_one_branch(world):
    sim, agents = world
    notified = intercept(sim, NotifyReview)
    offer = ask(sim, "alpha", GetAgents())["offers"][0]
    assert (offer["about"], offer["works_on"]) == (MAINTAINER.about, True)
    task = request(sim)
    assert (task["state"], task["review"]["state"], task["files"]) == ("DONE", "waiting", None)
    restart(sim, "beta")
    (review,) = waiting(sim)
    assert (review["id"], review["swarm"]) == (task["review"]["id"], "alpha")
    assert review["requests"] == [{"by": "borrower", "text": "add a field"}]
    assert [json.loads(one.review)["id"] for one in notified] == [review["id"]]
    assert ask(sim, "beta", GetStatus())["reviews"] == 1
    assert {agent["task"] for agent in ask(sim, "beta", GetAgents())["agents"]} == {None}
    assert bytes.fromhex(review["files"]) in sim["beta"].machine.services.find(reviews.Reviews)._needed(0)
    diff = ask(sim, "beta", ShowReview(review=review["id"][:6]))["diff"]
    sim.world.crash(sim["alpha"])
    for _ in range(2):
        accepted = ask(sim, "beta", AcceptReview(review=review["id"], branch="currency", comment="thanks"))
        assert (accepted["state"], accepted["branch"], accepted["told"]) == ("accepted", "currency", False)
    assert list(agents.workspaces["beta"].branches) == ["currency"]
    restart(sim, "beta")
    sim.world.start(sim["alpha"])
    decided(sim, task)
    sim.world.run(2 * SECOND)
    restart(sim)
    seen = show(sim, task)["review"]
    assert (seen["state"], seen["branch"], seen["comment"]) == ("accepted", "currency", "thanks")
    assert ask(sim, "alpha", TaskReview(task=task["id"]))["diff"] == diff
    events = ask(sim, "alpha", TaskEvents(task=task["id"], typed=True))["events"]
    assert [(one["state"], one["text"]) for one in events if one["kind"] == "review"] == [
        ("waiting", ""),
        ("accepted", "thanks"),
    ]
    assert ask(sim, "beta", ShowReview(review=review["id"]))["told"]
    assert "already accepted" in refused(sim, "beta", RejectReview(review=review["id"])).message


def test_crash_during_a_git_operation_is_recovered_at_startup(world):
    sim, agents = world
    task, instruct = request(sim), sim.world.instruct
    orders = intercept(sim, MakeBranch)
    accept = AcceptReview(review=task["review"]["id"], inert=True)
    sim.world.deliver(sim["beta"], Command(request_id=0, operation=accept))
    assert "being accepted" in refused(sim, "beta", RejectReview(review=task["review"]["id"])).message
    sim.world.instruct = instruct
    restart(sim, "beta")
    assert [decided(sim, task)["review"]["branch"]] == list(agents.workspaces["beta"].branches)
    assert all(order.inert for order in agents.workspaces["beta"].branches.values())
    assert (orders[0].asker, orders[0].subject) == ("alpha", "add a field")


def test_change_stays_pending_if_git_fails_to_create_the_branch(sim):
    first, second = request(sim), request(sim)
    ask(sim, "beta", AcceptReview(review=first["review"]["id"], branch="taken"))
    assert (
        "still awaiting review"
        in refused(sim, "beta", AcceptReview(review=second["review"]["id"], branch="taken")).message
    )
    assert ask(sim, "beta", AcceptReview(review=second["review"]["id"]))["state"] == "accepted"


@pytest.mark.matrix
@pytest.mark.parametrize(
    "more", [{"files": ROOT}, {"files": ROOT, "repo": True, "check": "true"}, {"want_files": True}, {"history": True}]
)
def test_a_borrower_can_send_only_text(sim, more):
    sim.world.run(5 * SECOND)
    assert "accepts only text" in refused(sim, "alpha", TaskSubmit(type=MAINTAINER.type, **more)).message
    assert "accepts only text" in refused(sim, "alpha", TaskSubmit(continues=request(sim)["id"], **more)).message


def test_the_lender_refuses_files_whatever_the_borrower_has_checked(world):
    sim, agents = world
    change_orders(sim, files=bytes(32))
    assert "accepts only text" in request(sim)["error"]
    assert not agents.runs


@pytest.mark.long
def test_two_projects_of_one_type_need_a_name_and_the_work_stays_there():
    sim, agents = sim_of({"beta": (MAINTAINER,), "gamma": (MAINTAINER,)})
    assert "choose one swarm with --to" in refused(sim, "alpha", TaskSubmit(type=MAINTAINER.type)).message
    agents.takes = 3 * SECOND
    task = request(sim, swarm="beta", wait_s=1)
    assert "swarm's own projects" in refused(sim, "beta", MoveAgent(agent=agents.runs[0].order.agent)).message
    wait(sim, task)
    assert (
        "cannot move to another swarm"
        in refused(sim, "alpha", TaskSubmit(continues=task["id"], swarm="gamma")).message
    )


def test_only_the_owner_decides(sim):
    task = request(sim)
    id_ = bytes.fromhex(task["review"]["id"])
    accepted = ReviewDecision(id_, task["id"], ReviewState.ACCEPTED, branch="mine")
    says(sim, "gamma", MessageType.REVIEW_DECISION, accepted)
    for kind, body in ((MessageType.REVIEW_DECISION, accepted), (MessageType.REVIEW_ACK, ReviewAck(id_))):
        sim.world.hear(sim["beta"], sim["alpha"], Channel.MESH, pack(kind, body))
    assert "not found: see `zenmesh review`" in refused(sim, "alpha", AcceptReview(review=id_.hex())).message
    sim.world.run(SECOND)
    assert (show(sim, task)["review"]["state"], waiting(sim)[0]["state"]) == ("waiting", "waiting")


@pytest.mark.matrix
@pytest.mark.parametrize("borrower", ["alpha", "beta"])
def test_a_comment_is_the_next_turn_and_later_tasks_get_the_accepted_one(world, borrower):
    sim, agents = world
    agents.work = lambda run: b'"answer %d"' % len(agents.runs)
    task = request(sim, name=borrower)
    later = submit(sim, borrower, after=(task["id"],))
    sim.world.run(SECOND)
    row = ask(sim, borrower, TaskReview(task=later["id"]))["task"]
    assert row["reason_code"] == "waits_for_review"
    assert mentions(row["reason"], "beta", task["id"][:8])
    second = send_back(sim)
    first_run, second_run = (run.order for run in agents.runs)
    assert second_run.input == SENT_BACK + b"name it currency"
    assert (first_run.files, second_run.files.hex()) == (None, second["base"])
    assert second_run.changes
    assert second_run.state
    assert [one["by"] for one in second["requests"]] == ["borrower", "owner"]
    diff = ask(sim, "beta", ShowReview(review=second["id"]))["diff"]
    assert task["id"] in diff
    restart(sim, borrower)
    ask(sim, "beta", AcceptReview(review=second["id"]))
    sim.world.run_until(lambda: len(agents.runs) == 3)
    (given,) = agents.runs[2].order.after.earlier
    assert (given.task, given.answer, given.diff) == (second["task"], "answer 2\n", diff)


def test_rejection_stops_the_tasks_that_wait_for_acceptance(sim):
    task = request(sim)
    later, eager = (submit(sim, after=(task["id"],), before_acceptance=eager) for eager in (False, True))
    assert wait(sim, eager)["state"] == "DONE"
    ask(sim, "beta", RejectReview(review=task["review"]["id"], comment="not in this API"))
    assert ended_with(wait(sim, later), "dependency_failed", "beta", "rejected", "not in this API")


def test_a_review_expires(sim, monkeypatch):
    monkeypatch.setattr(reviews, "DAY_MS", 3000)
    task = request(sim)
    later = submit(sim, after=(task["id"],))
    assert wait(sim, later)["error"].endswith("which beta has not reviewed in time")
    assert "has expired" in refused(sim, "beta", AcceptReview(review=task["review"]["id"])).message


def test_a_later_turn_replaces_the_review_and_never_changes_it(world):
    sim, agents = world
    task = request(sim)
    later, old = submit(sim, after=(task["id"],)), task["review"]["id"]
    agents.fails = lambda run: "no tokens"
    wait(sim, ask(sim, "alpha", TaskSay(task=task["id"], text="a failing turn")))
    assert [review["id"] for review in waiting(sim)] == [old]
    agents.fails = lambda run: ""
    turn = wait(sim, ask(sim, "alpha", TaskSay(task=task["id"], text="and a back door")))
    new = turn["review"]["id"]
    assert f"see review {new[:8]}" in refused(sim, "beta", AcceptReview(review=old)).message
    assert waiting(sim)[0]["requests"][-1]["text"] == "and a back door"
    sim.world.run(5 * SECOND)
    assert show(sim, later)["state"] == "QUEUED"
    ask(sim, "beta", AcceptReview(review=new))
    assert (decided(sim, task)["id"], wait(sim, later)["state"]) == (turn["id"], "DONE")


def allow_no_revisions(sim):
    """Allow the lender no revisions, so that the borrower submits each comment as a turn."""
    change_orders(sim, revisions=0)


@pytest.mark.long
def test_withdrawn_change_cannot_be_accepted(world):
    sim, agents = world
    allow_no_revisions(sim)
    task = request(sim)
    later = submit(sim, after=(task["id"],))
    agents.workspaces["beta"].reverts = True
    assert send_back(sim) is None
    assert ended_with(wait(sim, later), "dependency_failed", "sent back", "no change")


@pytest.mark.matrix
@pytest.mark.parametrize("by_turns", [False, True])
def test_requested_revisions_stay_within_the_borrowers_limits(world, by_turns):
    sim, agents = world
    if by_turns:
        allow_no_revisions(sim)

    def spend(run):
        usage = RunUsage(run=run.order.run, input_tokens=9, output_tokens=1, priced_tokens=10, micro_usd=600_000)
        sim.world.later(0, lambda: sim.world.deliver(sim["beta"], Notice(body=usage)))
        return b"1"

    agents.work = spend
    task = request(sim, max_usd=1, memory_prefix="notes/")
    later = submit(sim, after=(task["id"],))
    review = send_back(sim)
    assert [(run.order.max_micro_usd, run.order.calls) for run in agents.runs] == [(10**6, True), (400_000, False)]
    assert review["cost"]["usd"] == 1.2
    if not by_turns:
        assert "spent the budget" in refused(sim, "beta", SendReviewBack(review=review["id"], comment="more")).message
        return
    assert send_back(sim) is None
    assert "reached its limit of $0.40" in ask(sim, "beta", ShowReview(review=review["id"]))["note"]
    assert "reached its limit of $0.40" in wait(sim, later)["error"]


def test_a_comment_that_comes_too_late_for_the_borrowers_own_turn_gets_no_new_rights(world):
    sim, agents = world
    allow_no_revisions(sim)
    task = request(sim, memory_prefix="notes/")
    agents.takes = SECOND // 2  # so short that the agent reads messages only at its start
    ask(sim, "alpha", TaskSay(task=task["id"], text="one more thing"))
    sim.world.run(SECOND // 4)
    send_back(sim)
    assert [run.order.calls for run in agents.runs] == [True, True, False]
    assert ask(sim, "alpha", TaskReview(task=task["id"]))["task"]["id"] == agents.runs[2].order.task


@pytest.mark.long
def test_turns_started_by_an_owner_are_limited(world):
    sim, agents = world
    task = request(sim)
    for _ in range(MAX_SENT_BACK):
        send_back(sim)
    assert "10 times" in refused(sim, "beta", SendReviewBack(review=task["id"], comment="more")).message
    assert len(agents.runs) == 1 + MAX_SENT_BACK


@pytest.mark.long
def test_further_tasks_wait_once_a_borrower_reaches_the_review_limit(sim, monkeypatch):
    monkeypatch.setattr(reviews, "MAX_WAITING", 2)
    monkeypatch.setattr("lending.protocol.coding.lender.project.drafts.MAX_DRAFTS", 2)
    first, _, third = (request(sim, wait_s=3) for _ in range(3))
    assert "2 changes that you requested are already awaiting" in third["reason"]
    assert request(sim, name="gamma")["review"]
    ask(sim, "beta", RejectReview(review=first["review"]["id"]))
    assert wait(sim, third)["review"]["state"] == "waiting"
    assert len(sim["beta"].machine.services.find(Drafts)._of(sim["alpha"].peer)) == 2


def test_a_task_whose_result_was_lost_gets_the_same_review_again(world):
    sim, agents = world
    lost = (MessageType.TASK_RESULT,)
    sim.world.tamper = lambda host, peer, sent: None if unpack_message(sent.message)[0] in lost else sent.message
    task = request(sim, wait_s=1)
    (review,) = waiting(sim)
    ask(sim, "beta", AcceptReview(review=review["id"]))
    sim["beta"].machine.services.find(Runs)._results._kept.clear()
    sim.world.tamper = None
    assert decided(sim, task)["review"]["id"] == review["id"]
    assert len(agents.runs) == 1


def test_removing_a_task_ends_the_wait_for_its_review(sim):
    task = request(sim)
    later = submit(sim, after=(task["id"],))
    ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))
    assert send_back(sim) is None
    assert wait(sim, later)["error"].endswith("which was removed")
    assert "removed the task" in ask(sim, "beta", ShowReview(review=task["review"]["id"]))["note"]


def test_a_cancelled_turn_leaves_its_work_to_the_next_and_no_review(world):
    sim, agents = world
    agents.takes = 3 * SECOND
    task = request(sim, wait_s=2)
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.run(SECOND)
    assert (waiting(sim), show(sim, task)["files"]) == ([], None)
    assert wait(sim, ask(sim, "alpha", TaskSay(task=task["id"], text="go on")))["review"]
    assert agents.runs[1].order.changes


@pytest.mark.long
def test_a_run_name_that_is_used_again_reaches_no_other_conversation(sim):
    first = request(sim)
    drafts = sim["beta"].machine.services.find(Drafts)
    (before,) = drafts._of(sim["alpha"].peer)
    sim.world.run(SECOND)
    change_orders(sim, run=before.run)
    second = request(sim, "something else", wait_s=2)
    assert [one["conversation"] for one in waiting(sim)] == [first["id"], second["id"]]


def test_a_change_whose_check_has_not_run_gets_no_review(sim, monkeypatch):
    old = request(sim)
    monkeypatch.setattr("chaos.coding.workloads.output.Change", partial(Change, check="pytest"))
    assert wait(sim, ask(sim, "alpha", TaskSay(task=old["id"], text="skip the check")))["review"] is None
    assert [one["task"] for one in waiting(sim)] == [old["id"]]


def test_agent_without_its_history_gets_the_earlier_prompts_before_a_comment(world):
    sim, agents = world
    request(sim)
    sim["beta"].machine.services.find(Conversations)._kept.clear()
    send_back(sim)
    assert agents.runs[1].order.input == ASKED_BEFORE + b"add a field\n\n" + SENT_BACK + b"name it currency"


def test_nobody_waits_for_an_owner_who_has_left(sim):
    task = request(sim)
    ask(sim, "beta", Leave())
    review = decided(sim, task)["review"]
    assert (review["state"], review["note"]) == ("expired", "beta has left the federation")


def accept(sim):
    (review,) = waiting(sim)
    return ask(sim, "beta", AcceptReview(review=review["id"]))["id"]


def built_on(agents):
    return [one.review for one in agents.runs[-1].order.builds_on]


@pytest.mark.long
def test_a_task_builds_on_the_accepted_turn_of_a_task_before_its_earlier_tasks(world):
    sim, agents = world
    first = request(sim)
    send_back(sim)
    elsewhere = submit(sim, after=(first["id"],))
    last = request(sim, after=(elsewhere["id"],), wait_s=0)
    review = accept(sim)
    restart(sim)
    restart(sim, "beta")
    assert (wait(sim, last)["warnings"], built_on(agents)) == ([], [review])


def test_a_task_is_warned_if_it_starts_without_a_change(world):
    sim, agents = world
    first = request(sim)
    second = request(sim, after=(first["id"],), before_acceptance=True)
    warning = f"the agent started without the change from task {first['id'][:8]}, which has not been accepted"
    assert (built_on(agents), waiting(sim)[1]["warnings"]) == ([], [warning])
    assert warning in second["warnings"][0]


def test_a_borrower_builds_only_on_its_own_changes(world):
    sim, agents = world
    theirs = request(sim, name="gamma")
    accept(sim)
    change_orders(sim, builds_on=(theirs["conversation"],))
    assert "no longer stored" in request(sim)["warnings"][0]
    assert built_on(agents) == []


@pytest.mark.long
@pytest.mark.parametrize(("other", "builds"), [({}, True), ({"works_on": "/web"}, False), ({"base": "old"}, False)])
def test_a_task_builds_only_on_changes_of_its_project(other, builds):
    sim, agents = sim_of(
        {"beta": (MAINTAINER, dataclasses.replace(MAINTAINER, type="docs", **other))}, "alpha", "beta"
    )
    first, review = request(sim), accept(sim)
    assert submit(sim, type="docs", after=(first["id"],), wait_s=30)["warnings"] == []
    assert built_on(agents) == [review] * builds


def test_a_review_says_when_its_base_has_moved(sim):
    request(sim)

    def compare(order):
        sim.world.deliver(
            sim["beta"], Notice(body=BasesCompared(request=order.request, moved={order.changes[0]: "ab" * 20}))
        )

    intercept(sim, CompareBases, lambda order: sim.world.later(1, partial(compare, order)))
    (review,) = waiting(sim)
    (warning,) = review["warnings"]
    assert mentions(warning, "base", "abababab")
    assert "check" not in warning
    assert ask(sim, "beta", ShowReview(review=review["id"]))["warnings"] == review["warnings"]
