"""A task's trace context reaches every attempt, and affects neither its placement nor its identity."""

from __future__ import annotations

import json

import pytest

from lending.protocol.borrower.api.reruns import TaskRetry
from lending.protocol.borrower.records.store import TaskStore
from lending.protocol.borrower.scheduling.queue import requirements_of
from lending.protocol.common.tracing import RunTrace
from lending.protocol.effects.agent_io import StepAsked, SubtaskRequest
from lending.protocol.messages.task_messages import MAX_VALUE
from mesh.protocol.parsing import parse
from tests.support.borrower import ask, pool, running, sim_of, submit, wait
from tests.support.lenders import restart, tell
from tests.support.shared_fleet import shared_fleet
from wire.time import SECOND
from zenmesh.client.tracing import submit_traced

PARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
OTHER = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
POOLS = {"beta": (pool(),), "gamma": (pool("other"),)}


def test_every_attempt_gets_the_context_even_after_a_restart():
    sim, agents = sim_of(POOLS)
    task, _ = running(sim, agents, traceparent=PARENT, tracestate="a=1, b=2")
    assert agents.runs[0].order.trace == RunTrace(PARENT, "a=1,b=2", 1, task["submitted_ms"])
    restart(sim, "alpha")
    restart(sim, "beta")
    sim.world.run_until(lambda: len(agents.runs) == 2)
    second = agents.runs[1].order.trace
    assert (second.traceparent, second.tracestate, second.attempt) == (PARENT, "a=1,b=2", 2)
    assert second.queued_ms > task["submitted_ms"]


def test_a_long_tracestate_is_shortened_instead_of_rejected():
    sim, agents = sim_of(POOLS)
    state = ",".join(["a=1", *(f"k{number}={'x' * 250}" for number in range(31))])
    body = json.dumps({"type": "indexer", "traceparent": PARENT, "tracestate": state, "wait_s": 60})
    ask(sim, "alpha", parse("task/submit", body.encode()))
    assert agents.runs[0].order.trace.tracestate == f"a=1,k0={'x' * 250},k1={'x' * 250}"  # 511 characters


def test_a_shared_task_keeps_the_context_through_a_failover():
    fleet = shared_fleet()
    fleet.agents.takes = 20 * SECOND
    fleet.agents.fails = lambda run: "no" * (run is fleet.agents.runs[0])
    task = fleet.start(traceparent=PARENT, retries=1, swarm=fleet.one)
    fleet.kill_leader()
    assert fleet.wait(task)["state"] == "DONE"
    assert [run.order.trace.traceparent for run in fleet.agents.runs] == [PARENT, PARENT]


def test_a_rerun_continues_the_trace():
    sim, agents = sim_of(POOLS)
    agents.fails = lambda run: "no"
    ask(sim, "alpha", TaskRetry(tasks=(wait(sim, submit(sim, traceparent=PARENT))["id"],)))
    sim.world.run_until(lambda: len(agents.runs) == 2)
    assert agents.runs[1].order.trace.traceparent == PARENT


def test_a_key_refers_to_the_same_task_in_another_trace():
    sim, _ = sim_of(POOLS)
    first, second = (submit(sim, key="order", traceparent=parent) for parent in (PARENT, OTHER))
    assert (second["id"], second["warnings"]) == (first["id"], [])


def test_the_context_adds_no_requirement():
    sim, _ = sim_of(POOLS)
    rows = submit(sim), submit(sim, traceparent=PARENT)
    plain, traced = (sim.node("alpha").services.find(TaskStore).get(row["id"]) for row in rows)
    assert requirements_of(traced)._replace(avoid="") == requirements_of(plain)._replace(avoid="")


@pytest.mark.parametrize(
    "fields",
    [{"traceparent": "x" * 5000}, {"traceparent": PARENT, "input": b'"%s"' % (b"x" * (MAX_VALUE - 2))}],
    ids=["invalid", "no room"],
)
def test_a_task_runs_without_a_context_that_cannot_be_sent(fields):
    sim, agents = sim_of(POOLS)
    assert wait(sim, submit(sim, **fields))["state"] == "DONE"
    assert agents.runs[0].order.trace is None


@pytest.mark.parametrize(("options", "expected"), [(b"", PARENT), (b', "traceparent": "%s"' % OTHER.encode(), OTHER)])
def test_a_subtask_inherits_the_context_unless_it_has_its_own(options, expected):
    sim, agents = sim_of(POOLS)
    running(sim, agents, traceparent=PARENT, subtask_depth=1)
    call = SubtaskRequest("start", "hash", b'{"type": "other"%s}' % options, b"7")
    tell(sim, "beta", StepAsked(run=agents.runs[0].order.run, call=1, name="call", subtask=call))
    sim.world.run(SECOND)
    assert agents.runs[1].order.trace.traceparent == expected


def test_the_client_sends_the_current_context():
    from opentelemetry import trace  # a dependency of the MCP SDK

    sent = []

    def send(fields):
        sent.append(fields.get("traceparent"))
        return {"id": "1"}

    caller = trace.SpanContext(0x4BF92F3577B34DA6A3CE929D0E0E4736, 0x00F067AA0BA902B7, True, trace.TraceFlags(1))
    with trace.use_span(trace.NonRecordingSpan(caller)):
        assert submit_traced(send, {"type": "indexer"}) == {"id": "1"}
    assert sent == [PARENT]
