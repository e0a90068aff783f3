"""A task's calls to its borrower are limited to one prefix of the memory and to its own subtasks."""

from __future__ import annotations

import pytest
import trio

from bootstrap.daemon.task_worker import TaskWorker
from crdt.owner_log import Limits
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.coding.borrower.conversations.listing import ListConversations
from lending.protocol.commands.task_commands import (
    Drain,
    TaskAnswer,
    TaskList,
    TaskRemove,
    TaskShow,
    TaskStop,
    TaskSubmit,
    TaskWaitMany,
)
from lending.protocol.common.task_events import Plan, encode
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import Mode, PoolsChanged, RunCall, RunOutput
from lending.protocol.effects.call_io import CallExecuted, ExecuteCall, ForTask
from lending.protocol.messages.task_messages import (
    MAX_VALUE,
    CallAnswer,
    TaskCall,
    TaskOrder,
    TaskProgress,
    TaskSteer,
)
from mesh.protocol.commands import FailureKind, GetStatus, Invite, MemoryPut, Success
from mesh.protocol.events import Command, Notice
from mesh.protocol.replication import call_receipts
from mesh.protocol.replication.own_log_check import OwnLogCheck
from mesh.protocol.replication.publishing import PublishMessage, PublishMessages
from mesh.protocol.replication.shared import SharedGet, SharedIncrement, SharedList, SharedPut, SharedRemove
from tests.support.backed import SPARE, backed, lose_copies, take_over
from tests.support.borrower import (
    ask,
    batch,
    name_of,
    overhear,
    pool,
    refused,
    restart,
    running,
    says,
    show,
    sim_of,
    submit,
)
from tests.support.lenders import Tap, tell
from tests.support.outcomes import mentions
from tests.support.small_swarms import SimFederation
from wire.time import SECOND
from wire.types import MessageType


def call(sim: SimFederation, run: str, operation: object) -> dict:
    return ask(sim, "alpha", ForTask(run=run, operation=operation))


def denied(sim: SimFederation, run: str, operation: object) -> str:
    return refused(sim, "alpha", ForTask(run=run, operation=operation)).message


def subtask(**fields: object) -> TaskSubmit:
    return TaskSubmit(type="indexer", **fields)


def test_task_can_access_only_memory_under_its_prefix() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    ask(sim, "alpha", SharedPut(key="secret", value=b"1"))
    task, run = running(sim, agents, memory_prefix="job/")
    call(sim, run, SharedPut(key="job/a", value=b"2"))
    assert call(sim, run, SharedList(prefix="job/"))["keys"]["value"] == ["job/a"]
    for operation in (SharedGet(key="secret"), SharedList(), SharedRemove(key="secret"), SharedGet(key="job")):
        assert "begin with 'job/'" in denied(sim, run, operation)
    for operation in (Invite(), GetStatus(), Drain(), TaskRemove(all=True), MemoryPut(key="job/a", value=b"1")):
        assert "may only use" in denied(sim, run, operation)
    assert mentions(denied(sim, run, subtask()), "not allowed", "subtasks")
    ask(sim, "alpha", TaskStop(task=task["id"]))
    assert "has ended" in denied(sim, run, SharedGet(key="job/a"))


