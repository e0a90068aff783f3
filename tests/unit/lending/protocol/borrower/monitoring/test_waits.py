"""What a borrower says about stuck tasks: in their rows, in their trees, in `task/list` and in the metrics."""

from __future__ import annotations

import json
import random

import pytest

from frontends.cli.work.task_text import show_tasks
from frontends.cli.work.task_tree import show_tree
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.commands.task_commands import TaskList
from lending.protocol.effects.agent_io import Awaited, EffectAsked, StepQuestion, StepResult
from lending.protocol.effects.step_reports import RunningStep, RunSteps, pack_steps, unpack_steps
from lending.protocol.messages.step_messages import StepRequest
from lending.protocol.messages.task_messages import Checkpoint, TaskProgress
from mesh.protocol.core.sendable import sendable
from tests.support.borrower import ask, name_of, pool, restart, says, show, sim_of, submit, wait
from tests.support.lenders import tell
from tests.support.shared_fleet import NAMES, shared_fleet
from tests.unit.lending.protocol.borrower.monitoring.test_task_metrics import value
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker
from tests.unit.lending.protocol.borrower.steps.test_replay_support import end, start
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.agent.replay.events import ERROR, OK, Entry
from zenmesh.agent.replay.stored_errors import describe_error
from zenmesh.agent_contract import TIMER, page_name


def about(seconds: float):
    return pytest.approx(seconds, abs=2)


def report(worker: Worker, *steps: RunningStep) -> None:
    tell(worker.sim, worker.run.host, RunSteps(run=worker.run.order.run, steps=steps))
    worker.sim.world.run(SECOND // 5)


def fail(worker: Worker, page: int, use: int, message: str, name: str = "crm", times: int = 1) -> None:
    store(worker, page, Entry(ERROR, ((name, use),), error=describe_error(OSError(message)), times=times))


def store(worker: Worker, number: int, entry: Entry) -> None:
    worker.put(page_name(number), json.dumps({"task": worker.task["id"], "entries": [entry.to_json()]}).encode())


def tree(worker: Worker) -> dict:
    return ask(worker.sim, "alpha", ShowTree(task=worker.task["id"]))


def steps(worker: Worker, *fields: str) -> list[tuple]:
    entries = (one for one in tree(worker)["entries"] if one["kind"] in ("step", "once"))
    return [tuple(one.get(field) for field in ("name", "state", *fields)) for one in entries]


def gauges(worker: Worker, kind: str) -> tuple[float, float]:
    return value(worker.sim, "open", waiting_for=kind), value(worker.sim, "open_oldest_seconds", waiting_for=kind)


def listed(worker: Worker, **fields) -> list[str]:
    return [row["id"] for row in ask(worker.sim, "alpha", TaskList(**fields))["tasks"]]


def test_a_hanging_step_blocks_a_session_and_keeps_its_age_after_a_restart(capsys) -> None:
    worker = start(session="u1")
    behind = submit(worker.sim, session="u1")
    assert show(worker.sim, worker.task)["waiting_for"] == "result"
    report(worker, RunningStep("fetch\x1b", 9000), RunningStep("young", 2000))
    worker.sim.world.run(20 * SECOND)
    assert (gauges(worker, "step"), gauges(worker, "session")) == ((1, about(29)), (1, about(20)))
    assert value(worker.sim, "open") == 2
    assert listed(worker, waiting_for="step") == listed(worker, min_wait_s=25) == [worker.task["id"]]
    assert listed(worker, waiting_for="session", min_wait_s=15) == [behind["id"]]
    assert listed(worker, waiting_for="session", min_wait_s=25) == listed(worker, min_wait_s=0, type="x") == []
    show_tasks(ask(worker.sim, "alpha", TaskList(waiting_for="step")), filtered=True)
    assert r"step fetch\x1b" in capsys.readouterr().out

    before = steps(worker, "started_ms")
    restart(worker.sim)
    worker.sim.world.run(2 * SECOND)
    assert before[0][:2] == (r"fetch\x1b", "running")
    assert steps(worker, "started_ms")[0] == (*before[0][:2], pytest.approx(before[0][2], abs=500))
    worker.put("young", b"1")
    assert steps(worker) == [(r"fetch\x1b", "running"), ("young", "done")]


def test_the_steps_of_a_lost_attempt_are_not_shown_as_running() -> None:
    worker = start()
    report(worker, RunningStep("fetch", 2000))
    worker.lose_lender()
    assert (steps(worker), gauges(worker, "step")) == ([], (0, 0))


def test_a_running_action_is_listed_once_with_its_start() -> None:
    worker = start()
    tell(worker.sim, worker.run.host, EffectAsked(run=worker.run.order.run, key="pay"))
    report(worker, RunningStep("pay", 2000))
    assert steps(worker, "started_ms") == [("pay", "running", show(worker.sim, worker.task)["waiting_since_ms"])]


@pytest.mark.parametrize("prefix", ["retry: ", "sleep: "])  # a worker of 0.10 uses the second
def test_equal_failures_share_an_entry_that_replaces_the_backoffs(prefix: str, capsys) -> None:
    worker = start()
    fail(worker, 0, 0, "timeout")
    fail(worker, 1, 1, "500")
    worker.get(TIMER + "a", question=StepQuestion(prefix + "crm", timeout_ms=1000))
    worker.sim.world.run(2 * SECOND)
    fail(worker, 2, 2, "500", times=3)
    worker.get(TIMER + "b", question=StepQuestion(prefix + "crm", timeout_ms=60_000))
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=(TIMER + "b",)))
    assert steps(worker, "error", "first_try", "last_try", "next_try_ms") == [
        ("crm", "failed", "OSError: timeout", 1, 1, None),
        ("crm", "failed", "OSError: 500", 2, 5, show(worker.sim, worker.task)["wakes_ms"]),
    ]
    show_tree(tree(worker))
    assert "tries 2-5, next at " in capsys.readouterr().out


