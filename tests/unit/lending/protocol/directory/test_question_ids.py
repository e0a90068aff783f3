"""A question has an ID for waiting and cancelling, a retry is paid once, and a new context makes a new question."""

from __future__ import annotations

import msgspec
import pytest

from lending.protocol.coding.borrower.conversations.listing import ShowConversation
from lending.protocol.coding.borrower.conversations.rewinding import RewindConversation
from lending.protocol.coding.directory.asking import MAX_ANSWER, AskProject, CancelQuestion, WaitForAnswer
from lending.protocol.commands.task_commands import TaskStop
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import AnswerCall, ProjectSeen, RunCall
from lending.protocol.effects.call_io import ForTask
from lending.protocol.messages.task_messages import TaskProgress
from mesh.protocol.outbox import Outbox
from tests.support.borrower import ask, name_of, refused, restart, says, show, sim_of, submit
from tests.support.lenders import tell
from tests.unit.lending.protocol.directory.test_project_questions import Turn, project
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.codes import Code, code_in


def ids(turn, *texts):
    return [turn.ask(text)["task"] for text in texts]


def test_a_question_can_be_awaited_and_cancelled_only_by_its_conversation():
    turn = Turn({"beta": (project("web", count=2),), "gamma": (project(),)}, type="web", ask=("api",))
    turn.agents.takes = 3 * SECOND
    first = turn.ask("One?", wait_s=0)["task"]
    assert first in turn.ask("Two?", wait_s=0)["text"]
    assert turn.call(CancelQuestion(question=first))["state"] == "failed"
    assert show(turn.sim, {"id": first})["state"] == "CANCELLED"
    again = turn.ask("One?", wait_s=0)["task"]
    assert again != first
    assert turn.call(WaitForAnswer(question=again, wait_s=0))["state"] == "waiting"
    assert turn.call(WaitForAnswer(question=again))["state"] == "answered"
    assert turn.call(CancelQuestion(question=again))["state"] == "answered"
    earlier = turn.task["id"]
    turn.begin(type="web", ask=("api",))
    for operation in WaitForAnswer(question=again), CancelQuestion(question=again), CancelQuestion(question=earlier):
        failure = refused(turn.sim, "alpha", ForTask(run=turn.run, operation=operation))
        assert code_in(failure.message) == Code.UNKNOWN_TASK


@pytest.mark.long
def test_a_question_is_cancelled_when_its_heartbeats_stop():
    sim, agents = sim_of({"gamma": (project(),)})
    agents.takes = 100 * SECOND
    question = ask(sim, "alpha", AskProject(project="api", text="How?", wait_s=0))["task"]
    for _ in range(3):
        assert ask(sim, "alpha", CancelQuestion(question=question, after_s=2))["state"] == "waiting"
        sim.world.run(SECOND)
    sim.world.run(2 * SECOND)
    assert show(sim, {"id": question})["state"] == "CANCELLED"


@pytest.mark.long
def test_the_same_text_is_a_new_question_in_a_new_context_but_not_in_a_retry():
    turn, texts = Turn(ask=("api",)), ("Orders?", "Why?", "Why?", "Prices?", "Why?")
    tell(turn.sim, "gamma", ProjectSeen(type="api", commit="c" * 40))
    first = ids(turn, *texts)
    assert [first.index(one) for one in first] == [0, 1, 1, 3, 4]
    turn.agents.takes = 1000 * SECOND
    restart(turn.sim, "beta")
    turn.sim.world.run(15 * SECOND)
    turn.run, turn.agents.takes = name_of(turn.agents.runs[-1]), SECOND // 10
    assert ids(turn, *texts) == first
    assert not set(ids(turn, "Taxes?", "Why?")) & set(first)
    latest = turn.ask("Why?")["task"]
    turn.next()
    assert turn.ask("Why?")["task"] != latest


@pytest.mark.long
@pytest.mark.parametrize("commit", ["c" * 40, "d" * 40])
def test_a_rewound_turn_is_answered_for_free_unless_the_project_has_changed(commit):
    turn = Turn(ask=("api",))
    tell(turn.sim, "gamma", ProjectSeen(type="api", commit="c" * 40))
    start = turn.task
    turn.next()
    first = turn.ask()["task"]
    ask(turn.sim, "alpha", TaskStop(task=turn.task["id"]))
    tell(turn.sim, "gamma", ProjectSeen(type="api", commit=commit))
    turn.sim.world.run(SECOND)
    turn.begin(type=None, continues=ask(turn.sim, "alpha", RewindConversation(task=start["id"]))["id"])
    assert (turn.ask()["task"] == first) == (commit == "c" * 40)


def test_a_client_that_repeats_an_older_text_asks_a_new_question():
    sim, _ = sim_of({"gamma": (project(),)})
    tell(sim, "gamma", ProjectSeen(type="api", commit="c" * 40))
    asked = [ask(sim, "alpha", AskProject(project="api", text=text))["task"] for text in "AABA"]
    assert [asked.index(one) for one in asked] == [0, 0, 2, 3]


def test_failed_questions_count_towards_the_limit_of_a_session():
    sim, agents = sim_of({"gamma": (project(),)})
    agents.takes, agents.fails = 2 * SECOND, lambda run: "the model refused"
    for text, left in ("One?", 1_000_000), ("Two?", 500_000):
        question = ask(sim, "alpha", AskProject(project="api", text=text, wait_s=1, conversation_usd=1))["task"]
        assert agents.runs[-1].order.max_micro_usd == left
        usage = Usage(1000, priced_tokens=1000, micro_usd=500_000)
        says(sim, "gamma", MessageType.TASK_PROGRESS, TaskProgress(name_of(agents.runs[-1]), 0, "", usage))
        assert ask(sim, "alpha", WaitForAnswer(question=question))["state"] == "failed"
    failure = refused(sim, "alpha", AskProject(project="api", text="Three?", conversation_usd=1))
    assert code_in(failure.message) == Code.CONVERSATION_LIMIT


def test_a_truncated_answer_says_so():
    sim, agents = sim_of({"gamma": (project(),)})
    for size in MAX_ANSWER, MAX_ANSWER + 1:
        agents.work = lambda run, size=size: msgspec.json.encode("x" * size)
        answer = ask(sim, "alpha", AskProject(project="api", text=f"{size}?"))
        assert answer["truncated"] == ("truncated" in answer["text"]) == (size > MAX_ANSWER)


@pytest.mark.long
def test_the_lender_fails_a_question_but_not_other_calls_while_the_borrower_is_offline(monkeypatch):
    turn, answers, add = Turn(ask=("api",), memory_prefix="job/"), [], Outbox.add

    def record(out, effect):
        if isinstance(order := getattr(effect, "order", None), AnswerCall):
            answers.append((order.call, order.error_code))
        add(out, effect)

    monkeypatch.setattr(Outbox, "add", record)
    turn.sim.world.crash(turn.sim["alpha"])
    for number, operation in enumerate(("shared/list", "project/ask")):
        tell(
            turn.sim, "beta", RunCall(run=turn.agents.runs[0].order.run, call=number, operation=operation, body=b"{}")
        )
    turn.sim.world.run(10 * SECOND)
    assert answers == [(1, Code.BORROWER_OFFLINE)]


def test_a_chat_can_follow_a_question_before_it_is_answered():
    sim, _ = sim_of({"gamma": (project(),)})
    task = submit(sim, type="api", data=b"How?", read_only=True)
    assert [one["id"] for one in ask(sim, "alpha", ShowConversation(conversation=task["id"]))["turns"]] == [
        task["id"]
    ]