@pytest.mark.long
def test_a_task_in_plan_mode_reads_the_memory_but_does_not_write_it() -> None:
    sim, agents = sim_of({"beta": (pool(mode=Mode.ACP),)})
    task, run = running(sim, agents, memory_prefix="job/", plan=True)
    assert agents.runs[0].order.options.memory_prefix == "job/"
    call(sim, run, SharedList(prefix="job/"))
    assert mentions(denied(sim, run, SharedPut(key="job/a", value=b"1")), "cannot write", "plan is approved")
    plan = Plan(id="p1", text="Write a note.")
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=(encode(plan),)))
    sim.world.run(SECOND // 4)
    ask(sim, "alpha", TaskAnswer(task=task["id"], approve=True))
    call(sim, run, SharedPut(key="job/a", value=b"1"))


def test_task_can_publish_only_under_its_topic_prefix() -> None:
    sim, agents = sim_of({"beta": (pool(count=3),)})
    _, run = running(sim, agents, topic_prefix="alerts/", subtask_depth=1)
    assert agents.runs[0].order.calls
    assert call(sim, run, PublishMessage(topic="alerts/disk", value=b"1"))["swarm"] == "alpha"
    for operation in (PublishMessage(topic="alerts", value=b"1"), PublishMessages(topic="orders/", values=b"[1]")):
        assert "begin with 'alerts/'" in denied(sim, run, operation)
    assert "topic_prefix" in denied(sim, run, subtask(topic_prefix="a"))
    _, run = running(sim, agents, memory_prefix="alerts/")
    assert "not allowed to publish" in denied(sim, run, PublishMessage(topic="alerts/disk", value=b"1"))


def test_a_subtask_gets_no_more_than_its_parent() -> None:
    sim, agents = sim_of({"alpha": (pool(),), "beta": (pool(count=2),), "gamma": (pool(cost_milli=2000),)})
    parent, run = running(sim, agents, subtask_depth=1, swarms=("beta", "gamma"), budget=1.0, memory_prefix="job/")
    for more in (
        {"swarm": "alpha"},
        {"subtask_depth": 1},
        {"memory_prefix": "j"},
        {"files": "ab" * 32},
        {"lease": "a"},
    ):
        assert "subtask rejected" in denied(sim, run, subtask(**more))
    assert "budget" in call(sim, run, subtask(swarm="gamma", budget=9.0, wait_s=1))["reason"]
    child = call(sim, run, subtask(priority="critical", wait_s=1))
    assert (child["swarm"], child["priority"], child["parent"]) == ("beta", "normal", parent["id"])
    assert mentions(denied(sim, name_of(agents.runs[-1]), subtask()), "not allowed", "subtasks")


def test_a_subtask_is_never_the_last_conversation_of_a_directory() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    _, run = running(sim, agents, subtask_depth=1)
    first = call(sim, run, subtask())
    call(sim, run, TaskStop(task=first["id"]))
    call(sim, run, subtask(continues=first["id"], origin="ab" * 16))
    assert ask(sim, "alpha", ListConversations())["conversations"]
    assert not ask(sim, "alpha", ListConversations(origin="ab" * 16))["conversations"]


def test_task_can_see_only_its_own_subtasks() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    other = submit(sim, key="report", wait_s=30)["id"]
    _, run = running(sim, agents, subtask_depth=1)
    for operation in (
        TaskShow(task=other),
        TaskStop(task=other),
        TaskWaitMany(tasks=(other,)),
        subtask(continues=other),
    ):
        assert mentions(denied(sim, run, operation), "full ID", "subtasks")
    child = call(sim, run, subtask(key="report"))["id"]
    assert call(sim, run, subtask(key="report"))["id"] == child != other
    assert [row["id"] for row in call(sim, run, TaskList())["tasks"]] == [child]


@pytest.mark.long
def test_cancelling_a_parent_cancels_all_descendants() -> None:
    sim, agents = sim_of({"beta": (pool(count=3),)})
    parent, run = running(sim, agents, subtask_depth=2)
    call(sim, run, subtask(subtask_depth=1, wait_s=1))
    call(sim, name_of(agents.runs[1]), batch(3))
    assert "1000 subtasks in total" in denied(sim, run, batch(997))
    sim.world.run(SECOND)
    restart(sim)
    sim.world.run(3 * SECOND)
    ask(sim, "alpha", TaskStop(task=parent["id"]))
    sim.world.run(3 * SECOND)
    assert [row["state"] for row in ask(sim, "alpha", TaskList())["tasks"]] == ["CANCELLED"] * 5
    assert [run.ended is not None for run in agents.runs] == [True] * 3


@pytest.mark.parametrize(("limit", "named"), [({"max_tokens": 100}, "100 tokens"), ({"max_usd": 1}, "$1.00")])
def test_subtasks_spend_the_tokens_of_their_parent(limit: dict[str, float], named: str) -> None:
    sim, agents = sim_of({"beta": (pool(count=3),)})
    parent, run = running(sim, agents, subtask_depth=1, **limit)
    call(sim, run, batch(2))
    sim.world.run(SECOND)
    for child in agents.runs[1:]:
        assert show(sim, parent)["state"] == "RUNNING"
        says(
            sim,
            "beta",
            MessageType.TASK_PROGRESS,
            TaskProgress(name_of(child), 0, "", Usage(60, 0, micro_usd=600_000)),
        )
    assert f"limit of {named}" in show(sim, parent)["error"]


@pytest.mark.matrix
@pytest.mark.parametrize(("count", "parents"), [(1, 1), (2, 2), (8, 5)])
def test_youngest_parent_in_a_deadlock_gets_an_error(count: int, parents: int) -> None:
    """Parents that wait for subtasks hold all available agents: the whole pool, or a member's limit of five."""
    sim, agents = sim_of({"beta": (pool(count=count),)})
    *older, youngest = (running(sim, agents, subtask_depth=1)[1] for _ in range(parents))
    for number, run in enumerate(older, 10_000):
        sim.world.deliver(
            sim["alpha"], Command(request_id=number, operation=ForTask(run=run, operation=subtask(wait_s=60)))
        )
    sim.world.run(5 * SECOND)
    assert call(sim, youngest, subtask(wait_s=10))["error"].startswith("deadlock")
    sim.world.run(5 * SECOND)
    assert not sim["alpha"].replies, "the others wait for an agent that can become free"


def test_a_call_is_executed_once_and_only_for_the_lender_of_the_run() -> None:
    sim, agents = sim_of({"beta": (pool(count=2),)})
    (_, plain), (_, run) = running(sim, agents), running(sim, agents, memory_prefix="job/")
    orders: list[ExecuteCall] = []
    sim.world.instruct = lambda host, order: orders.append(order)
    answers = overhear(sim, MessageType.CALL_ANSWER)
    for sender, name in (("gamma", run), ("beta", plain), ("beta", run), ("beta", run)):
        says(sim, sender, MessageType.TASK_CALL, TaskCall(name, 1, "shared/increment", b"{}"))
    sim.world.deliver(sim["alpha"], Notice(body=CallExecuted(call=orders[0], result=b"{}")))
    says(sim, "beta", MessageType.TASK_CALL, TaskCall(run, 1, "shared/increment", b"{}"))
    assert ([(order.peer, order.run) for order in orders], len(answers)) == ([(sim["beta"].peer, run)], 2)


def test_a_call_that_is_resent_after_a_restart_is_not_applied_again() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, memory_prefix="job/")
    call(sim, run, SharedPut(key="job/old", value=b"1"))
    increment, remove = SharedIncrement(key="job/count", by=5, replicated=True), SharedRemove(key="job/old")
    for _ in range(2):
        assert ask(sim, "alpha", ForTask(run=run, operation=increment, number=1))["value"] == 5
        assert ask(sim, "alpha", ForTask(run=run, operation=remove, number=2))["durable"]
        restart(sim)
        sim.settle()
    assert ask(sim, "alpha", ForTask(run=run, operation=increment, number=3))["value"] == 10
    assert "job/old" in refused(sim, "alpha", ForTask(run=run, operation=remove, number=4)).message


