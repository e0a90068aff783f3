"""A change request has one ID and one state on both sides, and its owner can finish it without the requester."""

from dataclasses import replace

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.coding.borrower.conversations.listing import DismissConversation
from lending.protocol.coding.borrower.sent_requests import SentRequests
from lending.protocol.coding.directory.asking import AskProject
from lending.protocol.coding.directory.requesting import RequestChange
from lending.protocol.coding.lender.project import drafts
from lending.protocol.commands.review_commands import (
    AcceptReview,
    ListReceivedRequests,
    ListSentRequests,
    RejectReview,
    SendReviewBack,
)
from lending.protocol.commands.task_commands import TaskSay, TaskStop, TaskSubmit
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import PoolsChanged, RunUsage
from lending.protocol.lender.audit.history import LentList
from lending.protocol.messages.request_messages import ReportedReview, RequestCancel, RequestReport
from lending.protocol.messages.task_messages import Proposal, ReviewDecision, ReviewState
from mesh.protocol.events import Notice
from mesh.protocol.outbox import pack
from tests.support.borrower import ask, overhear, refused, restart, says, show, sim_of
from tests.support.commands import serving_sim
from tests.support.lenders import tell
from wire import cbor
from wire.time import SECOND
from wire.types import Channel, MessageType

API = replace(MAINTAINER, project="api")
TEXT = "Add the field currency."


class Scene:
    """Alpha has requested a change to beta's project, which awaits review. Each run costs $0.10."""

    def __init__(self, *more, **fields):
        self.sim, self.agents = sim_of({"beta": (API,)}, "alpha", "beta", *more)
        self.agents.work = self._spend
        self.id = self.request(TEXT, **fields)

    def _spend(self, run):
        usage = RunUsage(run=run.order.run, input_tokens=9, output_tokens=1, priced_tokens=10, micro_usd=100_000)
        self.sim.world.later(0, lambda: self.sim.world.deliver(self.sim["beta"], Notice(body=usage)))
        return b'"answer %d"' % len(self.agents.runs)

    def request(self, text, **fields):
        made = ask(self.sim, "alpha", RequestChange(project="api", text=text, approved=True, **fields))
        self.wait()
        return made["task"]

    def wait(self, seconds=3):
        self.sim.world.run(seconds * SECOND)

    def decide(self, operation, **fields):
        """Decide on the request by its ID."""
        review = ask(self.sim, "beta", operation(review=self.id[:8], **fields))
        self.wait()
        return review

    def sent(self):
        (row,) = ask(self.sim, "alpha", ListSentRequests(request=self.id))["requests"]
        return row

    def received(self):
        rows = ask(self.sim, "beta", ListReceivedRequests(all=True))["requests"]
        return next(row for row in rows if row["id"] == self.id)

    def agreed(self, *names):
        """Return these fields of the request, after checking that both sides have the same record."""
        sent, received = self.sent(), self.received()
        same = "id", "project", "text", "state", "waits_for", "review", "branch", "usage", "cost"
        assert {name: sent[name] for name in same} == {name: received[name] for name in same}
        return tuple(sent["cost"]["usd"] if name == "usd" else sent[name] for name in names)

    def reconnect(self, name="alpha"):
        self.sim.world.start(self.sim[name])
        self.wait(15)


def test_owner_revises_and_accepts_while_the_requester_is_offline_and_it_pays_once():
    scene = Scene(max_usd=1)
    assert scene.agreed("text", "state", "waits_for") == (TEXT, "waiting", "owner")
    scene.sim.world.crash(scene.sim["alpha"])
    scene.decide(SendReviewBack, comment="Call it code.")
    scene.decide(SendReviewBack, comment="Add a test.")
    accepted = scene.decide(AcceptReview, branch="currency")
    assert (accepted["earlier_answers"], accepted["answer"]) == (["answer 1", "answer 2"], "answer 3")
    assert [run.order.max_micro_usd for run in scene.agents.runs] == [1_000_000, 900_000, 800_000]
    reports = overhear(scene.sim, MessageType.REQUEST_REPORT)
    scene.reconnect()
    restart(scene.sim)
    says(scene.sim, "beta", MessageType.REQUEST_REPORT, cbor.decode_as(reports[0], RequestReport))
    assert scene.agreed("state", "waits_for", "branch", "usd") == ("accepted", None, "currency", 0.3)
    task = show(scene.sim, {"id": scene.id})
    assert (task["next_turn"], task["review"]["sent_back"]) == (None, ["Call it code.", "Add a test."])


