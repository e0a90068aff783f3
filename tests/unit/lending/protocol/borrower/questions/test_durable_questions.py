"""Questions from `task.ask`, and the suspension of the tasks that wait for them."""

from __future__ import annotations

import msgspec
import pytest

from chaos.scenarios.actions import Ask
from lending.protocol.borrower.questions.service import ListQuestions
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.tasks import Tasks
from lending.protocol.borrower.steps.durable_steps import Steps
from lending.protocol.commands.task_commands import TaskAnswer, TaskStop, TaskWait
from lending.protocol.effects.agent_io import Awaited, StepQuestion, StepResult, SubtaskRequest
from lending.protocol.messages.step_messages import StepAnswer, StepRequest
from lending.protocol.messages.task_messages import TaskCancel, TaskResult
from mesh.protocol.commands import FailureKind
from mesh.protocol.outbox import Outbox, pack
from tests.support.backed import SPARE, backed, take_over
from tests.support.borrower import overhear, pool, refused, restart, running, says, show, sim_of, submit, wait
from tests.support.lenders import ask
from wire import cbor
from wire.time import SECOND
from wire.types import Channel, MessageType
from zenmesh.agent_contract import TIMER


@pytest.fixture
def world():
    return sim_of({"beta": (pool(),), "gamma": (pool(),)})


def asking(timeout_s: int = 0) -> bytes:
    return msgspec.json.encode(Ask(at_ms=0, host="alpha", timeout_ms=timeout_s * 1000))


def suspended(sim, timeout_s: int = 0, **fields):
    task = submit(sim, input=asking(timeout_s), **fields)
    sim.world.run(3 * SECOND)
    task = show(sim, task)
    assert (task["state"], task["reason_code"]) == ("QUEUED", "waits_for_answer")
    return task


def answer(task, value: bytes) -> TaskAnswer:
    return TaskAnswer(task=task["id"], id=task["question"]["id"], value=value)


def stored(sim, task) -> StepResult:
    services = sim["alpha"].machine.services
    return services.find(Steps).outcome(services.find(TaskStore).get(task["id"]), "amount").result


def open_questions(sim, **fields) -> list[str]:
    return [one["task"] for one in ask(sim, "alpha", ListQuestions(**fields))["questions"]]


def test_waiting_uses_no_slot_retry_deadline_or_place_in_the_queue(world, monkeypatch) -> None:
    sim, agents = world
    monkeypatch.setattr("lending.protocol.borrower.api.submission.MAX_QUEUE", 1)
    monkeypatch.setattr("lending.protocol.borrower.records.task.MAX_WAITING_S", 1)
    tasks = [suspended(sim, swarms=("beta",), deadline_s=5, retries=0) for _ in range(3)]
    assert wait(sim, submit(sim, swarms=("beta",)))["state"] == "DONE"
    sim.world.run(20 * SECOND)
    assert (len(agents.runs), sim["alpha"].machine.services.find(TaskStore).load_in_memory()[0]) == (4, 0)
    for task in tasks:
        ask(sim, "alpha", answer(task, b"7"))
        done = wait(sim, task)
        assert (done["state"], done["attempts"][0]["cause_code"], done["question"]) == ("DONE", "suspended", None)


def test_the_deadline_runs_again_after_the_answer(world) -> None:
    sim, agents = world
    task, agents.takes = suspended(sim, deadline_s=5), 30 * SECOND
    ask(sim, "alpha", answer(task, b"7"))
    assert wait(sim, task)["error_code"] == "deadline_passed"


def test_a_question_survives_a_restart_and_the_loss_of_its_lender(world) -> None:
    sim, agents = world
    task = suspended(sim)
    sim.world.crash(sim[task["swarm"]])
    restart(sim)
    sim.world.run(5 * SECOND)
    assert (show(sim, task)["question"], len(agents.runs)) == (task["question"], 1)
    ask(sim, "alpha", answer(task, b"7"))
    restart(sim)
    done = wait(sim, task)
    assert (done["state"], stored(sim, task).value) == ("DONE", b"7")
    assert done["swarm"] != task["swarm"]