def test_a_backup_that_took_over_does_not_apply_a_resent_write_again() -> None:
    sim, agents = backed()
    _, run = running(sim, agents, memory_prefix="job/")
    sim.world.run(SECOND)
    lose_copies(sim)  # the backup still receives the log, but no task records
    call(sim, run, SharedPut(key="job/removed", value=b"1"))
    writes = SharedIncrement(key="job/count"), SharedRemove(key="job/removed"), SharedPut(key="job/put", value=b"1")
    calls = [ForTask(run=run, operation=write, number=number) for number, write in enumerate(writes)]
    for one in calls:
        ask(sim, "alpha", one)
    sim.world.run(SECOND)
    take_over(sim)
    for key in ("job/removed", "job/put"):
        ask(sim, SPARE, SharedPut(key=key, value=b"2"))
    for one in calls:
        assert ask(sim, SPARE, one)["durable"]
    shared = sim.node(SPARE).context.replica.shared
    assert (shared.count("job/count"), shared.value("job/removed"), shared.value("job/put")) == (1, b"2", b"2")


def test_the_receipt_of_an_unanswered_write_outlasts_any_number_of_later_writes(monkeypatch) -> None:
    monkeypatch.setattr(call_receipts, "MAX_RECEIPTS", 2)
    sim, agents = sim_of({"beta": (pool(),)})
    running(sim, agents, memory_prefix="job/")
    orders: list[ExecuteCall] = []
    sim.world.instruct = lambda host, order: orders.append(order) if isinstance(order, ExecuteCall) else None

    async def execute(operation: ForTask) -> Success:
        return Success(result=ask(sim, "alpha", operation))

    answers: list[CallExecuted] = []
    worker = TaskWorker(None, execute, answers.append)
    run, body = agents.runs[0].order.run, b'{"key": "job/count"}'
    for number in range(4):
        tell(sim, "beta", RunCall(run=run, call=number, operation="shared/increment", body=body))
        sim.world.run_until(lambda: bool(orders))
        trio.run(worker._call, orders.pop())
        if number:  # the first call remains unanswered
            tell(sim, "alpha", answers[-1])
            sim.world.run(SECOND // 10)
    restart(sim)
    sim.world.run_until(lambda: bool(orders))
    trio.run(worker._call, orders.pop())
    assert (answers[-1].call, answers[-1].failure) == (answers[0].call, None)
    assert ask(sim, "alpha", SharedGet(key="job/count"))["value"] == 4


def test_a_task_can_remove_a_value_from_a_full_log() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, memory_prefix="job/")
    ask(sim, "alpha", SharedPut(key="job/a", value=b"1"))
    context = sim.node("alpha").context
    log = context.replica.logs[context.me.author]
    log._limits = Limits(bytes_per_owner=log.size)
    ask(sim, "alpha", ForTask(run=run, operation=SharedRemove(key="job/a"), number=1))
    assert context.replica.shared.value("job/a") is None


