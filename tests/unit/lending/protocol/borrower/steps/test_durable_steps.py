"""The borrower keeps a task's steps through every fault, and runs a `task.call` as a subtask."""

from __future__ import annotations

import itertools
import json

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import MoveAgent, TaskAnswer, TaskList, TaskRemove, TaskStop
from lending.protocol.effects.agent_io import (
    AnswerStep,
    Awaited,
    EffectAsked,
    Mode,
    RunEnded,
    StepAsked,
    StepQuestion,
    StepResult,
    SubtaskRequest,
)
from lending.protocol.messages.step_messages import StepRequest
from mesh.protocol.events import Notice
from tests.support.backed import DECOY, SPARE, await_eligible, backed, has_decoy, take_over
from tests.support.borrower import ask, name_of, pool, running, says, show, sim_of, submit, wait
from tests.support.lenders import Tap, tell
from wire.frame import code_of
from wire.time import SECOND
from wire.types import MessageType
from zenmesh import agent_contract


class Worker:
    """Sends step requests on behalf of a simulated agent, and collects the answers."""

    def __init__(self, sim, agents, **fields) -> None:
        self.sim, self.agents, self.answers, self._calls = sim, agents, {}, itertools.count(1)
        take = sim.world.instruct

        def instruct(host, order) -> None:
            if isinstance(order, AnswerStep):
                self.answers[order.call] = order
            take(host, order)

        sim.world.instruct = instruct
        self.submit(**fields)

    def submit(self, **fields) -> None:
        self.task, _ = running(self.sim, self.agents, **{"takes_s": 1000, "key": "order", **fields})
        self.run = self.agents.runs[-1]

    def send(self, name: str, value: bytes | None = None, **fields) -> int:
        result, call = None if value is None else StepResult(value), next(self._calls)
        asked = StepAsked(run=self.run.order.run, call=call, name=name, result=result, **fields)
        self.sim.world.deliver(self.sim[self.run.host], Notice(body=asked))
        return call

    def answer(self, call: int) -> AnswerStep:
        self.sim.world.run_until(lambda: call in self.answers)
        return self.answers[call]

    def put(self, name: str, value: bytes, **fields) -> AnswerStep:
        return self.answer(self.send(name, value, **fields))

    def get(self, name: str, **fields) -> bytes | None:
        result = self.answer(self.send(name, **fields)).result
        return result and result.value

    def call(self, action: str, **options) -> int:
        request = SubtaskRequest(action, "hash", json.dumps({"type": "other", **options}).encode(), b"7")
        return self.send("call", subtask=request)

    def lose_lender(self) -> None:
        """Cut the lender off, and continue as the retry."""
        lost, before = self.sim[self.run.host], len(self.agents.runs)
        self.sim.world.partition([lost], [host for host in self.sim.hosts.values() if host is not lost])
        self.sim.world.run_until(lambda: len(self.agents.runs) > before)
        self.run = self.agents.runs[-1]

    def cancel(self, **fields) -> None:
        ask(self.sim, "alpha", TaskStop(task=self.task["id"], **fields))
        self.sim.world.run(SECOND)


@pytest.fixture
def worker() -> Worker:
    """A task that is running at beta. gamma is more expensive, and gets the retry."""
    return Worker(*sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)}))


@pytest.fixture
def caller() -> Worker:
    """A task that may call gamma's agent "other", which takes 5 s."""
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool("other", model_api="openai"),)})
    worker = Worker(sim, agents, subtask_depth=2, max_tokens=1000)
    agents.takes = 5 * SECOND
    return worker


def drop(sim, kind: MessageType) -> None:
    sim.world.tamper = lambda host, peer, effect: None if code_of(effect.message) == kind else effect.message


def test_a_call_is_refused_if_no_gateway_would_limit_it() -> None:
    sim, agents = sim_of({"beta": (pool(model_api="openai"),), "gamma": (pool("other", uses_model=True),)})
    caller = Worker(sim, agents, subtask_depth=1, max_tokens=1000)
    assert "--no-model" in caller.answer(caller.call("start")).error