def test_an_invalid_answer_is_refused_and_the_first_valid_one_is_final(world) -> None:
    sim, _ = world
    task = suspended(sim)
    assert "expected an integer" in refused(sim, "alpha", answer(task, b'"seven"')).message
    assert open_questions(sim) == [task["id"]]
    ask(sim, "alpha", answer(task, b"7"))
    wait(sim, task)
    restart(sim)
    assert ask(sim, "alpha", answer(task, b"7"))["state"] == "DONE"
    assert refused(sim, "alpha", answer(task, b"8")).kind is FailureKind.REJECTED
    assert (stored(sim, task).value, open_questions(sim)) == (b"7", [])


def test_a_quick_answer_needs_no_second_attempt(world) -> None:
    sim, _ = world
    task = submit(sim, input=asking())
    sim.world.run(SECOND // 4)
    ask(sim, "alpha", TaskAnswer(task=task["id"], text="7"))
    assert (wait(sim, task)["attempt"], stored(sim, task).value) == (1, b"7")


def test_an_answer_that_crosses_the_suspension_resumes_the_task(world) -> None:
    sim, agents = world
    task = submit(sim, input=asking())
    sim.world.run_until(lambda: agents.runs and agents.runs[0].ended)
    assert ask(sim, "alpha", TaskAnswer(task=task["id"], text="7"))["state"] == "RUNNING"
    assert (wait(sim, task)["state"], len(agents.runs)) == ("DONE", 2)
    again = refused(sim, "alpha", TaskAnswer(task=task["id"], text="8"))
    assert again.message.endswith("no open question: its last one has already been answered differently")


def test_a_timeout_is_counted_across_a_restart_and_is_final(world) -> None:
    sim, _ = world
    task = suspended(sim, timeout_s=10)
    restart(sim)
    assert 0 <= wait(sim, task)["ended_ms"] - task["question"]["expires_ms"] < 1000
    assert stored(sim, task).failed
    assert "timed out" in refused(sim, "alpha", answer(task, b"7")).message


@pytest.mark.parametrize("restarts", [False, True])
def test_setting_the_clock_back_does_not_extend_a_timeout(world, restarts) -> None:
    sim, _ = world
    sim["alpha"].clock_skew_ms = 7_200_000
    task = suspended(sim, timeout_s=10)
    sim["alpha"].clock_skew_ms = 0
    if restarts:
        restart(sim)
    assert show(sim, task)["question"] is not None
    sim.world.run_until(lambda: show(sim, task)["question"] is None, 11 * SECOND)


def test_a_new_task_with_the_same_key_repeats_a_question_only_if_it_timed_out(world) -> None:
    sim, agents = world
    task = suspended(sim, timeout_s=10, key="refund")
    agents.takes = 100 * SECOND
    sim.world.run_until(lambda: show(sim, task)["question"] is None)
    ask(sim, "alpha", TaskStop(task=task["id"]))
    again = suspended(sim, timeout_s=10, key="refund")
    ask(sim, "alpha", answer(again, b"7"))
    ask(sim, "alpha", TaskStop(task=again["id"]))
    assert stored(sim, submit(sim, input=asking(10), key="refund")).value == b"7"


def test_cancelling_a_task_closes_its_question(world) -> None:
    sim, _ = world
    task = suspended(sim)
    assert ask(sim, "alpha", TaskStop(task=task["id"]))["state"] == "CANCELLED"
    restart(sim)
    assert open_questions(sim) == []
    assert "withdrawn" in refused(sim, "alpha", answer(task, b"7")).message
    assert "withdrawn" in refused(sim, "alpha", TaskAnswer(task=task["id"], text="7")).message


def test_questions_are_listed_in_pages_oldest_first(world) -> None:
    sim, _ = world
    ids = [suspended(sim)["id"] for _ in range(3)]
    first = ask(sim, "alpha", ListQuestions(limit=2))
    assert ([one["task"] for one in first["questions"]], first["total"]) == (ids[:2], 3)
    assert (open_questions(sim, after=first["next"]), open_questions(sim, task=ids[1])) == (ids[2:], ids[1:2])


def test_a_suspension_withdraws_the_questions_that_it_does_not_list(world) -> None:
    sim, agents = world
    agents.ends = lambda run: {"value": None, "error": "waits", "lost": True, "suspended": Awaited(("b",))}
    task, run = running(sim, agents, takes_s=2, swarms=("beta",))
    for number, name in enumerate("ab"):
        says(sim, "beta", MessageType.STEP, StepRequest(run, number, name, question=StepQuestion(name)))
    assert "2 open questions" in refused(sim, "alpha", TaskAnswer(task=task["id"], text="x")).message
    sim.world.run(5 * SECOND)
    assert (show(sim, task)["question"]["text"], open_questions(sim), len(agents.runs)) == ("b", [task["id"]], 1)


@pytest.mark.parametrize("name", ["amount", TIMER + "nap"])
def test_a_wait_is_answered_when_its_question_closes(world, name) -> None:
    sim, agents = world
    _, run = running(sim, agents, swarms=("beta",))
    heard = overhear(sim, MessageType.STEP_ANSWER)

    def answers() -> list[tuple[int, bool]]:
        decoded = (cbor.decode_as(body, StepAnswer) for body in heard)
        return [(one.number, one.stored is not None) for one in decoded]

    says(sim, "beta", MessageType.STEP, StepRequest(run, 1, name, subtask=SubtaskRequest("wait")))
    says(sim, "beta", MessageType.STEP, StepRequest(run, 2, name, question=StepQuestion("?", timeout_ms=1000)))
    for _ in range(2):  # the lender resends it
        says(sim, "beta", MessageType.STEP, StepRequest(run, 3, name, subtask=SubtaskRequest("wait")))
    says(sim, "beta", MessageType.STEP, StepRequest(run, 4, name, subtask=SubtaskRequest("wait", "of a call")))
    sim.world.run(SECOND // 2)
    assert answers() == [(1, False), (2, False), (4, False)]
    sim.world.run(SECOND)
    assert answers()[3:] == [(3, True)]


def test_an_agent_that_suspends_without_a_question_does_not_loop_forever(world) -> None:
    sim, agents = world
    agents.ends = lambda run: {"value": None, "error": "waits", "lost": True, "suspended": Awaited(("unasked",))}
    assert wait(sim, submit(sim))["error_code"] == "attempts_lost"


def test_a_lender_cannot_forge_an_answer_or_exceed_the_limits(world) -> None:
    sim, agents = world
    task, run = running(sim, agents, swarms=("beta",))
    heard = overhear(sim, MessageType.STEP_ANSWER)
    requests = [
        StepRequest(run, 0, "forged", result=StepResult(b"true", kind="ask")),
        StepRequest(run, 0, "broken", question=StepQuestion("?", b"[")),
        *(StepRequest(run, 0, f"q{n}", question=StepQuestion("\x1b[2J?")) for n in range(32 + 1)),
    ]
    for request in requests:
        says(sim, "beta", MessageType.STEP, request)
    sim.world.run(SECOND // 10)
    errors = [bool(cbor.decode_as(body, StepAnswer).error) for body in heard]
    assert errors == [True, True, *[False] * 32, True]
    assert show(sim, task)["question"]["text"] == "\\x1b[2J?"


@pytest.mark.long
def test_a_backup_inherits_a_question_and_its_suspended_task() -> None:
    sim, agents = backed(beta=(pool(),))
    task = suspended(sim)
    take_over(sim)
    sim.world.run(5 * SECOND)
    assert len(agents.runs) == 1
    ask(sim, SPARE, answer(task, b"7"))
    assert ask(sim, SPARE, TaskWait(task=task["id"], wait_s=60))["state"] == "DONE"


def test_a_task_does_not_fail_because_its_abandoned_run_was_cancelled(world, monkeypatch) -> None:
    sim, agents = world
    task, run = running(sim, agents, swarms=("beta",))
    tasks = sim["alpha"].machine.services.find(Tasks)
    monkeypatch.setattr(tasks.dispatcher, "dispatch", lambda now, out: None)  # as if the queue were long
    tasks.give_up(tasks._store.active(task["id"]), "the lender stopped responding", sim.world.now, Outbox())
    results = overhear(sim, MessageType.TASK_RESULT)
    sim.world.hear(sim["beta"], sim["alpha"], Channel.MESH, pack(MessageType.TASK_CANCEL, TaskCancel(run=run)))
    sim.world.run(10 * SECOND)
    assert cbor.decode_as(results[0], TaskResult).error_code == "cancelled"
    assert show(sim, task)["state"] == "QUEUED"