def test_receipts_of_finished_tasks_are_deleted() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    for _ in range(3):
        task, run = running(sim, agents, memory_prefix="job/")
        ask(sim, "alpha", ForTask(run=run, operation=SharedIncrement(key="job/count"), number=1))
        ask(sim, "alpha", TaskStop(task=task["id"]))
    context = sim.node("alpha").context
    assert [key for key, _ in context.replica.items(context.me.swarm, "call-receipts")] == [run]
    assert context.replica.shared.count("job/count") == 3


def test_a_write_is_not_postponed_if_the_borrower_needs_recovery(monkeypatch) -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, memory_prefix="job/")
    orders: list[ExecuteCall] = []
    sim.world.instruct = lambda host, order: orders.append(order)
    monkeypatch.setattr(OwnLogCheck, "needs_recovery", True)
    sim.node("alpha").context.signing = False
    says(sim, "beta", MessageType.TASK_CALL, TaskCall(run, 1, "shared/put", b"{}"))
    assert any(isinstance(order, ExecuteCall) for order in orders)


def test_a_write_is_postponed_while_the_restarted_borrower_checks_its_log() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, memory_prefix="job/")
    orders: list[ExecuteCall] = []
    sim.world.instruct = lambda host, order: orders.append(order)
    sim.node("alpha").context.signing = False  # until the end of the next step
    for executed in (0, 1):
        says(sim, "beta", MessageType.TASK_CALL, TaskCall(run, 1, "shared/put", b"{}"))
        assert sum(isinstance(order, ExecuteCall) for order in orders) == executed


