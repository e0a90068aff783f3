"""Neither side of a change request can mislead the other, and a late decision is neither lost nor overspent."""

from functools import partial

import pytest

from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.coding.directory.asking import AskProject
from lending.protocol.commands.review_commands import (
    AcceptReview,
    ListReviews,
    ListSentRequests,
    RejectReview,
    SendReviewBack,
    TaskReview,
)
from lending.protocol.commands.task_commands import TaskEvents, TaskSay, TaskStop
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.messages.request_messages import ReportedReview, RequestReport
from lending.protocol.messages.task_messages import Proposal, ReviewDecision, ReviewState
from tests.support.borrower import ask, refused, says, show, submit
from tests.unit.lending.protocol.coding.test_change_requests import API, Scene
from tests.unit.lending.protocol.directory.test_requesting import Turn
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.common.keys import RANDOM_BYTES, default_key

pytestmark = pytest.mark.long


@pytest.fixture
def keeps_request_id(monkeypatch):
    """Make the requester add each message to its first request, as a dishonest node or one that runs 0.7 would."""
    monkeypatch.setattr(SentRequests, "assign", lambda *_: None)


def amend(scene, text="And tax."):
    """Add a message to the request, and return the ID of the resulting review."""
    ask(scene.sim, "alpha", TaskSay(task=scene.id, text=text))
    scene.wait()
    (review,) = ask(scene.sim, "beta", ListReviews())["reviews"]
    return review["id"]


@pytest.mark.parametrize("first_review", ["withdrawn", "accepted", "deleted"])
def test_request_id_does_not_accept_a_change_that_the_requester_swapped_in(keeps_request_id, first_review):
    scene = Scene()
    if first_review == "deleted":
        same_id = partial(submit, scene.sim, type=API.type, key=default_key(bytes(RANDOM_BYTES)), wait_s=30)
        scene.id = same_id(data=b"Fix a typo.")["id"]
        ask(scene.sim, "alpha", RemoveConversation(conversation=scene.id))
        scene.wait()
        task = same_id(data=b"Add a back door.")
        assert task["id"] == scene.id
        review = task["review"]["id"]
    else:
        if first_review == "accepted":
            scene.decide(AcceptReview)
        else:
            ask(scene.sim, "alpha", TaskStop(task=scene.id))
            scene.wait()
        review = amend(scene, "Add a back door.")
    assert review[:8] in refused(scene.sim, "beta", AcceptReview(review=scene.id[:8])).message
    assert ask(scene.sim, "beta", AcceptReview(review=review))["state"] == "accepted"


def test_conversation_names_with_a_common_prefix_share_nothing():
    scene = Scene(conversation="shop#12")
    assert scene.request("Add tax.", conversation="shop#13") != scene.id
    scene.decide(AcceptReview)
    ask(scene.sim, "alpha", AskProject(project="api", text="Which fields?", conversation="shop#14"))
    assert scene.agents.runs[-1].order.builds_on == ()


def test_follow_up_sees_an_accepted_change_whose_amendment_was_rejected(keeps_request_id):
    scene = Scene()
    accepted = scene.decide(AcceptReview)["id"]
    ask(scene.sim, "beta", RejectReview(review=amend(scene)))
    scene.wait()
    scene.request("Add VAT.")
    assert [one.review for one in scene.agents.runs[-1].order.builds_on] == [accepted]


def test_answer_from_before_an_acceptance_is_not_reused_after_a_further_request():
    scene = Scene()
    question = AskProject(project="api", text="Which fields?")
    first = ask(scene.sim, "alpha", question)["task"]
    scene.wait()
    scene.decide(AcceptReview)
    scene.request("Add tax.")
    second = ask(scene.sim, "alpha", question)["task"]
    assert first != second == ask(scene.sim, "alpha", question)["task"]


def test_owner_can_neither_swap_a_diff_nor_add_events_without_end():
    scene = Scene()

    def report(version, revising):
        review = bytes([version]) * 16
        decision, proposal = ReviewDecision(review, scene.id, ReviewState.WAITING), Proposal(review, 0, 1, 1, 0, "+x")
        reported = ReportedReview(decision, proposal, revising, ("again",) * (version % 2))
        says(scene.sim, "beta", MessageType.REQUEST_REPORT, RequestReport(scene.id, version, review=reported))

    report(100, False)
    assert ask(scene.sim, "alpha", TaskReview(task=scene.id))["diff"] != "+x"
    for version in range(101, 141):
        report(version, version % 4 == 1)
    events = ask(scene.sim, "alpha", TaskEvents(task=scene.id, typed=True))["events"]
    assert [one["state"] for one in events if one["kind"] == "review"] == ["waiting", "sent_back", "waiting"]


def test_owner_cannot_add_a_review_to_a_task_that_finished_without_a_change():
    scene = Scene()
    scene.agents.workspaces["beta"].reverts = True
    task = scene.request("Change nothing.", conversation="other")
    review = bytes(16)
    reported = ReportedReview(ReviewDecision(review, task, ReviewState.WAITING), Proposal(review, 0, 1, 1, 0, "+x"))
    says(scene.sim, "beta", MessageType.REQUEST_REPORT, RequestReport(task, 100, review=reported))
    shown = show(scene.sim, {"id": task})
    assert (shown["state"], shown["review"]) == ("DONE", None)


def test_decision_stays_in_the_inbox_if_it_arrives_during_a_turn():
    turn = Turn(request_changes=("api",))
    request = turn.request()["task"]
    ask(turn.sim, "alpha", TaskStop(task=turn.task["id"]))
    turn.decide(AcceptReview)
    turn.next_prompt("use it")
    ask(turn.sim, "alpha", TaskSay(task=request, text="And tax."))
    turn.sim.world.run(SECOND)
    turn.agents.takes = 30 * SECOND
    turn.task = submit(turn.sim, type=None, continues=turn.task["id"], data=b"meanwhile")
    turn.decide(RejectReview)
    turn.sim.world.run(30 * SECOND)
    assert show(turn.sim, turn.task)["state"] == "DONE"
    assert [row["state"] for row in ask(turn.sim, "alpha", ListSentRequests())["requests"]] == ["rejected"]
    turn.agents.takes = SECOND
    assert '"state":"rejected"' in turn.next_prompt("finish")
    assert ask(turn.sim, "alpha", ListSentRequests())["requests"] == []


def test_budget_of_a_cancelled_request_stays_reserved_while_its_owner_can_still_revise():
    turn = Turn(request_changes=("api",), conversation_usd=1.0)
    turn.agents.takes = 10 * SECOND
    request = turn.request()["task"]
    ask(turn.sim, "alpha", TaskStop(task=turn.task["id"]))
    turn.sim.world.run(2 * SECOND)
    gamma, turn.agents.takes = turn.sim["gamma"], SECOND // 10
    turn.sim.world.tamper = lambda host, peer, sent: None if gamma.peer in (host.peer, peer) else sent.message
    ask(turn.sim, "alpha", TaskStop(task=request))
    turn.next_prompt("meanwhile")
    later = turn.agents.runs[-1].order.max_micro_usd
    turn.sim.world.run(5 * SECOND)
    turn.decide(SendReviewBack, comment="Call it code.")
    assert (later, turn.agents.runs[-1].order.max_micro_usd) == (750_000, 250_000)
    turn.sim.world.tamper = None
    turn.sim.world.run(60 * SECOND)
    turn.next_prompt("finish")
    assert turn.agents.runs[-1].order.max_micro_usd == 1_000_000
