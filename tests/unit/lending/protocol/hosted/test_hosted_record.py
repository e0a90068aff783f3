"""What the owner of a hosted agent sees: who asked, who answered, and whom a question waits for."""

import pytest

from frontends.cli.work.task_text import show_task, show_tasks
from lending.protocol.borrower.api.tree import ShowTree
from lending.protocol.borrower.questions.service import ListQuestions
from lending.protocol.commands.task_commands import TaskAnswer, TaskList, TaskWait
from lending.protocol.effects.agent_io import RunProgress
from lending.protocol.effects.notify_io import Notify, NotifyConfigured, notification
from lending.protocol.lender.audit.history import LentList, LentStop
from tests.support.borrower import refused, submit, wait
from tests.support.hosting import World, hosted
from tests.support.lenders import ask, tell

HOSTILE = "\x1b]0;x\x07\x9b2J\u202e\nforged <b>"


@pytest.fixture
def notified(monkeypatch) -> list[Notify]:
    sent: list[Notify] = []

    def record(*arguments):
        sent.append(notification(*arguments))
        return sent[-1]

    monkeypatch.setattr("lending.protocol.borrower.monitoring.notifications.notification", record)
    return sent


def questions(world, at="beta", **fields):
    return [one["text"] for one in ask(world.sim, at, ListQuestions(**fields))["questions"]]


def shown(world, task, capsys, at="beta"):
    show_task({**world.show(task, at), "tree": ask(world.sim, at, ShowTree(task=task["id"]))})
    return [" ".join(line.split()) for line in capsys.readouterr().out.split("\n")]


def test_the_record_says_who_answered_and_a_caller_cannot_pass_for_the_owners_staff(capsys):
    world = World()
    task, run = world.start(takes_s=5, key="order/7", user="u1")
    world.ask(run, "Account?", to_caller=True)
    world.ask(run, "Approve?")
    (own,) = world.tasks()
    ask(world.sim, "beta", TaskAnswer(task=own["id"], value=b"1", user="alice"))
    ask(world.sim, "alpha", TaskAnswer(task=task["id"], value=b"2", user="alice at beta"))
    assert wait(world.sim, task)["state"] == "DONE"

    entries = ask(world.sim, "beta", ShowTree(task=own["id"]))["entries"]
    assert {one["name"]: (one["result"], one["answered_by"]) for one in entries if one["kind"] == "question"} == {
        "Approve?": ("1", {"swarm": "beta", "user": "alice", "is_caller": False}),
        "Account?": ("2", {"swarm": "alpha", "user": "alice at beta", "is_caller": True}),
    }
    lines = shown(world, own, capsys)
    assert {"caller alpha", "user 'u1', as claimed by alpha", "caller's key order/7"} <= set(lines)
    assert [line[line.index("answer from") :] for line in lines if "answer from" in line] == [
        "answer from the caller alpha (as 'alice at beta'): 2",
        "answer from alice at beta: 1",
    ]
    at_caller = "\n".join(shown(world, task, capsys, "alpha"))
    assert "hosted by beta" in at_caller
    assert "Approve?" not in at_caller


def test_a_question_for_the_caller_does_not_wait_for_the_owner(notified):
    world = World()
    tell(world.sim, "beta", NotifyConfigured(notifies=True))
    _, run = world.start(takes_s=5)
    world.ask(run, "Account?", to_caller=True)
    world.suspend(run, "Account?")
    (own,) = world.tasks()
    assert (own["question"], own["reason_code"], notified) == (None, "waits_for_caller", [])
    assert (questions(world), questions(world, for_callers=True)) == ([], ["Account?"])
    assert questions(world, "alpha") == ["Account?"]
    failure = refused(world.sim, "beta", TaskAnswer(task=own["id"], value=b"1"))
    assert "waits for an answer from its caller" in failure.message


def test_the_owner_is_notified_only_of_its_own_question_and_without_the_callers_text(notified):
    world = World()
    tell(world.sim, "beta", NotifyConfigured(notifies=True))
    task, run = world.start(takes_s=10, input=b'"call 555-0100"')
    world.ask(run, "Account?", to_caller=True)
    world.ask(run, "Approve?")
    assert wait(world.sim, task)["state"] == "DONE"
    (own,) = world.tasks()
    assert [one.message for one in notified] == [f"A request from alpha: zenmesh task show {own['id'][:8]}"]


def test_requests_are_listed_by_caller_and_by_its_keys():
    world, long = World(), "order/" + "9" * 120
    for caller, key in (
        ("alpha", "order/1"),
        ("alpha", long),
        ("alpha", "other"),
        ("gamma", "order/1"),
        ("beta", "x"),
    ):
        ask(world.sim, caller, TaskWait(task=submit(world.sim, caller, key=key)["id"], wait_s=60))

    def listed(**fields):
        return [(one["caller"], one["caller_key"]) for one in ask(world.sim, "beta", TaskList(**fields))["tasks"]]

    assert listed(caller="gamma") == [("gamma", "order/1")]
    assert listed(caller="alpha", key_prefix="order/") == [("alpha", "order/1"), ("alpha", long)]
    assert listed(caller="alpha", key=long) == [("alpha", long)]
    assert listed(caller="nobody") == listed(caller="beta") == []


def test_text_from_the_other_swarm_stays_text_in_a_terminal(capsys):
    world = World()
    world.agents.ends = lambda run: {"value": None, "error": HOSTILE, "shows_error": True}
    task, run = world.start(takes_s=5, key=HOSTILE, user="\u202eu\u2028", data=HOSTILE.encode(), retries=0)
    world.ask(run, "Account?", to_caller=True)
    ask(world.sim, "alpha", TaskAnswer(task=task["id"], value=b"2", user="\u202eu\u2028"))
    tell(world.sim, "beta", RunProgress(run=run.order.run, permille=1, note=HOSTILE))
    for seconds in (1, 10):
        world.run(seconds)
        for at in ("alpha", "beta"):
            show_tasks({"tasks": world.tasks(at)}, filtered=False)
            lines = shown(world, world.tasks(at)[0], capsys, at)
            assert any("forged" in line for line in lines)
            assert all(line.isprintable() for line in lines)
    assert "forged" in world.show(task)["error"]


def test_the_lending_history_names_the_caller():
    world = World(beta=(hosted(model_api="openai"),))
    task, run = world.start()

    def borrowers(swarm: str | None) -> list[str]:
        return [one["borrower"] for one in ask(world.sim, "beta", LentList(swarm=swarm))["runs"]]

    assert [borrowers(swarm) for swarm in (None, "alpha", "beta")] == [["alpha"], ["alpha"], []]
    assert ask(world.sim, "beta", LentStop(task=run.order.task, swarm="alpha"))["borrower"] == "alpha"
    wait(world.sim, task)
    world.sim.restart("beta")
    assert [borrowers(swarm) for swarm in (None, "alpha", "beta")] == [["alpha"], ["alpha"], []]
