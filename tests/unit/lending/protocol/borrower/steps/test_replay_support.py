"""What nodes do for a worker's replay: they keep its history, run its timers, and start its cleanup task."""

from __future__ import annotations

import json
from copy import copy

import pytest

from lending.protocol.borrower.api.reruns import TaskFind, TaskRetry
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.questions.service import ListQuestions
from lending.protocol.borrower.scheduling.cleanups import Cleanups
from lending.protocol.borrower.steps import step_pages
from lending.protocol.commands.task_commands import CancelBatch, MoveAgent, TaskAnswer, TaskList, TaskStop
from lending.protocol.effects.agent_io import (
    Awaited,
    EffectAsked,
    Mode,
    RunEnded,
    StepAsked,
    StepQuestion,
    StepResult,
    SubtaskRequest,
)
from mesh.protocol.events import Notice
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import ask, pool, refused, show, sim_of, wait
from tests.support.claimed_releases import claim_releases
from tests.support.lenders import tell
from tests.unit.lending.protocol.borrower.steps.test_durable_steps import Worker, drop
from wire.time import SECOND
from wire.types import MessageType
from zenmesh import agent_contract
from zenmesh.agent.replay.events import ERROR, STARTED, Entry
from zenmesh.agent.replay.stored_errors import describe_error
from zenmesh.agent_contract import (
    AT_PLACE,
    CANCELLED,
    HAS_HANDLERS,
    NEEDS_CURRENT_RELEASE,
    NEW_KEY,
    STEPS_FROM,
    TIMER,
    page_name,
)
from zenmesh.common.version import VERSION

SLEEP = TIMER + "trial"


def start(**fields) -> Worker:
    """Start a task at beta. gamma is more expensive, and gets the retry."""
    pools = {"beta": (pool(mode=Mode.LINES),), "gamma": (pool(mode=Mode.LINES, cost_milli=1),)}
    return Worker(*sim_of(pools), **fields)


def end(worker: Worker, **fields) -> None:
    tell(worker.sim, worker.run.host, RunEnded(run=worker.run.order.run, **fields))
    worker.sim.world.run(SECOND)


def newest(worker: Worker) -> dict:
    return ask(worker.sim, "alpha", TaskFind(key="order"))


def test_a_worker_learns_that_its_borrower_keeps_a_history() -> None:
    worker = start()
    assert worker.answer(worker.send(page_name(0))).history


@pytest.mark.long
def test_the_next_attempt_is_told_of_a_history() -> None:
    worker = start()
    worker.put(page_name(0), b"{}")
    worker.sim.world.crash(worker.sim["beta"])
    worker.sim.world.run_until(lambda: len(worker.agents.runs) == 2)
    assert [run.order.has_history for run in worker.agents.runs] == [False, True]


def test_a_later_attempt_finds_the_steps_at_a_place() -> None:
    worker = start()
    for call, (name, place) in enumerate({"load": "first", "refund": "second"}.items(), 100):
        asked = StepAsked(run=worker.run.order.run, call=call, name=name, result=StepResult(b"1", place=place))
        worker.sim.world.deliver(worker.sim[worker.run.host], Notice(body=asked))
        worker.answer(call)
    worker.lose_lender()
    assert [worker.get(AT_PLACE + place) for place in ("second", "third")] == [b'["refund"]', b"[]"]


def test_a_key_is_new_only_for_its_first_task() -> None:
    worker = start()
    assert worker.get(NEW_KEY) == b"null"
    end(worker, error="the input is wrong", is_permanent=True)
    worker.submit()
    assert worker.get(NEW_KEY) is None


@pytest.mark.parametrize("kept_bytes", [30_000, step_pages.KEPT_BYTES])
def test_a_later_attempt_reads_small_steps_in_pages(kept_bytes, monkeypatch) -> None:
    monkeypatch.setattr(step_pages, "KEPT_BYTES", kept_bytes)

    def read(start: object) -> tuple[dict, bool]:
        page = json.loads(worker.get(f"{STEPS_FROM}{start}"))
        return {name: (step["index"], step["value"]) for name, step in page["steps"].items()}, page["is_last"]

    worker, text = start(), "x" * 14_000
    worker.put("z", b"[1,\n2]")
    worker.put(page_name(0), b"{}")
    worker.put("large", json.dumps(text * 2).encode())
    worker.put("garbage", b'1}, "forged": {"value": 2')
    for name in "gfedcba":
        worker.put(name, json.dumps(text).encode())
    assert read(0) == ({"z": (0, [1, 2])} | {name: (4 + n, text) for n, name in enumerate("gfedc")}, False)
    assert read(9) == ({"b": (9, text), "a": (10, text)}, True)
    assert read(11) == ({}, True)
    assert worker.get(f"{STEPS_FROM}²") is None


