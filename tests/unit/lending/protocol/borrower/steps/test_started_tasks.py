"""`task.start` starts one task, which outlives its starter and stays within the starter's limits."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.api.submission import Submission
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.steps.durable_steps import Steps
from lending.protocol.commands.task_commands import TaskList, TaskRemove, TaskStop
from lending.protocol.effects.agent_io import Mode, RunEnded, RunUsage, StepAsked, StepQuestion, SubtaskRequest
from tests.support.borrower import ask, pool, show, sim_of, submit, wait
from tests.support.lenders import tell
from tests.support.shared_fleet import shared_fleet
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.shared.test_fleet_failover import restore_homes
from wire.errors import StoreError
from wire.time import SECOND


class Starter(Worker):
    """A task at beta that can start gamma's agent "other", whose runs do not end by themselves."""

    def __init__(self, pools: dict | None = None, **fields) -> None:
        pools = pools or {"beta": (pool(),), "gamma": (pool("other", 4, mode=Mode.LINES, model_api="openai"),)}
        super().__init__(*sim_of(pools), **{"subtask_depth": 2, **fields})

    def request(self, name: str = "a", **options):
        text = json.dumps({"type": "other", "detach": True, **options}).encode()
        return self.answer(self.send(name, subtask=SubtaskRequest("start", "hash", text, b"7")))

    def start(self, name: str = "a", **options) -> dict:
        return show(self.sim, {"id": json.loads(self.request(name, **options).result.value)})

    def call_subtask(self, name: str) -> dict:
        request = SubtaskRequest("start", "hash", b'{"type": "other"}', b"7")
        return {"id": self.answer(self.send(name, subtask=request)).subtask}

    def become(self, task: dict) -> None:
        """Continue as the worker of another task."""
        self.sim.world.run_until(lambda: any(run.order.task == task["id"] for run in self.agents.runs))
        self.task, self.run = task, next(run for run in self.agents.runs if run.order.task == task["id"])

    def finish(self, **fields) -> None:
        ended = RunEnded(run=self.run.order.run, **(fields or {"value": b"1"}))
        self.agents.of(self.sim[self.run.host])._end(self.run, ended)
        wait(self.sim, self.task)

    def spend(self, tokens: int) -> None:
        tell(self.sim, self.run.host, RunUsage(run=self.run.order.run, input_tokens=tokens, output_tokens=0))
        self.sim.world.run(2 * SECOND)

    def record(self, task: dict):
        return self.sim.node("alpha").services.find(TaskStore).get(task["id"])

    def count_started(self) -> int:
        return len(ask(self.sim, "alpha", TaskList(type="other"))["tasks"])


def test_a_started_task_outlives_a_cancelled_and_removed_starter() -> None:
    starter = Starter(user="u1", memory_prefix="orders/")
    sim, task = starter.sim, starter.start(delay_s=5)
    assert (task["started_by"], task["parent"], task["user"]) == (starter.task["id"], None, "u1")
    entry = ask(sim, "alpha", ShowTree(task=starter.task["id"]))["entries"][-1]
    assert (entry["task"], entry["depth"], entry["state"], entry["detached"]) == (task["id"], 2, "waiting", True)
    starter.cancel()
    assert ask(sim, "alpha", TaskRemove(tasks=(starter.task["id"],)))["removed"] == 1
    sim.restart("alpha")
    starter.become(task)
    assert (starter.run.order.user, starter.record(task).memory_prefix) == ("u1", "orders/")
    starter.finish()
    assert show(sim, task)["state"] == "DONE"


def test_neither_a_lost_step_nor_a_retry_starts_a_task_again(monkeypatch) -> None:
    starter = Starter()
    sim, put = starter.sim, Steps.put

    def fail_once(*arguments):
        monkeypatch.setattr(Steps, "put", put)
        failures.append(True)
        raise StoreError("the archive", "the disk has failed")

    failures: list[bool] = []
    monkeypatch.setattr(Steps, "put", fail_once)
    task = starter.start()
    assert failures
    ask(sim, "alpha", TaskStop(task=task["id"]))
    starter.finish(error="no")
    retry = ask(sim, "alpha", TaskRetry(tasks=(starter.task["id"],)))["tasks"][0]
    starter.become({"id": retry["retried_as"]})
    assert (starter.start()["id"], starter.count_started()) == (task["id"], 1)


def test_a_key_that_was_removed_starts_a_new_task() -> None:
    starter = Starter()
    first = starter.start()
    starter.finish()
    ask(starter.sim, "alpha", TaskRemove(tasks=(starter.task["id"],)))
    starter.submit(subtask_depth=2)
    assert starter.start()["key"] != first["key"]


def test_a_chain_of_starts_ends_even_if_a_link_is_retried() -> None:
    starter = Starter()
    for _ in range(2):
        task = starter.start()
        starter.finish()
        starter.become(task)
    starter.finish(error="no")
    retry = ask(starter.sim, "alpha", TaskRetry(tasks=(task["id"],)))["tasks"][0]
    starter.become(rerun := show(starter.sim, {"id": retry["retried_as"]}))
    assert rerun["started_by"] == task["started_by"]
    assert "not allowed to call other agents" in starter.request().error


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"subtask_depth": 2}, "subtask_depth must be less than 2"),
        ({"swarms": ["alpha"]}, "not allowed to use"),
        ({"user": "root"}, "unknown option 'user'"),
        ({"delay_s": -1}, "invalid call"),
    ],
)
@pytest.mark.matrix
def test_a_start_cannot_widen_the_permissions(options: dict, error: str) -> None:
    assert error in Starter(swarms=("beta", "gamma")).request(**options).error