@pytest.mark.parametrize(("name", "has_failed"), [(agent_contract.page_name, True), (str, False)])
def test_a_stored_result_excuses_a_crash_but_a_stored_exception_does_not(name, has_failed: bool) -> None:
    sim, agents = sim_of({"beta": (pool(mode=Mode.LINES),)})
    agents.fails, agents.dies = lambda run: "killed by signal 9", True
    worker = Worker(sim, agents, takes_s=2)
    for number in range(5):
        sim.world.run_until(lambda number=number: len(agents.runs) > number, 200 * SECOND)
        worker.run = agents.runs[number]
        worker.put(name(number), b"1")
    sim.world.run(3 * SECOND)
    assert (show(sim, worker.task)["error_code"] == "attempts_lost") == has_failed


def test_the_first_result_is_final_and_survives_a_restart_of_the_borrower(worker: Worker) -> None:
    assert worker.get("a") is None
    assert (worker.put("a", b"1").result, worker.put("b", b"2").count) == (None, 2)
    worker.sim.restart("alpha")
    second = worker.put("b", b"3")
    assert (worker.get("a"), second.result.value, second.index, second.count) == (b"1", b"2", 1, 2)


@pytest.mark.long
def test_a_retry_reads_archived_steps_and_the_lost_attempt_stores_nothing(worker: Worker) -> None:
    sim, stale = worker.sim, name_of(worker.run)
    worker.put("a", b"1")
    worker.lose_lender()
    sim.world.run_until(lambda: not sim.node("alpha").services.find(TaskStore)._effects)
    for run in (stale, name_of(worker.run)):
        says(sim, "beta", MessageType.STEP, StepRequest(run, 1, "b", result=StepResult(b"2")))
    assert (worker.run.host, worker.get("a"), worker.get("b")) == ("gamma", b"1", None)


def test_a_reused_key_inherits_steps_only_with_the_same_input(worker: Worker) -> None:
    worker.put("a", b"1")
    for input_, expected in ((b'"other"', None), (b"null", b"1")):
        worker.cancel()
        worker.submit(input=input_)
        assert worker.get("a") == expected
    tell(worker.sim, "beta", EffectAsked(run=worker.run.order.run, key="pay"))
    worker.put("pay", b"2", once=True)
    worker.cancel(abandon=True)
    worker.submit()
    assert worker.get("pay", once=True) == b"2"


def test_removing_a_task_erases_its_steps(worker: Worker) -> None:
    worker.put("a", DECOY)
    worker.cancel()
    assert has_decoy(worker.sim, "alpha")
    ask(worker.sim, "alpha", TaskRemove(tasks=(worker.task["id"],)))
    worker.sim.world.run(5 * SECOND)
    assert not has_decoy(worker.sim, "alpha")


@pytest.mark.long
def test_a_lost_attempt_still_delivers_the_result_of_its_once_only_step(worker: Worker) -> None:
    sim = worker.sim
    tell(sim, "beta", EffectAsked(run=worker.run.order.run, key="pay"))
    drop(sim, MessageType.STEP)
    worker.send("pay", b'"receipt"', once=True)
    first = worker.run
    worker.lose_lender()
    tell(sim, "beta", RunEnded(run=first.order.run, error="it was killed", lost=True))
    sim.world.tamper = lambda host, peer, effect: effect.message
    assert worker.get("pay", once=True) is None
    sim.world.heal()
    sim.world.run(30 * SECOND)
    assert worker.get("pay", once=True) == b'"receipt"'


@pytest.mark.parametrize(("limit", "value", "text"), [("MAX_STEPS", 2, "2 steps"), ("MAX_STEP_BYTES", 2600, "MiB")])
def test_a_step_past_a_limit_is_refused(worker: Worker, monkeypatch, limit: str, value: int, text: str) -> None:
    monkeypatch.setattr(agent_contract, limit, value)
    assert [worker.put(name, b"1" * 1000).error for name in "ab"] == ["", ""]
    worker.sim.restart("alpha")
    assert text in worker.put("c", b"1" * 1000).error
    assert (worker.get("b"), worker.get("c")) == (b"1" * 1000, None)


@pytest.mark.long
def test_a_burst_of_large_results_is_sent_a_few_at_a_time(worker: Worker) -> None:
    tap = Tap(worker.sim)
    calls = [worker.send(str(number), b"1" * 1_000_000) for number in range(10)]
    worker.answer(calls[0])
    assert len(tap.to("alpha", MessageType.STEP, StepRequest)) < 10
    assert [worker.answer(call).error for call in calls] == [""] * 10