@pytest.mark.long
@pytest.mark.parametrize("is_exclusive", [False, True])
def test_a_history_that_the_previous_release_would_misread_waits_for_a_current_lender(is_exclusive, monkeypatch):
    claim_releases(monkeypatch)["gamma"] = "zenmesh/0.11.0"
    worker = start()
    worker.put(NEEDS_CURRENT_RELEASE if is_exclusive else page_name(0), b"null")
    worker.sim.world.crash(worker.sim["beta"])
    worker.sim.world.run(120 * SECOND)
    assert [run.host for run in worker.agents.runs] == (["beta"] if is_exclusive else ["beta", "gamma"])


@pytest.mark.parametrize(
    ("release", "has_history", "moves"), [("0.11.0", True, False), ("0.11.0", False, True), (VERSION, True, True)]
)
def test_a_run_with_a_history_migrates_only_to_a_current_lender(release, has_history, moves, monkeypatch):
    claim_releases(monkeypatch)["gamma"] = f"zenmesh/{release}"
    worker = start()
    worker.put(NEEDS_CURRENT_RELEASE if has_history else "a", b"null")
    outcome = worker.sim.world.ask(worker.sim["beta"], MoveAgent(agent="indexer-1"), 60 * SECOND)
    worker.sim.world.run(5 * SECOND)
    assert ("gamma: it runs the previous release" in str(outcome)) != moves
    assert show(worker.sim, worker.task)["swarm"] == ("gamma" if moves else "beta")


def test_the_history_has_its_own_limit_and_is_not_shown(monkeypatch) -> None:
    monkeypatch.setattr(agent_contract, "MAX_STEPS", 1)
    monkeypatch.setattr(agent_contract, "MAX_PAGES", 2)
    worker = start()
    assert [worker.put(name, b"1").error for name in (page_name(0), page_name(1), "a")] == [""] * 3
    worker.sim.restart("alpha")
    assert "history" in worker.put(page_name(2), b"1").error
    entries = ask(worker.sim, "alpha", ShowTree(task=worker.task["id"]))["entries"]
    assert [entry["name"] for entry in entries if entry["kind"] == "step"] == ["a"]


def test_a_permanent_failure_is_not_retried() -> None:
    worker = start(retries=3)
    end(worker, error="no such order", is_permanent=True)
    task = show(worker.sim, worker.task)
    assert (task["state"], task["error_code"], len(worker.agents.runs)) == ("FAILED", "failed_permanently", 1)


def test_a_timer_is_invisible_survives_a_restart_and_resumes_its_task() -> None:
    worker = start()
    sim = worker.sim
    assert worker.get(SLEEP, question=StepQuestion("sleep: trial", timeout_ms=30_000)) is None
    end(worker, error="waiting", lost=True, suspended=Awaited(questions=(SLEEP,)))
    sim.restart("alpha")
    task = show(sim, worker.task)
    assert (task["reason_code"], task["question"], ask(sim, "alpha", ListQuestions())["total"]) == (
        "sleeping",
        None,
        0,
    )
    assert "answer" not in task["reason"] + task["attempts"][-1]["cause"]
    assert 0 <= task["wakes_ms"] - 30_000 - task["submitted_ms"] < 10_000
    refused(sim, "alpha", TaskAnswer(task=task["id"], value=b"null"))
    sim.world.run(20 * SECOND)
    assert len(worker.agents.runs) == 1
    sim.world.run_until(lambda: len(worker.agents.runs) == 2)
    worker.run = worker.agents.runs[-1]
    assert not worker.answer(worker.send(SLEEP)).result.failed


def test_a_withdrawn_timer_never_ends() -> None:
    worker = start()
    worker.get(SLEEP, question=StepQuestion("sleep: trial", timeout_ms=2000))
    worker.answer(worker.send(SLEEP, subtask=SubtaskRequest("cancel")))
    worker.sim.world.run(5 * SECOND)
    assert worker.get(SLEEP) is None


def cleanup_run(worker: Worker):
    worker.sim.world.run_until(lambda: worker.agents.runs[-1].order.cleanup)
    worker.run = worker.agents.runs[-1]
    return worker.run.order


