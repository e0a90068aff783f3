"""A queen that returns sends its successor the tasks whose outcome only it knows."""

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.backups.extras import PASSED_OVER
from lending.protocol.backups.messages import Parcel, WorkCopy
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.borrower.conversations.listing import ListConversations, ShowConversation
from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.review_commands import AcceptReview, ShowReview
from lending.protocol.commands.task_commands import (
    TaskOptions,
    TaskRemove,
    TaskStop,
    TaskSubmit,
)
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.effects.agent_io import RunUsage
from lending.protocol.effects.call_io import ForTask
from mesh.protocol.outbox import pack
from tests.support.backed import (
    DECOY,
    SPARE,
    await_queen,
    backed,
    cut_off,
    has_decoy,
    is_anywhere,
    listed,
    lose_copies,
    swap_roles,
    take_over,
)
from tests.support.borrower import ask, batch, pool, submit
from tests.support.lenders import shown, tell
from wire import cbor
from wire.time import SECOND
from wire.types import Channel, MessageType

pytestmark = pytest.mark.long


def replace_queen(sim):
    sim.world.run(SECOND)
    take_over(sim)
    sim.world.tamper = lambda host, peer, effect: effect.message


def come_back(sim):
    sim.world.start(sim["alpha"])
    sim.world.run(25 * SECOND)


def store_of(sim, name=SPARE):
    return sim.node(name).services.find(TaskStore)


def turns_of(sim, first, name=SPARE):
    return [turn["id"] for turn in ask(sim, name, ShowConversation(conversation=first["id"]))["turns"]]


def with_extra_turn():
    """Return a world after a takeover, a turn that the new queen has, and the next one, which it lacks."""
    sim, agents = backed()
    first = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    lose_copies(sim)
    agents.effects = ("mail",)
    extra = submit(sim, continues=first["id"], data=DECOY, key="extra", wait_s=30)
    replace_queen(sim)
    assert turns_of(sim, first) == [first["id"]]
    return sim, first, extra


def spend(sim, agents, tokens):
    tell(sim, "beta", RunUsage(run=agents.runs[-1].order.run, input_tokens=tokens, output_tokens=0))


def test_the_conversation_continues_from_an_extra_turn():
    sim, first, extra = with_extra_turn()
    come_back(sim)
    assert shown(sim, extra, SPARE) == shown(sim, extra)
    assert store_of(sim).effect("extra", "mail") is not None
    last = submit(sim, SPARE, continues=extra["id"], wait_s=30)
    assert (last["state"], turns_of(sim, first)) == ("DONE", [first["id"], extra["id"], last["id"]])


def test_extra_tasks_are_paginated(monkeypatch):
    monkeypatch.setattr("lending.protocol.backups.handover.MAX_LISTED", 7)
    sim, _ = backed()
    lose_copies(sim)
    ask(sim, "alpha", batch(30))
    sim.world.run_until(lambda: not store_of(sim, "alpha").all_active())
    before = listed(sim, "alpha")
    replace_queen(sim)
    come_back(sim)
    assert listed(sim, SPARE) == before


@pytest.mark.parametrize("later", [False, True], ids=["before hers", "after hers"])
def test_the_turn_of_the_successor_stays_the_last(later):
    sim, _ = backed(alpha=(pool(),))
    first = submit(sim, wait_s=30)
    sim.world.run(SECOND)
    cut_off(sim, "alpha")
    await_queen(sim)
    own = submit(sim, SPARE, continues=first["id"]) if later else None
    sim.world.run(SECOND)
    second = submit(sim, continues=first["id"], wait_s=30)
    third = submit(sim, continues=second["id"], wait_s=30)
    own = own or submit(sim, SPARE, continues=first["id"])
    sim.world.heal()
    sim.world.run(40 * SECOND)
    for name in (SPARE, "alpha"):
        assert turns_of(sim, first, name) == [turn["id"] for turn in (first, second, third, own)]
        assert [one["last_turn"]["id"] for one in ask(sim, name, ListConversations())["conversations"]] == [own["id"]]
    assert store_of(sim).get(third["id"]).own_warnings == [PASSED_OVER]


@pytest.mark.parametrize("killed", [None, "alpha", SPARE])
@pytest.mark.parametrize("removed", [False, True])
def test_extra_turn_is_kept_or_removed_with_its_conversation(removed, killed):
    sim, first, extra = with_extra_turn()
    if removed:
        ask(sim, SPARE, RemoveConversation(conversation=first["id"]))
    sim.world.start(sim["alpha"])
    if killed:
        sim.world.run_until(lambda: store_of(sim).get(extra["id"]))
        sim.world.crash(sim[killed])
        sim.world.start(sim[killed])
    sim.world.run(40 * SECOND)
    expected = [] if removed else [(first["id"], "DONE"), (extra["id"], "DONE")]
    assert listed(sim, SPARE) == listed(sim, "alpha") == expected
    assert is_anywhere(sim) == has_decoy(sim, "beta") == (not removed)


def test_a_task_that_the_successor_has_removed_stays_removed():
    sim, first, extra = with_extra_turn()
    ask(sim, SPARE, TaskRemove(tasks=(first["id"],)))
    come_back(sim)
    assert listed(sim, SPARE) == listed(sim, "alpha") == [(extra["id"], "DONE")]
    ask(sim, "alpha", TaskRemove(tasks=(extra["id"],)))
    assert listed(sim, SPARE) == []


