"""A borrower can delete its tasks from both nodes, and its data at a lender stays within the lender's quota."""

import dataclasses

import pytest

from chaos.coding.workloads.output import MAINTAINER
from lending.protocol.borrower.records.task import MAX_ATTEMPTS, Task
from lending.protocol.coding.lender.conversations import Conversations
from lending.protocol.coding.lender.project.drafts import Drafts
from lending.protocol.commands.plan_commands import PlanStep, RunPlan, ShowPlan
from lending.protocol.commands.review_commands import ListReviews, RejectReview
from lending.protocol.commands.task_commands import MoveAgent, TaskList, TaskOptions, TaskRemove
from lending.protocol.copies.deletions import Deletions
from lending.protocol.copies.removals import RemoveConversation
from lending.protocol.effects.agent_io import DeleteKept
from lending.protocol.effects.chunk_io import DeleteChunks
from lending.protocol.lender.audit.history import LentList
from lending.protocol.lender.runs import Runs
from lending.protocol.messages.task_messages import DeleteCopies
from mesh.protocol.commands import Leave
from mesh.protocol.core.notices import Departed
from mesh.protocol.events import Command
from mesh.protocol.outbox import pack
from tests.support.borrower import ask, pool, refused, running, sim_of, status, submit
from tests.support.outcomes import ended_with, warns
from wire.frame import unpack_message
from wire.time import SECOND
from wire.types import MIB, Channel, MessageType

STATE, SENT = b"\x07" * 32, b"\x08" * 32
DECOY = b"decoy-4711"


def talking(**terms):
    """Beta's agents leave a history, and its node records each run. Return also the orders of both nodes."""
    sim, agents = sim_of({"beta": (pool(model_api="openai", **terms),)})
    agents.work, agents.ends, orders = lambda run: run.order.input, lambda run: {"state": STATE}, []
    sim.world.instruct = lambda host, order: (orders.append((host.name, order)), agents.take(host, order))
    return sim, agents, orders


def turn(sim, text=DECOY, name="alpha", **fields):
    return submit(sim, name, data=b'"%s"' % text, wait_s=30, **fields)


def remove(sim, task):
    return ask(sim, "alpha", RemoveConversation(conversation=task["id"][:8]))


def has_decoy(sim, name):
    host = sim[name]
    archive = host.archive._database.serialize()
    return any(DECOY in data for data in (archive, *host.files.values(), *(body for _, body in host.records)))


def conversations(sim):
    return [one.id for one in sim.node("beta").services.find(Conversations).between_turns()]


def test_a_removed_conversation_is_in_no_record_of_either_node():
    sim, _, orders = talking()
    first, other = turn(sim, files=SENT.hex()), turn(sim, b"other")
    second = turn(sim, continues=first["id"])
    assert (has_decoy(sim, "alpha"), has_decoy(sim, "beta")) == (True, True)
    removed = remove(sim, second)
    assert (removed["removed"], removed["lenders"]) == (2, [{"swarm": "beta", "copies": "deleted"}])
    assert (has_decoy(sim, "alpha"), has_decoy(sim, "beta")) == (False, False)
    assert conversations(sim) == [row["id"] for row in ask(sim, "alpha", TaskList())["tasks"]] == [other["id"]]
    assert [run["summary"] for run in ask(sim, "beta", LentList())["runs"]] == ["", '"other"', ""]
    [kept] = [order for _, order in orders if isinstance(order, DeleteKept)]
    [chunks] = [order for name, order in orders if name == "beta" and isinstance(order, DeleteChunks)]
    assert (kept.conversations, SENT in chunks.roots, chunks.keep) == ({first["id"]}, True, (STATE,))


@pytest.mark.long
def test_an_error_that_quotes_a_removed_task_is_in_no_log_and_no_plan():
    sim, agents, _ = talking()
    agents.fails = lambda run: f"cannot parse {DECOY.decode()}"
    options = TaskOptions(type="indexer", retries=1)
    steps = PlanStep(name="a", text="a", options=options), PlanStep(name="b", text="b", needs=("a",), options=options)
    ask(sim, "alpha", RunPlan(name="p", steps=steps))
    sim.world.run(10 * SECOND)
    assert all("decoy" in step["reason"] for step in ask(sim, "alpha", ShowPlan(name="p"))["steps"])
    ask(sim, "alpha", TaskRemove(all=True))
    for name in ("alpha", "beta"):
        assert not has_decoy(sim, name)
        assert "decoy" not in repr(sim[name].trace)