@pytest.mark.matrix
@pytest.mark.parametrize("killed", ["beta", "alpha"])
def test_revision_survives_a_crash(killed):
    scene = Scene()
    scene.agents.takes = 10 * SECOND
    scene.decide(SendReviewBack, comment="Call it code.")
    assert scene.agreed("state", "waits_for", "comment") == ("sent_back", "agent", "Call it code.")
    restart(scene.sim, killed)
    scene.wait(30)
    assert scene.agreed("state", "waits_for") == ("waiting", "owner")


def test_failed_revision_leaves_the_earlier_change_to_accept():
    scene = Scene()
    (first,) = scene.agreed("review")
    scene.agents.fails = lambda run: "the check failed"
    scene.decide(SendReviewBack, comment="Call it code.")
    state, review, reason = scene.agreed("state", "review", "reason")
    assert (state, review, reason.endswith("the check failed")) == ("waiting", first, True)
    scene.decide(AcceptReview)
    assert scene.agreed("state", "reason") == ("accepted", None)


@pytest.mark.long
def test_owner_need_not_wait_for_a_revision_that_cannot_start():
    scene = Scene()
    tell(scene.sim, "beta", PoolsChanged(pools=(replace(API, available="Sun 03:00-03:01"),)))
    scene.decide(SendReviewBack, comment="Call it code.")
    assert "next window" in scene.received()["reason"]
    scene.decide(RejectReview)
    assert (scene.agreed("state"), len(scene.agents.runs)) == (("rejected",), 1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("decision", "state"), [(AcceptReview, "accepted"), (SendReviewBack, "cancelled"), (None, "cancelled")]
)
def test_cancellation_that_crosses_a_decision(decision, state):
    scene = Scene()
    scene.agents.takes = 1000 * SECOND
    scene.sim.world.crash(scene.sim["beta"])
    ask(scene.sim, "alpha", TaskStop(task=scene.id))
    scene.sim.world.crash(scene.sim["alpha"])
    scene.reconnect("beta")
    if decision:
        scene.decide(decision, comment="Fine.")
    scene.reconnect()
    assert scene.agreed("state", "waits_for") == (state, None)
    assert len(scene.agents.workspaces["beta"].branches) == (state == "accepted")


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("decision", "outcome"), [(AcceptReview, "accepted"), (RejectReview, "rejected"), (None, "already cancelled")]
)
def test_cancelling_an_ended_request_reports_its_outcome(decision, outcome):
    scene = Scene()
    if decision:
        scene.decide(decision)
    else:
        ask(scene.sim, "alpha", TaskStop(task=scene.id))
        scene.wait()
    assert outcome in refused(scene.sim, "alpha", TaskStop(task=scene.id)).message


@pytest.mark.long
def test_acceptance_stands_if_the_requester_cancelled_before_it_got_the_result():
    scene = Scene()
    scene.agents.takes = 10 * SECOND
    scene.id = scene.request("Add tax.", conversation="other")
    scene.sim.world.tamper = lambda host, peer, sent: None
    ask(scene.sim, "alpha", TaskStop(task=scene.id))
    scene.wait(10)
    scene.decide(AcceptReview, branch="tax")
    scene.sim.world.tamper = None
    scene.wait(60)
    assert scene.agreed("state", "branch", "usd", "in_inbox") == ("accepted", "tax", 0.1, True)


@pytest.mark.long
def test_amendment_waits_for_the_revision_and_requires_the_review_id():
    scene = Scene(conversation_usd=1)
    scene.agents.takes = 5 * SECOND
    scene.decide(SendReviewBack, comment="Call it code.")
    ask(scene.sim, "alpha", TaskSay(task=scene.id, text="And tax."))
    scene.wait(40)
    assert [run.order.max_micro_usd for run in scene.agents.runs] == [1_000_000, 900_000, 800_000]
    review, usd = scene.agreed("review", "usd")
    assert review[:8] in refused(scene.sim, "beta", AcceptReview(review=scene.id)).message
    assert (ask(scene.sim, "beta", AcceptReview(review=review))["state"], usd) == ("accepted", 0.3)