def test_demoted_queen_does_not_resurrect_removed_tasks():
    sim, _ = backed()
    swap_roles(sim)
    task = submit(sim, SPARE, wait_s=30)
    sim.world.run(SECOND)
    sim.begin_term("alpha", 3)
    await_queen(sim, "alpha")
    sim.world.run(5 * SECOND)
    assert [one["swarm"] for one in ask(sim, "alpha", TaskRemove(tasks=(task["id"],)))["lenders"]] == ["beta"]
    sim.certify_backups("alpha", SPARE)
    sim.world.run(60 * SECOND)
    assert listed(sim, "alpha") == listed(sim, SPARE) == []


@pytest.mark.parametrize("state", ["RUNNING", "CANCELLED", "DONE"])
def test_a_task_that_ran_again_has_one_result_and_the_cost_of_both_runs(state):
    sim, agents = backed()
    agents.takes, agents.ends = 5 * SECOND, lambda run: {"value": b"%d" % len(agents.runs)}
    task = submit(sim, max_tokens=1000)
    sim.world.run(SECOND)
    lose_copies(sim)
    spend(sim, agents, 100)
    sim.world.run(10 * SECOND)
    agents.takes = (5 if state == "DONE" else 3600) * SECOND
    replace_queen(sim)
    sim.world.run_until(lambda: len(agents.runs) == 2)
    spend(sim, agents, 20)
    sim.world.run(10 * SECOND)
    if state == "CANCELLED":
        ask(sim, SPARE, TaskStop(task=task["id"]))
    assert shown(sim, task, SPARE)["state"] == state
    for _ in range(2):
        come_back(sim)
        for name in (SPARE, "alpha"):
            row = shown(sim, task, name)
            assert (row["state"], row["result"], row["usage"]["input_tokens"]) == ("DONE", 1 + (state == "DONE"), 120)
        sim.world.crash(sim["alpha"])
    assert ([bool(run.ended) for run in agents.runs], store_of(sim).get(task["id"]).reserved) == ([True] * 2, ())


def test_a_plan_ends_with_the_steps_that_were_done():
    sim, agents = backed()
    agents.takes, options = 3 * SECOND, TaskOptions(type="indexer")
    steps = PlanStep(name="a", text="a", options=options), PlanStep(name="b", text="b", needs=("a",), options=options)
    ask(sim, "alpha", RunPlan(name="p", steps=steps))
    sim.world.run(SECOND)
    lose_copies(sim)
    sim.world.run(15 * SECOND)
    agents.takes = 3600 * SECOND
    replace_queen(sim)
    sim.world.run_until(lambda: len(agents.runs) == 3)
    come_back(sim)
    assert (ask(sim, SPARE, ShowPlan(name="p"))["state"], len(agents.runs)) == ("DONE", 3)


def test_a_cancel_at_a_queen_that_was_cut_off_stops_only_that_task():
    sim, agents = backed()
    agents.takes = 3600 * SECOND
    task, other = submit(sim), submit(sim)
    sim.world.run(SECOND)
    cut_off(sim, "alpha")
    await_queen(sim)
    ask(sim, "alpha", TaskStop(task=task["id"]))
    sim.world.heal()
    sim.world.run(30 * SECOND)
    assert listed(sim, SPARE) == [(task["id"], "CANCELLED"), (other["id"], "RUNNING")]
    assert agents.runs[0].ended


def test_a_subtask_cancelled_by_a_takeover_resumes():
    sim, agents = backed(beta=(pool(count=2),))
    agents.takes = 3600 * SECOND
    parent = submit(sim, subtask_depth=1, wait_s=1)
    run = store_of(sim, "alpha").active(parent["id"]).run
    ask(sim, "alpha", ForTask(run=run, operation=TaskSubmit(type="indexer", wait_s=1)))
    swap_roles(sim)
    assert [state for _, state in listed(sim, SPARE)] == ["RUNNING"] * 2


def test_a_decision_that_came_before_its_task_counts():
    sim, agents = backed(beta=(MAINTAINER,))
    agents.ends = lambda run: {}
    lose_copies(sim)
    task = submit(sim, type=MAINTAINER.type, data=b"add a field", wait_s=30)
    replace_queen(sim)
    ask(sim, "beta", AcceptReview(review=task["review"]["id"]))
    sim.world.run(70 * SECOND)  # the lender now repeats it only after a minute
    assert listed(sim, SPARE) == []
    come_back(sim)
    assert shown(sim, task, SPARE)["review"]["state"] == "accepted"
    review = ask(sim, "beta", ShowReview(review=task["review"]["id"]))
    assert (review["told"], review["note"]) == (True, None)


@pytest.mark.parametrize(("sender", "receiver"), [("beta", "alpha"), (SPARE, "alpha"), ("alpha", "beta")])
def test_only_a_predecessor_has_extras(sender, receiver):
    sim, _ = backed()
    records = store_of(sim, "gamma").records_of(submit(sim, "gamma", wait_s=30)["id"])
    parcel = cbor.encode_struct(Parcel(tuple((int(kind), body) for kind, body in records)))
    part = pack(MessageType.WORK_COPY, WorkCopy(bytes(16), 0, parcel, last=True, extras=True))
    sim.world.hear(sim[receiver], sim[sender], Channel.MESH, part)
    assert listed(sim, receiver) == []