def test_a_task_without_handlers_has_no_cleanup() -> None:
    worker = start()
    worker.put("a", b"1")
    worker.cancel()
    assert len(ask(worker.sim, "alpha", TaskList())["tasks"]) == 1


@pytest.mark.parametrize("moment", ["before", "after", "before a crash"])
def test_a_cancelled_task_with_handlers_gets_one_cleanup_task(moment: str, monkeypatch) -> None:
    worker = start(deadline_s=600)
    sim = worker.sim
    worker.put("reserve", b"7")
    if moment != "after":
        worker.put(HAS_HANDLERS, b"null")
    with monkeypatch.context() as patch:
        if moment == "before a crash":  # its record is lost, but not that of the cancellation
            patch.setattr(Cleanups, "_start", lambda *_: None)
            patch.setattr("lending.protocol.borrower.records.store.ARCHIVE_WITHIN", 60 * SECOND)
        worker.cancel()
    worker.send(HAS_HANDLERS, b"null") if moment == "after" else sim.restart("alpha")
    order = cleanup_run(worker)
    assert (order.cleanup, order.task, order.duration_s) == (True, worker.task["id"], 300)
    assert (worker.get("reserve"), worker.get(CANCELLED)) == (b"7", b"null")
    end(worker, value=b"null")
    cleanup = wait(sim, newest(worker))
    assert (cleanup["state"], cleanup["error_code"]) == ("CANCELLED", "cleaned_up")
    assert cleanup["id"][:8] in str(show(sim, worker.task)["warnings"])
    assert (cleanup["cleans_up"], show(sim, worker.task)["cleanup_state"]) == (worker.task["id"], "done")
    assert "new key" in ask(sim, "alpha", TaskRetry(tasks=(cleanup["id"],)))["tasks"][0]["reason"]
    assert len(ask(sim, "alpha", TaskList())["tasks"]) == 2


@pytest.mark.long
def test_a_backup_inherits_a_cleanup_task() -> None:
    worker = Worker(*backed())
    worker.put(HAS_HANDLERS, b"null")
    worker.cancel()
    assert cleanup_run(worker).cleanup
    take_over(worker.sim)
    states = [task["state"] for task in ask(worker.sim, SPARE, TaskList())["tasks"]]
    assert (states.count("CANCELLED"), len(states)) == (1, 2)


def test_the_retry_of_a_failed_cleanup_is_a_cleanup() -> None:
    worker = start()
    worker.put(HAS_HANDLERS, b"null")
    worker.cancel()
    cleanup_run(worker)
    end(worker, error="the handler failed", is_permanent=True)
    ask(worker.sim, "alpha", TaskRetry(tasks=(newest(worker)["id"],)))
    worker.sim.world.run(5 * SECOND)
    assert [run.order.cleanup for run in worker.agents.runs] == [False, True, True]


def test_only_an_explicit_request_stops_a_cleanup() -> None:
    worker = start()
    sim, abandon = worker.sim, TaskStop(task=worker.task["id"], abandon_cleanup=True)
    worker.put(HAS_HANDLERS, b"null")
    refused(sim, "alpha", abandon)
    drop(sim, MessageType.TASK_RESULT)  # the cleanup then waits for the cancelled run
    worker.cancel()
    cleanup = newest(worker)["id"]
    assert ask(sim, "alpha", TaskStop(task=cleanup))["state"] == "QUEUED"
    cleanup_run(worker)
    assert ask(sim, "alpha", TaskStop(task=cleanup))["state"] == "RUNNING"
    refused(sim, "alpha", CancelBatch(batch=cleanup))
    assert show(sim, worker.task)["cleanup_state"] == "pending"
    assert ask(sim, "alpha", abandon)["error_code"] == "cleanup_abandoned"
    assert (newest(worker)["id"], show(sim, worker.task)["cleanup_state"]) == (cleanup, "abandoned")
    ask(sim, "alpha", TaskRetry(tasks=(cleanup,)))
    assert newest(worker)["cleans_up"] == worker.task["id"]


def test_the_cleanup_of_a_subtask_survives_the_cancellation_of_its_parent() -> None:
    worker = Worker(*sim_of({"beta": (pool(mode=Mode.LINES, count=2),)}), subtask_depth=1)
    sim, parent = worker.sim, worker.run
    subtask = worker.answer(worker.call("start", type=worker.task["type"])).subtask
    sim.world.run_until(lambda: len(worker.agents.runs) == 2)
    worker.run = worker.agents.runs[-1]
    worker.put(HAS_HANDLERS, b"null")
    worker.run = parent
    worker.answer(worker.call("cancel"))
    worker.answer(worker.call("cancel"))
    worker.cancel()
    assert (cleanup_run(worker).task, show(sim, {"id": subtask})["cleanup_state"]) == (subtask, "pending")