@pytest.mark.long
def test_decision_stays_in_the_inbox_until_it_is_dismissed(tmp_path):
    scene = Scene()
    ask(scene.sim, "alpha", DismissConversation(conversation=scene.id))  # it is still open
    with serving_sim(scene.sim, tmp_path, "alpha", "beta") as nodes:
        for node in nodes:
            assert all(part in node("status").out for part in (scene.id[:8], TEXT, "in review, waiting for"))
    scene.decide(RejectReview, comment="Use the price list.")
    restart(scene.sim)
    (tmp_path / "later").mkdir()
    with serving_sim(scene.sim, tmp_path / "later", "alpha") as (alpha,):
        (item,) = alpha("status", "--json").json["waiting_for_you"]
        assert (item["kind"], item["conversation"], "price list" in item["text"]) == ("request", scene.id, True)
        assert alpha("conversation", "dismiss", scene.id[:8]).code == 0
        assert alpha("status", "--json").json["waiting_for_you"] == []


@pytest.mark.long
def test_retry_removes_only_its_own_failure_from_the_inbox():
    scene = Scene()
    scene.decide(RejectReview)
    scene.agents.fails = lambda run: "the check failed"
    for text in "Add VAT.", "Add tax.":
        scene.request(text)
        scene.wait(60)
    scene.agents.fails = lambda run: ""
    scene.request("Add tax.")
    rows = ask(scene.sim, "alpha", ListSentRequests())["requests"]
    expected = [(TEXT, "rejected"), ("Add VAT.", "failed"), ("Add tax.", "waiting")]
    assert [(row["text"], row["state"]) for row in rows] == expected


@pytest.mark.long
def test_follow_ups_start_from_the_accepted_changes_of_their_own_conversation():
    scene = Scene()
    ask(scene.sim, "alpha", AskProject(project="api", text="Which fields?"))  # its answer is outdated below
    review = scene.decide(AcceptReview)["id"]

    def start():
        return [(one.review, one.optional) for one in scene.agents.runs[-1].order.builds_on]

    seen = [(review, True)]
    for conversation, expected in ("default", seen), ("default#session:2", seen), ("other", []):
        ask(scene.sim, "alpha", AskProject(project="api", text="Which fields?", conversation=conversation))
        assert start() == expected
    scene.id = scene.request("Add tax.")
    assert start() == [(review, True)]
    scene.decide(RejectReview)
    assert (show(scene.sim, {"id": scene.request("Add VAT.")})["warnings"], start()) == ([], [(review, True)])


@pytest.mark.long
def test_other_members_can_neither_cancel_nor_bill_a_request():
    scene = Scene("gamma")
    sim, cancel = scene.sim, RequestCancel(scene.id, (scene.id,))
    sim.world.hear(sim["beta"], sim["gamma"], Channel.MESH, pack(MessageType.REQUEST_CANCEL, cancel))
    accepted = ReviewDecision(bytes(16), scene.id, ReviewState.ACCEPTED)
    forged = ReportedReview(accepted, Proposal(bytes(16), 0, 1, 1, 0, ""), usage=Usage(10**6))
    says(sim, "gamma", MessageType.REQUEST_REPORT, RequestReport(scene.id, 99, review=forged))
    scene.wait()
    assert scene.agreed("state", "usd") == ("waiting", 0.1)


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("state", "how"),
    [
        *(("accepted", how) for how in ("say", "continue", "unaware")),
        *(("rejected", "say"), ("rejected", "unaware"), ("cancelled", "say"), ("cancelled", "unaware")),
    ],
)
def test_message_after_a_final_state_starts_a_new_request(state, how):
    scene = Scene()
    sim, first, (review,) = scene.sim, scene.id, scene.agreed("review")
    if how == "unaware":
        sim.world.crash(sim["beta" if state == "cancelled" else "alpha"])
    if state == "cancelled":
        ask(sim, "alpha", TaskStop(task=first))
    else:
        scene.decide(AcceptReview if state == "accepted" else RejectReview, comment="Noted.")
    if how == "unaware" and state != "cancelled":
        sim.world.crash(sim["beta"])
        scene.reconnect()
    message = (
        TaskSubmit(continues=first, data=b"And tax.") if how == "continue" else TaskSay(task=first, text="And tax.")
    )
    task = ask(sim, "alpha", message)
    scene.reconnect("beta") if how == "unaware" else scene.wait(10)
    before, order = (run.order for run in scene.agents.runs)
    assert [one.review for one in order.builds_on] == [review] * (state == "accepted")
    assert (order.files, order.changes, order.conversation != before.conversation) == (None, None, True)
    assert (order.state is not None, f"was {state}" in str(order.input)) == (True, state != "cancelled")
    assert scene.agreed("state", "usd", "in_inbox") == (state, 0.1, how == "unaware" and state != "cancelled")
    ask(sim, "alpha", DismissConversation(conversation=first))
    scene.id = task["id"]
    assert (task["conversation"], scene.agreed("text", "state", "usd")) == (first, ("And tax.", "waiting", 0.1))
    assert [row["id"] for row in ask(sim, "alpha", ListSentRequests())["requests"]] == [scene.id]