def test_a_blocked_lender_gets_no_answer_even_to_a_call_that_waited() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, memory_prefix="job/")
    orders: list[ExecuteCall] = []
    sim.world.instruct = lambda host, order: orders.append(order)
    tap, asked = Tap(sim), TaskCall(run, 1, "task/wait", b"{}")
    says(sim, "beta", MessageType.TASK_CALL, asked)
    tell(sim, "alpha", PoolsChanged(pools=(), blocked=("beta",)))
    tell(sim, "alpha", CallExecuted(call=orders[0], result=b'"her words"'))
    says(sim, "beta", MessageType.TASK_CALL, asked)
    answers = tap.to("beta", MessageType.CALL_ANSWER, CallAnswer)
    assert [(one.result, one.failure) for one in answers] == [(b"null", "rejected")] * 2
    assert "no longer accepts calls" in denied(sim, run, SharedGet(key="job/a"))


@pytest.mark.long
def test_a_list_of_subtasks_is_read_in_pages_that_can_be_sent() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    _, run = running(sim, agents, subtask_depth=1)
    call(sim, run, batch(600))
    first = call(sim, run, TaskList())
    assert len(first["tasks"]) * 1024 <= MAX_VALUE // 2
    assert len(first["tasks"] + call(sim, run, TaskList(before=first["next"]))["tasks"]) == 600


@pytest.mark.parametrize(
    ("body", "kind"), [(b'{"tasks": ["z", "\xff"]}', FailureKind.USAGE), (b'{"tasks": []}', FailureKind.FAILED)]
)
async def test_task_calls_cannot_crash_the_borrowers_node(body: bytes, kind: FailureKind) -> None:
    async def execute(operation: object) -> Success:
        return Success(result={"half a character": "\ud800"})

    report, reports = trio.open_memory_channel(1)
    worker = TaskWorker(None, execute, report.send_nowait)
    worker.workers[ExecuteCall](ExecuteCall(peer="p", run="r", number=1, operation="task/wait-many", body=body))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(worker.run)
        assert (await reports.receive()).failure.kind is kind
        nursery.cancel_scope.cancel()


@pytest.mark.long
def test_a_lender_cannot_reach_an_open_agent_not_lent_to_it() -> None:
    own = pool("shell", lend_to=()), pool("closed", lend_to=(), closed=True), pool("lent", lend_to=("beta",))
    sim, agents = sim_of({"alpha": own, "beta": (pool(count=2),)})
    _, run = running(sim, agents, subtask_depth=2)
    for swarms in ((), ("alpha",)):
        assert "not lent to beta" in denied(sim, run, TaskSubmit(type="shell", swarms=swarms))
    call(sim, run, TaskSubmit(type="lent"))
    between = call(sim, run, TaskSubmit(type="closed", swarms=("alpha",), subtask_depth=1, wait_s=1))
    run = sim.node("alpha").services.find(TaskStore).active(between["id"]).run
    assert "not lent to beta" in denied(sim, run, TaskSubmit(type="shell"))
    _, run = running(sim, agents, subtask_depth=1, swarms=("alpha", "beta"))
    assert call(sim, run, TaskSubmit(type="shell", wait_s=1))["swarm"] == "alpha"


@pytest.mark.long
@pytest.mark.parametrize(("limit", "unit"), [({"max_tokens": 10**6}, "tokens"), ({"max_usd": 1}, "micro_usd")])
def test_parallel_subtasks_share_one_budget(limit: dict[str, float], unit: str) -> None:
    sim, agents = sim_of({"beta": (pool(count=4),)})
    tap = Tap(sim)
    _, run = running(sim, agents, subtask_depth=1, **limit)
    call(sim, run, batch(3))
    sim.world.run(SECOND)
    orders = tap.to("beta", MessageType.TASK, TaskOrder)
    assert [getattr(order.allowance, unit) for order in orders] == [500_000, 250_000, 125_000, 62_500]
    spent = Usage(600_000, micro_usd=600_000)
    says(sim, "beta", MessageType.TASK_PROGRESS, TaskProgress(orders[1].run, 0, "", spent))
    sim.world.run(SECOND)
    assert getattr(tap.to("beta", MessageType.TASK_STEER, TaskSteer)[-1].allowance, unit) == 600_001