@pytest.mark.long
@pytest.mark.parametrize("is_away", [False, True], ids=["", "backup catches up from the archive"])
def test_a_backup_takes_over_the_steps(is_away: bool) -> None:
    worker = Worker(*backed())
    sim, values = worker.sim, {str(number): b"%d" % number * 900_000 for number in range(1, 7 if is_away else 2)}
    if is_away:
        sim.world.crash(sim[SPARE])
    for name, value in values.items():
        worker.put(name, value)
    if is_away:
        sim.world.run(15 * SECOND)
        sim.world.start(sim[SPARE])
        await_eligible(sim)
    take_over(sim)
    assert {name: worker.get(name) for name in values} == values


# calls


def subtasks(sim) -> list[dict]:
    return [row for row in ask(sim, "alpha", TaskList())["tasks"] if row["type"] == "other"]


def test_a_call_runs_one_subtask_and_stores_its_result(caller: Worker) -> None:
    sim = caller.sim
    started = caller.answer(caller.call("start")).subtask
    assert caller.answer(caller.call("start")).subtask == started
    waiting = caller.call("wait")
    sim.world.run(SECOND)
    assert caller.agents.runs[-1].order.max_tokens <= 1000
    sim.restart("alpha")
    assert caller.answer(waiting).result.value == b'{"by": "gamma"}'
    assert [(row["id"], row["parent"]) for row in subtasks(sim)] == [(started, caller.task["id"])]
    ask(sim, "alpha", TaskRemove(tasks=(started,)))
    assert caller.answer(caller.call("start")).result.value == b'{"by": "gamma"}'


def test_a_failure_is_final_for_the_task_but_not_for_its_key(caller: Worker) -> None:
    caller.agents.fails = lambda run: "no such order"
    started = caller.answer(caller.call("start")).subtask
    wait(caller.sim, {"id": started})
    result = caller.answer(caller.call("start")).result
    assert (result.failed, json.loads(result.value)["error"]) == (True, "no such order")
    caller.cancel()
    caller.submit(subtask_depth=2)
    assert caller.answer(caller.call("start")).subtask not in ("", None, started)


@pytest.mark.parametrize("page", [1, 2000])
def test_removing_a_task_erases_its_subtasks_at_all_levels(caller: Worker, monkeypatch, page: int) -> None:
    monkeypatch.setattr("lending.protocol.copies.removals.MAX_DELETED", page)
    sim = caller.sim
    caller.answer(caller.call("start"))
    sim.world.run(SECOND)
    caller.run = caller.agents.runs[-1]
    caller.put("assess", DECOY)
    request = SubtaskRequest("start", "hash", b'{"type": "other"}', DECOY)
    assert not caller.answer(caller.send("call", subtask=request)).error
    caller.cancel()
    other = submit(sim, type="other", wait_s=60)
    assert has_decoy(sim, "alpha")
    assert ask(sim, "alpha", TaskRemove(type="indexer"))["removed"] == 3
    assert ([row["id"] for row in subtasks(sim)], has_decoy(sim, "alpha")) == ([other["id"]], False)


def test_a_key_prefix_does_not_match_a_subtasks_hash(caller: Worker) -> None:
    subtask = caller.answer(caller.call("start")).subtask
    prefix = subtasks(caller.sim)[0]["key"][0]
    for parent, expected in (None, []), (caller.task["id"], [subtask]):
        found = ask(caller.sim, "alpha", TaskList(key_prefix=prefix, parent=parent))["tasks"]
        assert [row["id"] for row in found] == expected


@pytest.mark.parametrize("with_caller", [False, True], ids=["subtask removed", "failed caller removed"])
def test_a_retry_runs_a_failed_subtask_again_with_its_steps(caller: Worker, with_caller: bool) -> None:
    sim, agents = caller.sim, caller.agents
    agents.fails = lambda run: "a bad release"
    caller.put("plan", b"1")
    subtask = caller.answer(caller.call("start")).subtask
    sim.world.run(SECOND)
    parent, caller.run = caller.run, agents.runs[-1]
    caller.put("assess", b"2")
    tell(sim, "gamma", EffectAsked(run=caller.run.order.run, key="pay"))
    caller.put("pay", b"3", once=True)
    caller.run = parent
    assert caller.answer(caller.call("wait")).result.failed
    caller.cancel()

    agents.takes = 1000 * SECOND
    refusal, retried = ask(sim, "alpha", TaskRetry(tasks=(subtask, caller.task["id"])))["tasks"]
    assert (caller.task["id"][:8] in refusal["reason"], retried["started"]) == (True, True)
    removed = ask(sim, "alpha", TaskRemove(tasks=(caller.task["id"] if with_caller else subtask,)))["removed"]
    sim.world.run(SECOND)
    remaining = [row["key"] for row in ask(sim, "alpha", TaskList(top_level=True))["tasks"]]
    assert (removed, remaining) == ((2, ["order"]) if with_caller else (1, ["order"] * 2))
    caller.run = agents.runs[-1]
    assert caller.get("plan") == b"1"
    assert caller.answer(caller.call("start")).subtask not in ("", None, subtask)
    sim.world.run(SECOND)
    caller.run = agents.runs[-1]
    assert (caller.run.host, caller.get("assess"), caller.get("pay", once=True)) == ("gamma", b"2", b"3")


