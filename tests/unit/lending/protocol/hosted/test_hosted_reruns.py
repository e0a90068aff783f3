"""The owner of a hosted agent finds a failed request, and dismisses or reruns it."""

import pytest

from lending.protocol.borrower.api.reruns import TaskDismiss, TaskRetry
from lending.protocol.commands.task_commands import TaskAnswer, TaskList
from tests.support.borrower import pool, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask
from wire.time import SECOND


def failing(**pools):
    world = World(**pools)
    world.agents.fails = lambda run: "down"
    return world


def rerun_and_ask(world):
    world.agents.fails, world.agents.takes = lambda run: "", 200 * SECOND
    ask(world.sim, "beta", TaskRetry(tasks=(world.tasks()[-1]["id"],)))
    world.run(2)
    world.ask(world.agents.runs[-1], "Which account?", to_caller=True)


def test_a_search_with_requests_pages_through_own_keys_and_callers_keys():
    world = failing()
    for at, key in (("alpha", "order/1"), ("beta", "order/2"), ("alpha", "other/order/3"), ("alpha", "order/10")):
        submit(world.sim, at, key=key)
        world.run(2)
    world.run(60)  # until they are archived

    def keys(**fields):
        page = ask(world.sim, "beta", TaskList(with_requests=True, **fields))
        return [row["caller_key"] or row["key"] for row in page["tasks"]], page["next"]

    newest, cursor = keys(key_prefix="order/", limit=2)
    assert (newest, keys(key_prefix="order/", before=cursor)) == (["order/2", "order/10"], (["order/1"], None))
    assert keys(key="order/1", unresolved=True) == (["order/1"], None)
    assert ask(world.sim, "beta", TaskList(key="order/1"))["tasks"] == []


def test_a_dismissal_survives_a_restart_and_does_not_prevent_a_retry():
    world = failing()
    wait(world.sim, submit(world.sim))
    world.run(60)
    ids = (world.tasks()[0]["id"],)
    assert ask(world.sim, "beta", TaskDismiss(tasks=ids))["dismissed"] == 1
    world.sim.restart("beta")
    world.run(5)
    assert ask(world.sim, "beta", TaskList(unresolved=True))["tasks"] == []
    assert ask(world.sim, "beta", TaskRetry(tasks=ids))["started"] == 1
    world.run(5)
    assert len(ask(world.sim, "beta", TaskList(unresolved=True))["tasks"]) == 1


@pytest.mark.parametrize("is_offline", [False, True])
def test_the_caller_answers_the_question_of_the_owners_rerun(is_offline):
    world = failing()
    wait(world.sim, submit(world.sim, key="k"))
    world.run(1)
    if is_offline:
        world.sim.world.crash(world.sim["alpha"])
    rerun_and_ask(world)
    if is_offline:
        world.sim.world.start(world.sim["alpha"])
    world.run(60 if is_offline else 1)
    failed, following = world.tasks("alpha")
    assert (failed["retried_as"], following["question"]["text"]) == (following["id"], "Which account?")
    ask(world.sim, "alpha", TaskAnswer(task=following["id"], value=b"7"))
    world.run(1)
    assert (world.tasks()[-1]["waiting_for"], len(world.agents.runs)) == ("result", 2)


def test_a_subtask_cannot_follow_the_owners_rerun_and_gets_a_warning():
    world = World(alpha=(pool("parent"),), beta=(hosted(),))
    _, parent = world.start(type="parent", subtask_depth=1)
    world.agents.fails, world.agents.takes = lambda run: "down" * (run.host == "beta"), 1000
    world.call(parent, b'{"type":"indexer"}')
    world.run(2)
    rerun_and_ask(world)
    world.run(1)
    _, subtask = world.tasks("alpha")
    assert (subtask["state"], subtask["warning_codes"]) == ("FAILED", ["lender_warning"])


@pytest.mark.parametrize(
    ("limit", "tokens", "warnings"),
    [
        ({"max_tokens": 100}, 60, [["lender_warning"]]),
        ({"max_usd": 0.1}, 60, [["lender_warning"]]),
        ({"max_tokens": 100}, 0, [[], []]),
        ({}, 60, [[], []]),
    ],
)
def test_the_owners_rerun_does_not_renew_the_callers_spending_limit(limit, tokens, warnings):
    world = failing()
    task, run = world.start(takes_s=2, **limit)
    world.spend(run, tokens)
    wait(world.sim, task)
    world.run(1)
    rerun_and_ask(world)
    world.run(1)
    assert [row["warning_codes"] for row in world.tasks("alpha")] == warnings