def test_a_task_with_many_attempts_still_knows_each_lender_that_has_its_files():
    task = Task(id="", number=0, key="", type="", input=b"", submitted_ms=0)
    for lender in ("beta", *["gamma"] * 2 * MAX_ATTEMPTS):
        task.arrive(lender, lender, "agent", 0)
    assert [attempt.lender for attempt in task.attempts] == ["beta", *["gamma"] * (MAX_ATTEMPTS - 1)]


def test_a_lender_keeps_a_conversation_until_its_last_turn_is_removed():
    sim, _, _ = talking()
    first = turn(sim)
    second = turn(sim, continues=first["id"])
    ask(sim, "alpha", TaskRemove(tasks=(first["id"],)))
    assert conversations(sim) == [first["id"]]
    ask(sim, "alpha", TaskRemove(tasks=(second["id"],)))
    assert conversations(sim) == []


def test_the_history_of_a_removed_turn_is_deleted_once_a_later_turn_has_replaced_it():
    sim, agents, orders = talking()
    agents.ends = lambda run: {"state": bytes([len(agents.runs)]) * 32}
    first = turn(sim)
    ask(sim, "alpha", TaskRemove(tasks=(turn(sim, continues=first["id"])["id"],)))
    turn(sim, continues=first["id"])
    remove(sim, first)
    deletions = [order for name, order in orders if name == "beta" and isinstance(order, DeleteChunks)]
    assert {root[0] for order in deletions for root in order.roots if root not in order.keep} == {1, 2, 3}


def test_a_conversation_with_a_running_turn_is_not_removed():
    sim, agents, _ = talking()
    first = turn(sim)
    running(sim, agents, continues=first["id"])
    assert "has not ended" in refused(sim, "alpha", RemoveConversation(conversation=first["id"])).message


@pytest.mark.long
def test_an_offline_lender_is_asked_on_its_return_even_after_a_restart():
    sim, _, _ = talking()
    task = turn(sim)
    sim.world.crash(sim["beta"])
    sim.world.run(30 * SECOND)
    assert remove(sim, task)["lenders"] == [{"swarm": "beta", "copies": "unreachable"}]
    sim.restart("alpha")
    sim.world.run(61 * SECOND)
    assert warns(status(sim), "copies_remain", "at beta")
    sim.world.start(sim["beta"])
    sim.world.run_until(lambda: "not yet been deleted" not in str(status(sim)["warnings"]))
    assert not has_decoy(sim, "beta")


@pytest.mark.long
def test_a_lender_that_has_left_is_named_once():
    sim, _, _ = talking()
    first, second = turn(sim), turn(sim)
    ask(sim, "beta", Leave())
    sim.world.run(5 * SECOND)
    assert remove(sim, first)["lenders"] == remove(sim, second)["lenders"] == [{"swarm": "beta", "copies": "left"}]
    sim.world.run(61 * SECOND)
    assert "not yet been deleted" not in str(status(sim)["warnings"])
    assert ask(sim, "alpha", TaskRemove(all=True))["lenders"] == []


def test_a_lender_that_a_conversation_only_passed_through_deletes_its_history():
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool(),)})
    agents.ends, orders = lambda run: {"state": STATE}, []
    sim.world.instruct = lambda host, order: (orders.append((host.name, order)), agents.take(host, order))
    task = turn(sim)
    home, away = sorted(("beta", "gamma"), key=lambda name: name != task["swarm"])
    for name in (home, away):
        assert ask(sim, name, MoveAgent(agent=task["id"], wait=True))["state"] == "DONE"
        sim.world.run(5 * SECOND)
    sim.restart(home)
    sim.world.run(5 * SECOND)
    assert remove(sim, task)["lenders"] == [{"swarm": name, "copies": "deleted"} for name in (home, away)]
    [chunks] = [order for name, order in orders if name == away and isinstance(order, DeleteChunks)]
    assert (STATE in chunks.roots, chunks.keep) == (True, ())