def test_a_cancelled_call_can_start_again_but_a_users_cancellation_is_its_outcome(caller: Worker) -> None:
    sim = caller.sim
    first = caller.answer(caller.call("start")).subtask
    waiting = caller.call("wait")
    caller.answer(caller.call("cancel"))
    assert "replaced" in caller.answer(waiting).error
    assert show(sim, {"id": first})["error_code"] == "call_cancelled"
    second = caller.answer(caller.call("start")).subtask
    waiting = caller.call("wait")
    ask(sim, "alpha", TaskStop(task=second))
    failure = json.loads(caller.answer(waiting).result.value)
    assert (failure["task"], failure["cancelled"]) == (second, True)


def test_a_call_that_can_never_start_fails_with_deadlock(caller: Worker) -> None:
    caller.answer(caller.call("start", type="indexer"))
    assert json.loads(caller.answer(caller.call("wait")).result.value)["error_code"] == "deadlock"


def test_a_call_gets_no_more_than_its_task(caller: Worker) -> None:
    cases = {
        "less than 2": {"subtask_depth": 2},
        "unknown option": {"memory_prefix": "a"},
        "$.retries": {"retries": -1},
        "nobody offers": {"type": "missing"},
    }
    for reason, options in cases.items():
        assert reason in caller.answer(caller.call("start", **options)).error
    caller.cancel()
    caller.submit()
    assert "--subtask-depth" in caller.answer(caller.call("start")).error
    assert subtasks(caller.sim) == []


def test_a_suspended_callers_deadline_limits_its_subtask_after_the_answer() -> None:
    sim, agents = sim_of({"beta": (pool(),), "gamma": (pool("other"),)})
    waits = {"value": None, "error": "waits", "lost": True}
    agents.ends = lambda run: {**waits, "suspended": Awaited((), (subtask,))}
    task, run = running(sim, agents, 3, subtask_depth=1, deadline_s=10)
    call = SubtaskRequest("start", "", b'{"type": "other"}', b"7")
    agents.takes = 1000 * SECOND
    says(sim, "beta", MessageType.STEP, StepRequest(run, 1, "call", subtask=call))
    sim.world.run_until(lambda: len(agents.runs) == 2)
    subtask = subtasks(sim)[0]["id"]
    says(sim, "gamma", MessageType.STEP, StepRequest(name_of(agents.runs[1]), 1, "q", question=StepQuestion("?")))
    sim.world.run(20 * SECOND)
    ask(sim, "alpha", TaskAnswer(task=task["id"], text="yes"))
    sim.world.run(5 * SECOND)
    assert show(sim, task)["reason_code"] == "waits_for_task"
    sim.world.run(5 * SECOND)
    assert (show(sim, task)["error_code"], subtasks(sim)[0]["state"]) == ("deadline_passed", "CANCELLED")


# older lenders


def test_a_moved_run_continues_its_attempt_in_the_tree() -> None:
    sim, agents = sim_of({"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)})
    task, _ = running(sim, agents, 10, retries=0)
    sim.world.run(SECOND)
    moved = sim.world.ask(sim["beta"], MoveAgent(agent="indexer-1"), 60 * SECOND)
    sim.world.run(SECOND)
    assert show(sim, task)["attempts"][0]["cause_code"] == "moved", moved
    entries = ask(sim, "alpha", ShowTree(task=task["id"]))["entries"]
    assert [one["name"] for one in entries if one["kind"] == "attempt"] == ["attempt 1", "attempt 1 (continued)"]
