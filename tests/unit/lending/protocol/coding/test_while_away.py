"""A user who was away learns what their turn did, when it ended, and what its agent decided alone."""

from __future__ import annotations

import pytest

from lending.protocol.coding.borrower.conversations.listing import DismissConversation, ShowConversation
from lending.protocol.commands.task_commands import GetAgents, TaskAnswer, TaskEvents, TaskSubmit
from lending.protocol.common.task_events import Answered, Field, Question, ToolEnd, encode
from lending.protocol.effects.agent_io import Lack, RunOutput
from tests.support.borrower import refused
from tests.support.lenders import ask, coder, ended, lenders, restart, shown, start_at, submit, tell
from tests.support.outcomes import mentions, warns
from wire.time import SECOND

REPO = {"repo": True, "files": "ab" * 32}


def emit(sim, agents, *events):
    tell(sim, "beta", RunOutput(run=agents.runs[-1].order.run, lines=tuple(map(encode, events))))


def steps(sim, task, **fields):
    events = ask(sim, "alpha", TaskEvents(task=task["id"], typed=True, **fields))["events"]
    return [event["text"] for event in events if event["kind"] == "tool_end"]


def step(name, output=""):
    return ToolEnd(call=name, text=name, output=output)


@pytest.mark.matrix
@pytest.mark.parametrize(("takes_s", "killed"), [(10, True), (40, True), (40, False)])
def test_steps_outlive_a_restart_of_the_lender(takes_s, killed):
    sim, agents = lenders(beta=coder())
    agents.takes = takes_s * SECOND
    task = submit(sim, **REPO)
    emit(sim, agents, step("seen"))
    sim.world.crash(sim["alpha"])
    emit(sim, agents, step("unseen"))
    sim.world.run(20 * SECOND if killed else 0)
    agents.takes = SECOND
    if killed:
        sim.world.crash(sim["beta"])
    else:
        sim.world.stop(sim["beta"])
    sim.world.start(sim["beta"])
    sim.world.run(2 * SECOND)
    sim.world.start(sim["alpha"])
    assert ended(sim, task)["state"] == "DONE"
    assert steps(sim, task) == ["seen", "unseen"]


@pytest.mark.long
def test_a_turn_has_the_time_at_which_it_ended_at_the_lender():
    sim, _ = lenders(beta=coder())
    task = submit(sim, **REPO)
    sim.world.crash(sim["alpha"])
    sim.world.run(90 * SECOND)
    sim.world.start(sim["alpha"])
    row = ended(sim, task)
    assert 10_000 <= row["ended_ms"] - row["submitted_ms"] < 15_000
    assert row["attempts"][0]["ended_ms"] == row["ended_ms"]
    assert ask(sim, "alpha", ShowConversation(conversation=task["id"]))["updated_ms"] == row["ended_ms"]


@pytest.mark.long
def test_questions_that_nobody_answered_are_kept_until_they_are_read_or_dismissed():
    sim, agents = lenders(beta=coder())
    task = submit(sim, **REPO)
    emit(sim, agents, Question(id="a", text="Which colour?"))
    ask(sim, "alpha", TaskAnswer(task=task["id"], text="blue"))
    form = Question(id="b", text="Please answer", fields=(Field(name="db", text="Which\ndatabase?"),))
    emit(sim, agents, Answered(id="a", text="blue"), form, Answered(id="b"))
    assert "has not ended" in refused(sim, "alpha", DismissConversation(conversation=task["id"])).message
    agents.ends = lambda run: {"heard": ("a",)}
    assert ended(sim, task)["decided_alone"] == ["Which database?"]
    sim.world.run(2 * SECOND)  # the archive has it now
    steps(sim, task)
    assert not shown(sim, task)["read"]
    steps(sim, task, attached=True)
    ask(sim, "alpha", DismissConversation(conversation=task["id"]))
    restart(sim, "alpha")
    row = shown(sim, task)
    assert (row["read"], row["dismissed"]) == (True, True)
    assert not ended(sim, submit(sim, continues=task["id"]))["dismissed"]


@pytest.mark.long
def test_a_conversation_continues_at_the_lender_with_its_tools():
    sim, agents = lenders(beta=coder(), gamma=coder())
    first = ended(sim, start_at(sim, "beta", **REPO))
    unfit = {"value": None, "error": "it lacks uv", "lack": Lack(tools=("uv",))}
    agents.ends = lambda run: unfit if run.host == "beta" else {}
    turn = ended(sim, submit(sim, continues=first["id"], tools=("uv",), **REPO))
    assert (turn["state"], turn["swarm"]) == ("DONE", "gamma")
    assert warns(turn, "conversation_moved", "beta", "project's requirements")
    assert agents.runs[-1].order.state is not None, "it has the history"
    agents.ends = lambda run: unfit
    assert "it lacks uv" in ended(sim, submit(sim, continues=turn["id"], **REPO))["error"]
    assert [run.host for run in agents.runs] == ["beta", "beta", "gamma", "gamma", "beta"]


@pytest.mark.long
def test_a_missing_command_points_to_project_init_unless_the_project_has_settings():
    sim, agents = lenders(beta=coder())
    output = "/bin/bash: line 1: uv: command not found\nsh: 1: pnpm: not found\nHTTP: 404: not found"
    warnings = []
    for settings in ({}, {"tools": ("uv",)}):
        task = submit(sim, **settings, **REPO)
        emit(sim, agents, step("test", output))
        warnings.append(ended(sim, task)["warnings"])
    (warning,), with_settings = warnings
    assert mentions(warning, "not found", "uv, pnpm.")
    assert "`zenmesh project init`" in warning
    assert with_settings == []


@pytest.mark.long
def test_member_without_access_is_told_whom_to_ask():
    sim, _ = lenders(beta=coder(lend_to=("gamma",)))
    message = refused(sim, "alpha", TaskSubmit(type="indexer")).message
    assert mentions(message, "ask beta", "`zenmesh lend indexer --add alpha`")
    assert ask(sim, "alpha", GetAgents())["without_access"] == [{"swarm": "beta", "type": "indexer"}]
    assert ask(sim, "gamma", GetAgents())["without_access"] == []