@pytest.mark.long
@pytest.mark.parametrize("name", ["alpha", "beta"])
def test_a_restart_in_the_middle_finishes_the_deletion(name):
    sim, _, orders = talking()
    task = turn(sim)
    sim.world.deliver(sim["alpha"], Command(request_id=999, operation=RemoveConversation(conversation=task["id"])))
    sim.world.run_until(lambda: any(at == name and isinstance(order, DeleteChunks) for at, order in orders))
    sim.restart(name)
    sim.world.run_until(lambda: not (has_decoy(sim, "alpha") or has_decoy(sim, "beta")))


def test_nobody_deletes_the_work_of_another_borrower():
    sim, _, orders = talking()
    task = turn(sim)
    forged = DeleteCopies(bytes(16), (task["id"],), (task["id"],))
    sim.world.hear(sim["beta"], sim["gamma"], Channel.MESH, pack(MessageType.DELETE_COPIES, forged))
    sim.world.run(3 * SECOND)
    [order] = [order for _, order in orders if isinstance(order, DeleteKept)]
    assert not order.covers(f"{sim.node('alpha').context.me.swarm.hex()}/{task['id']}")
    assert (conversations(sim), has_decoy(sim, "beta")) == ([task["id"]], True)


def test_all_data_of_one_borrower_is_deleted_together():
    sim, _, _ = talking()
    turn(sim), turn(sim)
    other, me = turn(sim, b"other", "gamma"), sim.node("alpha").context.me
    node = sim.node("beta")
    on_departed = node.services.find(Deletions).notices()[Departed]
    node.context.timers.set(
        "test", 0, lambda now, out: on_departed(Departed(me.swarm, "alpha", (me.peer,)), now, out)
    )
    sim.world.run(5 * SECOND)
    assert (conversations(sim), has_decoy(sim, "beta")) == ([other["id"]], False)


# the quota


def changing(mib):
    """Each turn changes beta's project by `mib`, and changes may take 10 MiB."""
    sim, agents = sim_of({"beta": (dataclasses.replace(MAINTAINER, keep_mib=40),)})
    agents.ends = lambda run: {"files_size": mib * MIB}
    return sim


def change(sim, **fields):
    return submit(sim, type=MAINTAINER.type, data=b"add a field", wait_s=30, **fields)


@pytest.mark.long
def test_rejected_changes_beyond_the_quota_are_deleted_oldest_first():
    sim, tasks = changing(4), []
    for _ in range(4):
        tasks.append(change(sim))
        ask(sim, "beta", RejectReview(review=tasks[-1]["review"]["id"]))
    drafts = sim.node("beta").services.find(Drafts).of_pool(sim["alpha"].peer, MAINTAINER.type)
    assert [draft.conversation for draft in drafts] == [task["id"] for task in tasks[2:]]


@pytest.mark.long
def test_pending_changes_are_kept_and_block_new_ones_until_one_is_withdrawn():
    sim = changing(6)
    first, _ = change(sim), change(sim)
    assert ended_with(change(sim), "run_failed", "disk quota", "10.0 MiB", "at beta")
    assert change(sim, continues=first["id"])["state"] == "DONE"
    remove(sim, first)
    assert len(ask(sim, "beta", ListReviews())["reviews"]) == 1
    assert change(sim)["state"] == "DONE"


def test_removing_a_task_leaves_its_change_to_the_review():
    sim = changing(1)
    change(sim)
    removed = ask(sim, "alpha", TaskRemove(all=True))
    assert (removed["lenders"], "awaiting review" in removed["warnings"][0]) == ([], True)
    assert len(ask(sim, "beta", ListReviews())["reviews"]) == 1


@pytest.mark.long
def test_a_borrower_that_acknowledges_no_result_is_limited_to_its_quota():
    sim, agents = sim_of({"beta": (pool(keep_mib=40),)})
    agents.ends = lambda run: {"files": SENT, "files_size": 6 * MIB}
    sim.world.tamper = lambda host, peer, send: (
        None if unpack_message(send.message)[0] == MessageType.TASK_ACK else send.message
    )
    states = [submit(sim, want_files=True, wait_s=10)["state"] for _ in range(3)]
    assert (states, sim.node("beta").services.find(Runs).unfetched()) == (["DONE", "DONE", "QUEUED"], 2)