def test_a_retry_counts_from_the_first_failure_even_after_a_restart() -> None:
    worker = start()
    fail(worker, 0, 0, "500")
    worker.sim.world.run(30 * SECOND)
    fail(worker, 1, 1, "500")
    restart(worker.sim)
    report(worker, RunningStep("slow", 99_000), RunningStep("crm", -5000, is_retry=True))
    assert gauges(worker, "retry") == (1, about(30))
    assert [bool(one[2]) for one in steps(worker, "next_try_ms") if one[0] == "crm"] == [True]
    worker.get(TIMER + "b", question=StepQuestion("retry: crm", timeout_ms=60_000))
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=(TIMER + "b",)))
    assert (gauges(worker, "retry"), gauges(worker, "sleep")) == ((1, about(31)), (0, 0))
    assert "'crm' has failed" in show(worker.sim, worker.task)["reason"]


def test_only_the_last_errors_of_a_step_are_listed_and_a_failed_call_only_once() -> None:
    worker = start()
    for use in range(7):
        fail(worker, use, use, f"request {use}")
    worker.put("crm", b"1")
    store(worker, 7, Entry(OK, (("crm", 7),)))
    failed = StepRequest(name_of(worker.run), 1, "call", result=StepResult(b"{}", kind="call", failed=True))
    says(worker.sim, "beta", MessageType.STEP, failed)
    fail(worker, 8, 0, "the call failed", name="call")
    assert sorted(steps(worker, "last_try"), key=repr) == [
        *(("call", "failed", None), ("crm", "done", None)),
        *(("crm", "failed", number) for number in range(3, 8)),
    ]


@pytest.mark.parametrize(("name", "kind"), [("ok", "answer"), (TIMER + "nap", "sleep")])
def test_a_suspended_task_waits_since_it_asked(name: str, kind: str) -> None:
    worker = start()
    worker.sim.world.run(10 * SECOND)
    worker.get(name, question=StepQuestion("Refund?", timeout_ms=900_000))
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=(name,)))
    worker.sim.world.run(20 * SECOND)
    assert (gauges(worker, kind), value(worker.sim, "open")) == ((1, about(21)), 1)


