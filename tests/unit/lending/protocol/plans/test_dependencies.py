"""A task with `after` waits for earlier tasks, gets their outcomes, and stops if one of them does."""

import json

import pytest

from lending.protocol.commands.task_commands import TaskRemove, TaskStop, TaskSubmit
from lending.protocol.effects.agent_io import MAX_TEXTS
from tests.support.borrower import ask, pool, refused, restart, show, sim_of, submit, wait
from tests.support.outcomes import ended_with
from wire.time import SECOND


@pytest.fixture
def world():
    sim, agents = sim_of({"beta": (pool(count=3),)}, "alpha", "beta")
    agents.takes, agents.work = 5 * SECOND, lambda run: run.order.input
    return sim, agents


def step(sim, name, *after, **fields):
    fields |= {"input": json.dumps(name).encode(), "after": tuple(one["id"] for one in after)}
    return ask(sim, "alpha", TaskSubmit(type="indexer", name=name, **fields))


def test_task_starts_with_its_dependencies_answers_even_after_a_restart(world):
    sim, agents = world
    first = step(sim, "first")
    left, right = step(sim, "left", first), step(sim, "right", first)
    last = step(sim, "last", left, right)
    assert (last["state"], last["reason"]) == ("QUEUED", "it waits for 'left'")
    assert last["after"] == [left["id"], right["id"]]
    wait(sim, first)
    restart(sim)
    assert wait(sim, last)["state"] == "DONE"
    assert [json.loads(run.order.input) for run in agents.runs] == ["first", "left", "right", "last"]
    given = agents.runs[-1].order.after.earlier
    assert [(one.name, one.swarm, one.answer) for one in given] == [
        ("left", "beta", "left\n"),
        ("right", "beta", "right\n"),
    ]


def test_a_failure_stops_dependents_immediately_while_others_continue(world):
    sim, agents = world
    agents.fails = lambda run: "no disk" if run.order.input == b'"bad"' else ""
    bad = step(sim, "bad")
    agents.takes = 20 * SECOND
    good = step(sim, "good", step(sim, "before"))
    both = step(sim, "both", good, bad)
    last = step(sim, "last", both)
    assert ended_with(wait(sim, last), "dependency_failed", "'both'", "an earlier task")
    assert show(sim, both)["error"] == "it needs 'bad', which failed: no disk"
    assert show(sim, good)["state"] != "DONE"
    assert wait(sim, good)["state"] == "DONE"
    assert step(sim, "late", bad, wait_s=1)["state"] == "FAILED"


@pytest.mark.long
def test_cancellation_propagates_through_a_long_chain(world):
    sim, agents = world
    last = first = step(sim, "first")
    for number in range(1200):
        last = step(sim, f"step-{number}", last)
    ask(sim, "alpha", TaskStop(task=first["id"]))
    assert (show(sim, last)["state"], show(sim, last)["error"]) == (
        "CANCELLED",
        "it needs 'step-1198', which was cancelled",
    )
    assert len(agents.runs) <= 1


def test_a_removed_result_is_named(world):
    sim, _ = world
    first = step(sim, "first")
    last = step(sim, "last", first, step(sim, "second", first))
    wait(sim, first)
    ask(sim, "alpha", TaskRemove(tasks=(first["id"],)))
    assert wait(sim, last)["error"] == f"it needs task {first['id'][:8]}, which was removed"
    assert "task ffff not found" in refused(sim, "alpha", TaskSubmit(type="indexer", after=("ffff",))).message


@pytest.mark.matrix
@pytest.mark.parametrize("input_size", [10, 1_000_000])
def test_long_answers_are_truncated_to_fit_the_task_order(world, input_size):
    sim, agents = world
    agents.work = lambda run: json.dumps("ü" * 200_000, ensure_ascii=False).encode()
    after = tuple(step(sim, name)["id"] for name in "ab")
    assert wait(sim, submit(sim, data=b"x" * input_size, after=after))["state"] == "DONE"
    given = agents.runs[-1].order.after.earlier
    assert [one.cut for one in given] == [True, True]
    assert sum(len(one.answer.encode()) for one in given) == (MAX_TEXTS if input_size == 10 else 0)