def test_the_remaining_budget_is_divided_when_the_starter_ends() -> None:
    starter = Starter(max_usd=0.9)
    tasks = [
        starter.start(name, delay_s=60, **limit) for name, limit in {"a": {}, "b": {"max_usd": 0.1}, "c": {}}.items()
    ]
    starter.finish()
    starter.sim.restart("alpha")
    assert [show(starter.sim, task)["limits"]["max_usd"] for task in tasks] == [0.4, 0.1, 0.4]


def test_started_tasks_spend_the_budget_of_an_open_starter() -> None:
    starter = Starter(max_tokens=1000)
    first, run = starter.task, starter.run
    early, late = starter.start("a"), starter.start("b", delay_s=60)
    starter.become(early)
    starter.spend(200)
    starter.finish()
    starter.task, starter.run = first, run
    starter.finish()
    assert show(starter.sim, late)["limits"] == {"max_tokens": 800}
    assert ask(starter.sim, "alpha", ShowTree(task=first["id"]))["tokens"] == 200


def test_the_starts_of_subtasks_share_the_budget_of_the_whole_tree() -> None:
    starter = Starter(max_tokens=1000)
    top, run, tasks = starter.task, starter.run, []
    for name in "ab":
        starter.become(starter.call_subtask(name))
        tasks.append(starter.start(delay_s=60))
        starter.finish()
        starter.task, starter.run = top, run
    starter.finish()
    assert [show(starter.sim, task)["limits"]["max_tokens"] for task in tasks] == [500, 500]


def test_started_tasks_share_the_limit_on_subtasks() -> None:
    starter = Starter()
    starter.record(starter.task).subtasks = 996
    first, _ = starter.start("a"), starter.start("b")
    starter.finish()
    starter.become(first)
    assert [starter.request(name).error[:23] for name in "ab"] == ["", "a task can have at most"]


def test_a_started_task_asks_its_own_questions() -> None:
    starter = Starter()
    first = starter.task
    starter.become(task := starter.start())
    starter.get("q", question=StepQuestion("Pay?"))
    assert (show(starter.sim, first)["question"], show(starter.sim, task)["question"]["text"]) == (None, "Pay?")


def test_a_start_cannot_give_a_lender_access_to_an_open_agent() -> None:
    starter = Starter({"alpha": (pool("other"), pool("shell")), "beta": (pool(),)})
    sim = starter.sim
    submission = sim.node("alpha").services.find(Submission)
    submission._would_expose = lambda peer, type_: (peer, type_) == (sim["beta"].peer, "shell")
    assert "are not lent to beta" in starter.request(type="shell").error
    task = starter.start(swarms=["alpha"])
    starter.finish()
    starter.become(task)
    assert "are not lent to beta" in starter.request(type="shell").error


@pytest.mark.long
def test_a_shared_start_survives_a_failover_and_inherits_the_mark_of_a_recovery() -> None:
    fleet = shared_fleet()
    fleet.agents.takes = 1000 * SECOND
    fleet.start(key="order", subtask_depth=1, swarm=fleet.other)
    restore_homes(fleet)
    fleet.serving()
    starter = fleet.start(key="order", subtask_depth=1, swarm=fleet.other)
    run = fleet.agents.runs[-1]
    request = SubtaskRequest("start", "hash", b'{"type": "indexer", "detach": true, "delay_s": 600}', b"7")
    for call in (1, 2):
        tell(fleet.sim, run.host, StepAsked(run=run.order.run, call=call, name="a", subtask=request))
        fleet.sim.world.run(3 * SECOND)
        if call == 1:
            fleet.sim.restart(fleet.serving() if fleet.serving() != fleet.other else fleet.one)
            fleet.serving()
    (task,) = [row for row in fleet.ask(TaskList())["tasks"] if row["started_by"]]
    assert (task["started_by"], task["warning_codes"]) == (starter["id"], ["restored"])


def test_a_started_task_is_attributed_to_the_caller_of_a_hosted_starter() -> None:
    starter = Starter()
    record, caller = starter.record(starter.task), starter.sim.node("beta").context.me.swarm
    record.terms = replace(record.terms, caller=caller, hops=1)
    assert starter.record(starter.start(delay_s=60)).terms.caller == caller


# sessions


def test_a_delayed_task_joins_its_session_when_the_delay_ends() -> None:
    starter = Starter(session="u1")
    sim = starter.sim
    late = starter.start(type="indexer", session="u1", delay_s=5)
    early = submit(sim, session="u1")
    starter.finish()
    starter.become(early)
    sim.world.run(6 * SECOND)
    assert show(sim, late)["reason_code"] == "waits_for_session"
    starter.finish()
    starter.become(late)


def test_a_start_can_cancel_the_turns_of_a_session_but_not_its_starter() -> None:
    starter = Starter(session="u1")
    assert "cannot cancel the session" in starter.request(type="indexer", session="u1", if_busy="cancel").error
    approval, turn = starter.start(), starter.task
    starter.become(approval)
    assert "is busy" in starter.request(type="indexer", session="u1", if_busy="reject").error
    starter.start(type="indexer", session="u1", if_busy="cancel")
    assert show(starter.sim, turn)["error_code"] == "superseded"


@pytest.mark.long
def test_every_turn_of_a_chat_can_start_an_approval_that_starts_a_later_turn() -> None:
    starter = Starter(session="u1")
    for number in range(6):
        approval = starter.start()
        starter.finish()
        starter.become(approval)
        outcome = starter.start(type="indexer", session="u1")
        starter.finish()
        starter.become(outcome)
        starter.finish()
        if number < 5:
            starter.submit(key=f"message {number}", session="u1", subtask_depth=2)
    assert [row["state"] for row in ask(starter.sim, "alpha", TaskList())["tasks"]] == ["DONE"] * 18
