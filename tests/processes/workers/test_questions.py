"""A worker's question on real nodes: suspension through a chain of calls, faults, and the front ends."""

from __future__ import annotations

import sys

import pytest

import zenmesh
from tests.support.processes import patiently
from tests.support.processes import zenmesh as cli
from zenmesh.testing import Federation

pytestmark = pytest.mark.processes

PATIENCE_S = 60
WORKERS = """
async def triage(task):
    try:
        return await task.call("billing", task.input)
    except BaseException as error:  # as a framework might
        raise RuntimeError("the call failed") from error


def billing(task):
    amount = task.step("assess", lambda: task.say("assessing") or task.input * 2)
    task.save((task.saved or 0) + 1)
    return [amount, task.ask(f"Refund ${amount}?", answer_type=bool), task.saved]
"""
BUSY = """
import asyncio

async def busy(task):
    '''Wait in three ways while a step keeps the task from being suspended. Return how often each was asked.'''
    requests, asked = task._context.requests, []
    send = requests.send

    def counting(op, name, on_answer, **fields):
        if "question" in fields:
            asked.append(name)
        send(op, name, on_answer, **fields)

    async def wait():
        nap = task.sleep_async(1.5, name="nap")
        results = await asyncio.gather(task.ask_async("Go?"), task.receive_async("note"), napped(nap))
        done.set()
        return results[:2]

    async def napped(nap):
        await nap
        task.write("napped")

    requests.send, done = counting, asyncio.Event()
    results, _ = await asyncio.gather(wait(), task.step_async("work", done.wait))
    return results, [asked.count(name) for name in set(asked)]
"""


def test_a_busy_task_does_not_poll_for_an_answer_a_message_or_a_timer(tmp_path, monkeypatch) -> None:
    (tmp_path / "busy_worker.py").write_text(BUSY)
    monkeypatch.syspath_prepend(tmp_path)
    with Federation("shop", "team") as federation:
        federation["team"].lend("busy", worker="busy_worker:busy")
        task = federation["shop"].submit("busy")
        assert next(task.stream(PATIENCE_S)) == "napped"
        task.answer(task.wait_for_question(PATIENCE_S)["id"], value="yes")
        task.send("note", "hello")
        # One request opens each wait, and one reads its outcome.
        assert (task.result(PATIENCE_S), task.info["attempt"]) == ([["yes", "hello"], [2, 2, 2]], 1)


def test_an_answer_without_an_id_applies_only_to_the_question_that_its_sender_saw(tmp_path, monkeypatch) -> None:
    (tmp_path / "asking.py").write_text("def desk(task): return [task.ask(one, answer_type=bool) for one in 'abcd']")
    monkeypatch.syspath_prepend(tmp_path)
    with Federation("shop") as federation:
        shop = federation["shop"]
        shop.lend("desk", worker="asking:desk")
        task = shop.submit("desk")
        slow, yes = (
            shop.task(task.id),
            ("task", "answer", task.id, "yes", "--home", str(federation.directory / "shop")),
        )
        slow.wait_for_question(PATIENCE_S)
        cli(*yes)
        assert task.wait_for_question(PATIENCE_S)["text"] == "b"
        assert "--question" in cli(*yes, check=False).err
        slow.answer(value=True)  # a repetition
        with pytest.raises(zenmesh.Rejected, match="earlier question"):
            shop.task(task.id).answer(value=True)
        task.answer(value=False, key="event")
        assert next(task.stream(PATIENCE_S, waiting=True)).question["text"] == "c"
        task.answer(value=False, key="event")  # a repetition
        task.answer(value=True)
        federation.wait_for(task.questions)
        task.answer(value=False)
        assert task.result(PATIENCE_S) == [True, False, True, False]


def test_a_subtask_and_its_caller_wait_without_slots_across_crashes(tmp_path, monkeypatch) -> None:
    (tmp_path / "refunds.py").write_text(WORKERS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    with Federation("shop", "team", "spare") as federation:
        shop, home = federation["shop"], ("--home", str(federation.directory / "shop"))
        for name in ("triage", "billing"):
            federation["team"].lend(name, worker=f"refunds:{name}")
        # Each pool has one slot, so the second question opens only if both tasks of the first have freed theirs.
        first, second = tasks = [
            shop.submit("triage", amount, subtask_depth=1, key=key) for amount, key in ((75, "ticket/75"), (10, None))
        ]
        assert [task.wait_for_question(PATIENCE_S)["text"] for task in tasks] == ["Refund $150?", "Refund $20?"]
        assert any(
            {row["reason_code"] for row in shop.tasks()} == {"waits_for_answer"} for _ in patiently(PATIENCE_S)
        )

        for name in ("triage", "billing"):
            federation["spare"].lend(name, worker=f"refunds:{name}")
        federation.kill("team")
        federation.kill("shop").undo()

        (question,) = first.questions()
        assert question["id"] in cli("status", *home).out
        listed = cli("task", "questions", *home).out
        assert ("Refund $20?" in listed, "ticket/75" in listed) == (True, True)
        assert {one["text"]: one["key"] for one in shop.questions()} == {
            "Refund $150?": "ticket/75",
            "Refund $20?": None,
        }
        assert "expected yes or no" in cli("task", "answer", first.id, "maybe", *home, check=False).error(2)
        cli("task", "answer", first.id, "yes", *home)
        second.answer(value=False)
        assert [task.result(PATIENCE_S) for task in tasks] == [[150, True, 2], [20, False, 2]]
        assert [event.text for event in shop.task(question["task"]).events()].count("assessing") == 1
        with pytest.raises(zenmesh.Rejected, match="already been answered"):
            first.answer(question["id"], value=False)
    sys.modules.pop("refunds", None)