def test_the_tree_shows_the_last_exception_of_a_once_only_step() -> None:
    worker = start()
    error = describe_error(KeyError("\x1b[2J"))

    def shown(number: int, *entries: Entry, **fields: object) -> tuple[str, str | None]:
        page = {"task": worker.task["id"], "entries": [entry.to_json() for entry in entries], **fields}
        worker.put(page_name(number), json.dumps(page).encode())
        entries = ask(worker.sim, "alpha", ShowTree(task=worker.task["id"]))["entries"]
        tries = [entry for entry in entries if (entry["kind"], entry["name"]) == ("once", "visa")]
        last = max(tries, key=lambda entry: entry.get("last_try", 9))
        return last["state"], last["error"]

    tell(worker.sim, worker.run.host, EffectAsked(run=worker.run.order.run, key="visa"))
    worker.sim.world.run(SECOND)
    worker.lose_lender()
    first, second = (("visa", 0),), (("visa", 1),)
    assert shown(0, Entry(STARTED, first), Entry(ERROR, first, error=error)) == ("failed", r"KeyError: '\x1b[2J'")
    assert shown(1, Entry(STARTED, second)) == ("unfinished", None)
    assert shown(2, Entry(ERROR, second, error={"classes": [["m", "E"]], "text": "\x1b"})) == ("failed", r"E: \x1b")
    assert shown(3, replaces=[2]) == ("unfinished", None)
    assert shown(4, Entry(ERROR, second, error={"classes": 7})) == ("unfinished", None)


def report_warning(worker: Worker) -> None:
    worker.put(agent_contract.WARNING + "1", b'{"code": "change_lost", "text": "a change was lost"}')


def is_accepted(worker: Worker, task_id: str, text: str = "a change was lost") -> bool:
    return worker.get(agent_contract.ACCEPTED + agent_contract.warning_id(task_id, text)) is not None


def test_a_task_that_reuses_a_calls_result_inherits_its_warning() -> None:
    caller = Worker(*sim_of({"beta": (pool(),), "gamma": (pool("other"),)}), subtask_depth=1)
    caller.answer(caller.call("start"))
    caller.sim.world.run_until(lambda: len(caller.agents.runs) == 2)
    callee = copy(caller)
    callee.run = caller.agents.runs[-1]
    report_warning(callee)
    end(callee, value=b"8")
    caller.answer(caller.call("wait"))
    caller.cancel()
    caller.submit(subtask_depth=1)
    assert (caller.get("call"), caller.get("call")) == (b"8", b"8")
    assert newest(caller)["warnings"] == ["in the call to 'other', a change was lost"]


@pytest.mark.parametrize("accepts", [False, True])
def test_a_warning_can_be_accepted_for_a_task_that_must_be_submitted_again(accepts: bool) -> None:
    worker = Worker(*sim_of({"beta": (pool(count=3),)}), key="first")  # `end` frees no slot
    end(worker, value=b"1")
    worker.submit(after=(after := (worker.task["id"],)))
    report_warning(worker)
    end(worker, error="stopped")
    stopped = worker.task["id"]
    (row,) = ask(worker.sim, "alpha", TaskRetry(tasks=(stopped,), accept_warnings=accepts))["tasks"]
    assert "submit it again" in row["reason"]
    assert ("has been accepted" in row["reason"]) is accepts
    worker.submit(after=after)
    assert is_accepted(worker, stopped) is accepts


def test_a_warning_that_has_stopped_a_cleanup_can_be_accepted_without_later_ones() -> None:
    worker = Worker(*sim_of({"beta": (pool(count=3),)}))
    worker.put(HAS_HANDLERS, b"null")
    worker.cancel()
    seen_id = cleanup_run(worker).task
    text = "step 'é\x1b\\' has\n  changed"  # the borrower lists it in another form
    worker.put(agent_contract.WARNING + "1", json.dumps({"code": "change_lost", "text": text}).encode())
    end(worker, error="stopped", is_permanent=True)
    ask(worker.sim, "alpha", TaskRetry(tasks=(newest(worker)["id"],), accept_warnings=True))
    worker.sim.world.run_until(lambda: len(worker.agents.runs) == 3)
    worker.run = worker.agents.runs[-1]
    assert is_accepted(worker, seen_id, text)
    assert not is_accepted(worker, seen_id, "a later warning")