@pytest.mark.long
@pytest.mark.parametrize("dismissed", [0, 1])
def test_dismissing_a_request_keeps_the_other_decisions_of_its_conversation(dismissed):
    scene = Scene()
    sim, ids = scene.sim, [scene.id]
    sim.world.crash(sim["alpha"])
    scene.decide(RejectReview)
    sim.world.crash(sim["beta"])
    scene.reconnect()
    scene.id = ask(sim, "alpha", TaskSay(task=scene.id, text="And tax."))["id"]
    ids.append(scene.id)
    scene.reconnect("beta")
    scene.decide(RejectReview)
    ask(sim, "alpha", DismissConversation(conversation=ids.pop(dismissed)))
    assert [row["id"] for row in ask(sim, "alpha", ListSentRequests())["requests"]] == ids


@pytest.mark.long
def test_later_request_is_amended_revised_and_deleted_like_the_first():
    scene = Scene(conversation_usd=1)
    sim, first, accepted = scene.sim, scene.id, [scene.decide(AcceptReview)["id"]]
    scene.id = ask(sim, "alpha", TaskSay(task=first, text="And tax."))["id"]
    scene.agents.takes = 5 * SECOND
    scene.wait(2)
    ask(sim, "alpha", TaskStop(task=scene.id))  # an interruption does not end the request
    scene.wait(10)
    ask(sim, "alpha", TaskSay(task=first, text="No, VAT."))
    scene.wait(10)
    scene.decide(SendReviewBack, comment="Add a test.")
    scene.wait(10)
    review, *rest = scene.agreed("review", "text", "state")
    assert rest == ["And tax.", "waiting"]
    accepted.append(ask(sim, "beta", AcceptReview(review=review))["id"])
    scene.wait()
    ask(sim, "alpha", TaskSay(task=first, text="And a total."))
    scene.wait(10)
    assert [one.review for one in scene.agents.runs[-1].order.builds_on] == accepted
    assert [run.order.max_micro_usd for run in scene.agents.runs][-1] <= 700_000
    summaries = [row["summary"] for row in ask(sim, "beta", LentList())["runs"]]
    assert summaries == [TEXT, "And tax.", "No, VAT.", "Add a test.", "And a total."]
    ask(sim, "alpha", RemoveConversation(conversation=first))
    assert ask(sim, "beta", ListReceivedRequests(all=True))["requests"] == []


@pytest.mark.long
def test_amendment_of_an_accepted_request_builds_on_its_branch(monkeypatch):
    monkeypatch.setattr(SentRequests, "assign", lambda *_: None)  # as a requester that runs 0.7
    scene = Scene()
    review = scene.decide(AcceptReview, branch="currency")["id"]
    ask(scene.sim, "alpha", TaskSay(task=scene.id, text=TEXT))
    scene.wait(10)
    order = scene.agents.runs[-1].order
    assert ([one.review for one in order.builds_on], order.changes, order.state is None) == ([review], None, False)
    scene.decide(RejectReview)
    assert scene.agreed("state", "branch") == ("rejected", "currency")
    assert all("currency" in row["reason"] for row in (scene.sent(), scene.received()))
    monkeypatch.undo()
    restart(scene.sim)
    ask(scene.sim, "alpha", TaskSay(task=scene.id, text="And a total."))
    scene.wait(10)
    assert [one.review for one in scene.agents.runs[-1].order.builds_on] == [review]


@pytest.mark.long
def test_abandoned_request_is_no_longer_listed_once_its_draft_expires(monkeypatch):
    monkeypatch.setattr(drafts, "CONVERSATION_S", 30)
    monkeypatch.setattr(drafts, "LOOK_FOR_OLD", 10 * SECOND)
    scene = Scene()
    scene.agents.takes = 1000 * SECOND
    scene.request("Add tax.", conversation="other")
    scene.sim.world.crash(scene.sim["alpha"])
    scene.sim.world.crash(scene.sim["beta"])
    scene.reconnect("beta")

    def states():
        return [row["state"] for row in ask(scene.sim, "beta", ListReceivedRequests())["requests"]]

    assert states() == ["waiting", "queued"]
    scene.wait(60)
    assert states() == ["waiting"]
