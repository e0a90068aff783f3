"""A step that changes a lender's project is open until its owner has decided."""

import pytest

from chaos.coding import MAINTAINER
from mesh.protocol.work.commands import TaskOptions, TaskSay
from mesh.protocol.work.plan_commands import CancelPlan, PlanStep, RunPlan, ShowPlan
from mesh.protocol.work.review_commands import AcceptReview, ListReviews, RejectReview, SendReviewBack
from tests.support.borrower import ask, pool, restart, town_of
from wire.time import SECOND

API = PlanStep(name="api", text="add a field", options=TaskOptions(type=MAINTAINER.type))


@pytest.fixture
def world():
    return town_of({"beta": (MAINTAINER, pool())}, "alpha", "beta")


def run(town, before_acceptance=False, **fields):
    options = TaskOptions(type="indexer", before_acceptance=before_acceptance)
    client = PlanStep(name="client", text="use it", needs=("api",), options=options)
    return ask(town, "alpha", RunPlan(name="p", steps=(API, client), **fields))


def steps(town, field="state"):
    town.world.run(5 * SECOND)
    return [step[field] for step in ask(town, "alpha", ShowPlan(name="p"))["steps"]]


def decide(town, operation, **fields):
    town.world.run(5 * SECOND)
    (review,) = ask(town, "beta", ListReviews())["reviews"]
    return ask(town, "beta", operation(review=review["id"], **fields))


@pytest.mark.parametrize("restarts", [False, True])
def test_a_step_follows_a_send_back_and_a_later_turn_until_it_is_accepted(world, restarts):
    town, _ = world
    run(town)
    assert (steps(town), steps(town, "review")) == (["RUNNING", "QUEUED"], ["waiting", None])
    sent_back = decide(town, SendReviewBack, comment="name it currency")
    assert steps(town, "task")[0] != sent_back["task"]
    if restarts:
        restart(town)
    assert (run(town)["new"], steps(town)) == ([], ["RUNNING", "QUEUED"])
    ask(town, "alpha", TaskSay(task=steps(town, "task")[0], text="and another field"))
    accepted = decide(town, AcceptReview)
    assert (steps(town), steps(town, "review")[0]) == (["DONE", "DONE"], "accepted")
    assert steps(town, "task")[0] == accepted["task"]


def test_a_rejected_step_fails_and_runs_again(world):
    town, _ = world
    run(town, before_acceptance=True)
    assert steps(town) == ["RUNNING", "DONE"]
    decide(town, RejectReview, comment="not here")
    assert (steps(town)[0], steps(town, "review")[0]) == ("FAILED", "rejected")
    assert steps(town, "reason")[0].endswith("beta has rejected: not here")
    assert run(town)["new"] == ["api", "client"]


def test_a_step_fails_if_its_change_is_taken_back(world):
    town, agents = world
    run(town)
    steps(town)
    agents.workspaces["beta"].reverts = True
    decide(town, SendReviewBack, comment="undo it")
    assert steps(town) == ["FAILED", "FAILED"]


def test_a_change_that_waits_holds_its_money(world):
    town, agents = world
    run(town, before_acceptance=True, max_usd=1)
    assert steps(town) == ["RUNNING", "DONE"]
    assert [one.order.max_micro_usd for one in agents.runs] == [500_000, 500_000]


def test_a_cancel_ends_a_step_that_waits_for_its_review(world):
    town, _ = world
    run(town)
    steps(town)
    assert ask(town, "alpha", CancelPlan(name="p"))["state"] == "CANCELLED"
    restart(town)
    decide(town, AcceptReview)
    assert steps(town) == ["CANCELLED", "CANCELLED"]
