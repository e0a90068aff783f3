"""A node with a notify command tells its owner of ended turns and plans, and keeps a question open for him."""

from __future__ import annotations

import json

import msgspec
import pytest

from chaos.scenarios.actions import Ask
from lending.protocol.commands.plan_commands import PlanStep, RunPlan
from lending.protocol.commands.task_commands import (
    TaskAnswer,
    TaskItem,
    TaskOptions,
    TaskSay,
    TaskStop,
    TaskSubmitMany,
)
from lending.protocol.common.task_events import Answered, Question, encode
from lending.protocol.effects.agent_io import RunOutput
from lending.protocol.effects.notify_io import Notify, NotifyConfigured
from tests.support.lenders import ask, coder, ended, lenders, shown, submit, tell
from wire.time import SECOND

TURN = {"repo": True, "files": "ab" * 32, "data": b"fix\nthe login\x1b"}


@pytest.fixture
def world():
    """Return the federation, its agents, and the list of the documents that alpha's command gets."""
    sim, agents = lenders(beta=coder())
    documents, instruct = [], sim.world.instruct

    def take(host, order):
        if isinstance(order, Notify):
            documents.append(json.loads(order.document))
        else:
            instruct(host, order)

    sim.world.instruct = take
    tell(sim, "alpha", NotifyConfigured(True))
    return sim, agents, documents


def events(documents):
    return [one["event"] for one in documents]


def test_an_end_of_turn_notification_omits_text_written_by_others(world):
    sim, agents, documents = world
    first = ended(sim, submit(sim, **TURN))
    agents.fails = lambda run: "<a href='http://evil.test'>log in</a>"
    second = ended(sim, ask(sim, "alpha", TaskSay(task=first["id"], text="go on")))
    assert [(one["event"], one["id"], one["title"]) for one in documents] == [
        ("turn", first["id"], "zenmesh: indexer at beta has finished"),
        ("turn", second["id"], "zenmesh: indexer at beta has failed"),
    ]
    assert {one["message"] for one in documents} == {f'"fix the login?": zenmesh chat --resume {first["id"][:8]}'}
    assert (documents[0]["result"], documents[1]["error"]) == (first["result"], second["error"])


def test_prompt_cannot_inject_markup_or_escape_sequences(world):
    sim, _, documents = world
    ended(sim, submit(sim, **TURN | {"data": rb"use Vec<u8> && strip \0"}))
    assert documents[0]["message"].startswith('"use Vec\uff1cu8\uff1e \uff06\uff06 strip \uff3c0": zenmesh chat')


@pytest.mark.long
def test_best_of_task_notifies_once_and_its_attempts_do_not(world):
    sim, agents, documents = world
    agents.fails = lambda run: "no"
    task = ended(sim, submit(sim, **TURN, best_of=3, check="true"))
    assert len(agents.runs) >= 3
    assert [one["id"] for one in documents] == [task["id"]]


@pytest.mark.long
def test_no_notification_for_a_cancel_a_batch_or_a_node_without_a_command(world):
    sim, _, documents = world
    ask(sim, "alpha", TaskStop(task=submit(sim, **TURN)["id"]))
    (item,) = ask(sim, "alpha", TaskSubmitMany(type="indexer", items=(TaskItem(),)))["tasks"]
    assert ended(sim, item)["state"] == "DONE"
    tell(sim, "alpha", NotifyConfigured(False))
    assert ended(sim, submit(sim, **TURN))["state"] == "DONE"
    assert documents == []


@pytest.mark.long
@pytest.mark.parametrize(("plan", "event"), [(False, "question"), (True, "approval")])
def test_a_question_still_waits_long_after_the_chat_was_closed(world, plan, event):
    sim, agents, documents = world
    agents.asks, agents.takes = True, 90 * SECOND
    task = submit(sim, **TURN, attached=True, plan=plan)
    sim.world.run(200 * SECOND)
    assert events(documents) == [event]
    assert documents[0]["question"] == shown(sim, task)["question"] is not None
    ask(sim, "alpha", TaskAnswer(task=task["id"], approve=True) if plan else TaskAnswer(task=task["id"], text="red"))
    assert ended(sim, task)["state"] == "DONE"
    assert events(documents) == [event, "turn"]


@pytest.mark.long
def test_unattended_turn_does_not_wait_for_approval(world):
    sim, agents, documents = world
    agents.asks = True
    assert ended(sim, submit(sim, **TURN, plan=True))["state"] == "DONE"
    assert events(documents) == ["approval"]


@pytest.mark.long
def test_a_lender_cannot_flood_the_owner_with_questions(world):
    sim, agents, documents = world
    agents.takes = 60 * SECOND
    submit(sim, **TURN)

    def says(*said):
        tell(sim, "beta", RunOutput(run=agents.runs[-1].order.run, lines=tuple(map(encode, said))))

    says(Question(id="closed", text="?"))
    says(Answered(id="closed"))
    sim.world.run(5 * SECOND)
    assert documents == []
    for number in range(5):
        says(Question(id=str(number), text="?"))
        sim.world.run(5 * SECOND)
    assert events(documents) == ["question"]


@pytest.mark.long
def test_plan_notifies_once_and_its_steps_do_not(world):
    sim, agents, documents = world
    agents.fails = lambda run: "no" * (run.order.input == b"b")
    options = TaskOptions(type="indexer", repo=True, files="ab" * 32)
    steps = tuple(PlanStep(name=name, text=name, options=options) for name in "ab")
    ask(sim, "alpha", RunPlan(name="shop", steps=steps))
    sim.world.run(40 * SECOND)
    assert [(one["event"], one["title"], one["counts"]) for one in documents] == [
        ("plan", "zenmesh: the plan shop has failed", {"DONE": 1, "FAILED": 1})
    ]


def test_a_workers_question_notifies_once_without_an_attached_client(world):
    sim, _, documents = world
    task = submit(sim, input=msgspec.json.encode(Ask(at_ms=0, host="alpha")))
    sim.world.run(10 * SECOND)
    assert [(one["event"], one["id"], one["question"]["text"]) for one in documents] == [
        ("question", task["id"], "How much?")
    ]
