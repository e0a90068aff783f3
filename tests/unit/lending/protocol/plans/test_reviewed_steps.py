"""A step that changes a lender's project is open until its owner has decided."""

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.commands.plan_commands import CancelPlan, PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.review_commands import AcceptReview, ListReviews, RejectReview, SendReviewBack
from lending.protocol.commands.task_commands import TaskOptions, TaskSay, TaskStop
from tests.support.borrower import ask, pool, restart, sim_of
from wire.time import SECOND

API = PlanStep(name="api", text="add a field", options=TaskOptions(type=MAINTAINER.type))


@pytest.fixture
def world():
    return sim_of({"beta": (MAINTAINER, pool())}, "alpha", "beta")


def run(sim, before_acceptance=False, **fields):
    options = TaskOptions(type="indexer", before_acceptance=before_acceptance)
    client = PlanStep(name="client", text="use it", needs=("api",), options=options)
    return ask(sim, "alpha", RunPlan(name="p", steps=(API, client), **fields))


def steps(sim, field="state"):
    sim.world.run(5 * SECOND)
    return [step[field] for step in ask(sim, "alpha", ShowPlan(name="p"))["steps"]]


def decide(sim, operation, **fields):
    sim.world.run(5 * SECOND)
    (review,) = ask(sim, "beta", ListReviews())["reviews"]
    return ask(sim, "beta", operation(review=review["id"], **fields))


@pytest.mark.matrix
@pytest.mark.parametrize("restarts", [False, True])
def test_step_follows_revisions_and_later_turns_until_it_is_accepted(world, restarts):
    sim, _ = world
    run(sim)
    assert (steps(sim), steps(sim, "review")) == (["RUNNING", "QUEUED"], ["waiting", None])
    assert steps(sim, "reason_code") == ["waits_for_review", "waits_for_review"]
    sent_back = decide(sim, SendReviewBack, comment="name it currency")
    assert steps(sim, "task")[0] == sent_back["task"]
    if restarts:
        restart(sim)
    assert (run(sim)["new"], steps(sim)) == ([], ["RUNNING", "QUEUED"])
    ask(sim, "alpha", TaskSay(task=steps(sim, "task")[0], text="and another field"))
    accepted = decide(sim, AcceptReview)
    assert (steps(sim), steps(sim, "review")[0]) == (["DONE", "DONE"], "accepted")
    assert steps(sim, "task")[0] == accepted["task"]


def test_a_rejected_step_fails_and_runs_again(world):
    sim, _ = world
    run(sim, before_acceptance=True)
    assert steps(sim) == ["RUNNING", "DONE"]
    decide(sim, RejectReview, comment="not here")
    assert (steps(sim)[0], steps(sim, "review")[0]) == ("FAILED", "rejected")
    assert steps(sim, "reason")[0].endswith("beta has rejected: not here")
    assert steps(sim, "reason_code") == ["not_accepted", None]
    assert run(sim)["new"] == ["api", "client"]


def test_step_fails_if_its_change_is_withdrawn(world):
    sim, _ = world
    run(sim)
    ask(sim, "alpha", TaskStop(task=steps(sim, "task")[0]))
    assert steps(sim) == ["FAILED", "FAILED"]
    restart(sim)
    assert steps(sim, "reason_code") == ["not_accepted", "dependency_failed"]


def test_a_step_stays_open_while_its_change_is_revised(world):
    sim, agents = world
    run(sim)
    steps(sim)
    agents.takes = 60 * SECOND
    decide(sim, SendReviewBack, comment="name it currency")
    assert (steps(sim), "being revised" in steps(sim, "reason")[0]) == (["RUNNING", "QUEUED"], True)


def test_change_awaiting_review_keeps_its_budget_reserved(world):
    sim, agents = world
    run(sim, before_acceptance=True, max_usd=1)
    assert steps(sim) == ["RUNNING", "DONE"]
    assert [one.order.max_micro_usd for one in agents.runs] == [500_000, 500_000]


def test_a_cancel_ends_a_step_that_waits_for_its_review(world):
    sim, _ = world
    run(sim)
    steps(sim)
    assert ask(sim, "alpha", CancelPlan(name="p"))["state"] == "CANCELLED"
    restart(sim)
    decide(sim, AcceptReview)
    assert steps(sim) == ["CANCELLED", "CANCELLED"]


@pytest.mark.parametrize("how", ["cancelled", "run again without it"])
def test_abandoned_step_spends_nothing_on_a_requested_revision(world, how):
    sim, agents = world
    run(sim, max_usd=1)
    steps(sim)
    other = PlanStep(name="api", text="do it here", options=TaskOptions(type="indexer"))
    ask(sim, "alpha", CancelPlan(name="p") if how == "cancelled" else RunPlan(name="p", steps=(other,), max_usd=1))
    decide(sim, SendReviewBack, comment="name it currency")
    steps(sim)
    assert sum(one.order.works_on for one in agents.runs) == 1
    assert "no longer needs this change" in ask(sim, "beta", ListReviews(all=True))["reviews"][0]["note"]
