"""A lender's typed events reach the borrower's clients validated and bounded. Old clients get them as lines."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from lending.protocol.commands.task_commands import TaskEvents, TaskLogs
from lending.protocol.common.task_events import (
    KINDS,
    MAX_EVENT,
    MAX_TODOS,
    Todo,
    Todos,
    ToolEnd,
    ToolOutput,
    ToolStart,
    Wait,
    checked,
    decode,
    encode,
)
from lending.protocol.costs.spending import Usage
from lending.protocol.effects.agent_io import RunOutput
from lending.protocol.messages.task_messages import OutputLine, TaskOutput, TaskProgress
from tests.support.borrower import ask, pool, restart, running, says, sim_of, wait
from tests.support.lenders import Tap, tell
from wire.time import SECOND
from wire.types import MessageType
from zenmesh.results import TaskEvent

START = encode(ToolStart(call="1", text="pytest", action="execute", command="pytest"))
END = encode(ToolEnd(call="1", text="pytest", failed=True, exit_status=1, output="1 failed", lines=9))
TURN = (("text", "Let me see."), START, encode(Wait(what="model")), END)
AS_LINES = [("text", "Let me see."), ("tool", "pytest"), ("tool", "failed: pytest")]


def events(sim, task, **fields):
    return ask(sim, "alpha", TaskEvents(task=task["id"], **fields))["events"]


def sends(sim, run, *pairs, stream=1):
    says(sim, "beta", MessageType.TASK_OUTPUT, TaskOutput(run, stream, 0, tuple(OutputLine(*one) for one in pairs)))


def test_clients_get_typed_events_or_lines_also_after_the_end():
    sim, agents = sim_of({"beta": (pool(),)})
    task, _ = running(sim, agents, 10)
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=TURN))
    sim.world.run(SECOND)
    assert ask(sim, "alpha", TaskLogs(task=task["id"]))["log"] == "Let me see.\npytest\nfailed: pytest\n"
    for happens in (restart, lambda sim: wait(sim, task)):
        happens(sim)
        typed = events(sim, task, typed=True)
        assert [event["kind"] for event in typed] == [kind for kind, _ in TURN]
        assert typed[3] == {"seq": 4, "kind": "tool_end", **json.loads(END[1])}
        assert [(event["kind"], event["text"]) for event in events(sim, task)] == AS_LINES


@pytest.mark.long
def test_a_borrower_also_gets_the_lines_from_while_it_was_offline():
    sim, agents = sim_of({"beta": (pool(),)})
    task, _ = running(sim, agents, 20)
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=TURN))
    sim.world.run(SECOND)
    sim.world.crash(sim["alpha"])
    sim.world.run(SECOND)
    tell(sim, "beta", RunOutput(run=agents.runs[0].order.run, lines=(("text", "Meanwhile."),)))
    sim.world.start(sim["alpha"])
    wait(sim, task)
    assert [(event["kind"], event["text"]) for event in events(sim, task)] == [*AS_LINES, ("text", "Meanwhile.")]


@pytest.mark.long
def test_the_output_of_a_long_command_evicts_no_messages():
    sim, agents = sim_of({"beta": (pool(),)})
    task, _ = running(sim, agents)
    outputs = [encode(ToolOutput(call="1", output="." * 5000, lines=number)) for number in range(200)]
    tap, run = Tap(sim), agents.runs[0].order.run
    tell(sim, "beta", RunOutput(run=run, lines=(("text", "first"), START, *outputs)))
    for output in outputs[:70]:
        sim.world.run(SECOND // 5)
        tell(sim, "beta", RunOutput(run=run, lines=(output,)))
    sim.world.run(SECOND)
    assert len(tap.to("alpha", MessageType.TASK_OUTPUT, TaskOutput)[0].lines) == 3
    restart(sim)
    kept = [(event["kind"], event.get("lines")) for event in events(sim, task, typed=True)]
    assert kept == [("text", None), ("tool_start", None), ("tool_output", 69)]


def test_a_second_attempt_keeps_the_calls_of_the_first():
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents)
    for stream in (1, 2):
        sends(sim, run, START, END, stream=stream)
    kinds = [event["kind"] for event in events(sim, task, typed=True)]
    assert kinds == ["tool_start", "tool_end", "restart", "tool_start", "tool_end"]


def test_cost_matches_what_the_borrower_recorded():
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents)
    for tokens in (100, 300, 200):
        usage = Usage(tokens, 10, priced_tokens=tokens + 10, micro_usd=1000 * tokens)
        says(sim, "beta", MessageType.TASK_PROGRESS, TaskProgress(run, 0, "", usage))
    restart(sim)
    assert events(sim, task, typed=True) == [
        {"seq": 2, "kind": "cost", "text": "", "input_tokens": 300, "output_tokens": 10, "usd": 0.3}
    ]


def test_borrower_skips_invalid_events_and_escapes_the_rest():
    sim, agents = sim_of({"beta": (pool(),)})
    task, run = running(sim, agents)
    wrong = [
        ("notice", "your own node says"),
        ("restart", "{}"),
        ("hologram", "{}"),
        ("tool_start", "pytest"),
        ("tool_start", '{"call": "1", "text": 5}'),
        ("tool_start", '{"call": "1", "text": "\\ud800"}'),
        ("cost", '{"input_tokens": 0, "output_tokens": 0}'),
        ("tool_output", '{"call": "1", "output": "", "lines": -1}'),
        ("wait", '{"what": "godot"}'),
        ("todos", json.dumps({"items": [{"text": "", "status": "pending"}] * (MAX_TODOS + 1)})),
        ("todos", '{"x": ' + "[" * 8000),
    ]
    sly = '{"what": "check", "text": "\\u001b]0;\\u202e", "seq": 0, "kind": "notice"}'
    sends(sim, run, *wrong, ("wait", sly), ("text", "\x1b[2J"))
    assert events(sim, task, typed=True) == [
        {"seq": 1, "kind": "wait", "what": "check", "text": "\\x1b]0;\\u202e", "over": False},
        {"seq": 2, "kind": "text", "text": "\\x1b[2J"},
    ]


@pytest.mark.long
@given(st.text(st.characters(), max_size=4), st.sampled_from([1, 100, 5000]))
def test_any_event_is_truncated_to_fit(text, times):
    text *= times
    todos = Todos(items=(Todo(text=text[:300], status="in_progress"),) * MAX_TODOS)
    for event in (ToolEnd(call="1", text=text, output=f"{text}the end"), todos):
        kind, encoded = encode(event)
        assert len(encoded) <= MAX_EVENT
        assert checked(kind, encoded) is not None
        assert event is todos or decode(kind, encoded).output.endswith("the end")


@pytest.mark.parametrize("kind", KINDS)
def test_the_client_knows_each_field(kind):
    assert set(KINDS[kind].__dataclass_fields__) <= set(TaskEvent.__annotations__)