def test_a_resumed_task_waits_for_an_agent_although_it_has_another_open_question() -> None:
    worker = start()
    worker.get("ok", question=StepQuestion("Refund?"))
    worker.get(TIMER + "nap", question=StepQuestion("sleep: nap", timeout_ms=20_000))
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=("ok", TIMER + "nap")))
    assert listed(worker, waiting_for="answer") == [worker.task["id"]]
    submit(worker.sim), submit(worker.sim)
    worker.sim.world.run(25 * SECOND)
    assert worker.task["id"] in (queued := listed(worker, waiting_for="agent"))
    assert value(worker.sim, "backlog") == len(queued)


def test_the_answer_filter_finds_a_question_beside_a_slow_step() -> None:
    worker = start()
    report(worker, RunningStep("crm", 60_000))
    assert listed(worker, waiting_for="answer") == []
    worker.get("ok", question=StepQuestion("Refund?"))
    worker.sim.world.run(10 * SECOND)
    assert show(worker.sim, worker.task)["waiting_for"] == "step"
    assert listed(worker, waiting_for="answer", min_wait_s=5) == [worker.task["id"]]
    assert listed(worker, waiting_for="answer", min_wait_s=30) == listed(worker, waiting_for="caller") == []


def test_only_unfetched_results_fill_a_nodes_own_archive() -> None:
    sim, agents = sim_of({"beta": (pool(),)})
    agents.work = lambda run: json.dumps(random.Random(7).randbytes(50_000).hex()).encode()
    task, store = submit(sim), sim.node("alpha").services.find(TaskStore)
    sim.world.run_until(lambda: store.archive_fill)
    assert 50_000 < store.archive_fill * (4096 << 20) < 110_000
    wait(sim, task)
    sim.world.run_until(lambda: store.archive_fill == 0)


def test_a_failed_attempt_waits_for_a_retry_and_a_delay_is_no_wait_for_a_session() -> None:
    worker = start(retries=1, session="u1")
    submit(worker.sim, session="u1", delay_s=20)
    end(worker, error="no", retry_after_s=100)
    assert gauges(worker, "sleep")[0] == 1
    worker.sim.world.run(29 * SECOND)
    assert (gauges(worker, "retry"), gauges(worker, "session")) == ((1, about(30)), (1, about(10)))


@pytest.mark.long
def test_only_the_leader_counts_a_shared_task_and_its_successor_learns_the_steps() -> None:
    fleet = shared_fleet()
    sim, fleet.agents.takes = fleet.sim, 400 * SECOND
    for _ in NAMES:
        fleet.start()
    for run in fleet.agents.runs:
        tell(sim, run.host, RunSteps(run=run.order.run, steps=(RunningStep("fetch", 50_000),)))
    sim.world.run(SECOND)
    counts = [value(sim, "open", name, waiting_for="step", shared="true") for name in NAMES]
    assert counts == [3 * (name == fleet.leader) for name in NAMES]
    fleet.isolate_leader()
    successor = fleet.serving(fleet.one, fleet.other)
    sim.world.run(2 * SECOND)
    assert value(sim, "open", successor, waiting_for="step") == 2
    assert value(sim, "open_oldest_seconds", successor, waiting_for="step") > 52


def test_the_longest_report_fits_into_its_message() -> None:
    packed = pack_steps([RunningStep("é" * 100, 1 << 40)] * 16, 0)
    checkpoint = Checkpoint("a" * 64, bytes(32), bytes(32), 1 << 32)
    progress = TaskProgress("r" * 64, 1000, "😀" * 500, checkpoint=checkpoint, release="f" * 32, steps=packed)
    assert sendable(MessageType.TASK_PROGRESS, progress)[0] == progress
    assert (len(unpack_steps(packed)), unpack_steps(packed[:-1])) == (6, ())
