"""Traces of real nodes and workers, as an OTLP receiver gets them. `../test_tracing.py` runs these cases.

The batch processor's own schedule is disabled, so a worker's span arrives only if zenmesh flushes it.
"""

import asyncio
import os
import threading
import time
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import telemetry
from opentelemetry import trace
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

import zenmesh

PATIENCE_S = 90
ERROR = 2  # the status code in OTLP
tracer = trace.get_tracer("cases")


@dataclass
class Span:
    name: str
    id: bytes
    parent: bytes
    trace: int
    state: str
    failed: bool
    start_ns: int
    end_ns: int
    attributes: dict


class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    spans: list[Span] = []  # noqa: RUF012
    bodies: list[bytes] = []  # noqa: RUF012

    def do_POST(self):
        self.bodies.append(body := self.rfile.read(int(self.headers["content-length"])))
        resources = ExportTraceServiceRequest.FromString(body).resource_spans
        for one in (span for resource in resources for scope in resource.scope_spans for span in scope.spans):
            values = {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in one.attributes}
            ids = one.span_id, one.parent_span_id, int.from_bytes(one.trace_id), one.trace_state
            times = one.start_time_unix_nano, one.end_time_unix_nano
            self.spans.append(Span(one.name, *ids, one.status.code == ERROR, *times, values))
        self.send_response(200)
        self.send_header("content-length", "0")
        self.end_headers()

    def log_message(self, *arguments):
        pass


@pytest.fixture(scope="module")
def mesh():
    with ThreadingHTTPServer(("127.0.0.1", 4318), Receiver) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        with zenmesh.LocalFederation("front", "support", "billing") as federation:
            yield federation
        telemetry.provider.shutdown()
        server.shutdown()
    assert not any(b"SECRET" in body for body in Receiver.bodies)


@cache
def lend(node, worker: str) -> None:
    variables = [name for name in os.environ if name.startswith("OTEL_")]
    node.lend(worker, f"traced_workers:{worker}", closed=True, env=variables, allow_hosts=["localhost:4318"])


def until(condition) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


class Trace:
    """The spans below a new span named "request"."""

    def __init__(self, span) -> None:
        self._id = span.get_span_context().trace_id

    def spans(self, name: str = "") -> list[Span]:
        telemetry.provider.force_flush()
        found = (span for span in Receiver.spans if span.trace == self._id and name in ("", span.name))
        return sorted(found, key=lambda span: (span.start_ns, span.end_ns))

    def outline(self, last: str) -> list[str]:
        """Wait for the span `last`, assert that the trace is connected, and return its indented names."""
        until(lambda: self.spans(last))
        spans = self.spans()

        def below(parent: bytes, depth: int):
            for span in (span for span in spans if span.parent == parent):
                outcome = span.attributes.get("zenmesh.attempt.outcome")
                yield "  " * depth + span.name + (f": {outcome}" if outcome else "")
                yield from below(span.id, depth + 1)

        lines = list(below(self.spans("request")[0].parent, 0))
        assert len(lines) == len(spans), f"some spans have no parent: {spans}"
        return lines


@contextmanager
def request(**headers):
    with tracer.start_as_current_span("request", TraceContextTextMapPropagator().extract(headers)) as span:
        yield Trace(span)


def one_attempt(type_: str, outcome: str = "done") -> list[str]:
    return ["request", f"  submit {type_}", f"    queue {type_}", f"    run {type_}: {outcome}", "      own work"]


def test_one_trace_crosses_three_nodes_and_a_retry(mesh):
    lend(mesh["support"], "support")
    lend(mesh["billing"], "billing")
    parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    with request(traceparent=parent, tracestate="rojo=00f067aa0ba902b7,congo=t61rcWkgMzE") as traced:
        task = mesh["front"].submit("support", "SECRET ticket", subtask_depth=1)
        assert "SECRET amount" in task.result(PATIENCE_S)
    assert traced.outline("run support") == [
        "request",
        "  submit support",
        "    queue support",
        "    run support: done",
        "      invoke_agent assistant",
        "        chat test",
        "          step",
        "        execute_tool refund",
        "          step",
        "            call billing",
        "              queue billing",
        "              run billing: failed",
        "                step",
        "                  own work",
        "              queue billing",
        "              run billing: done",
        "                step",
        "        chat test",
        "          step",
    ]
    assert {span.state for span in traced.spans()} == {"rojo=00f067aa0ba902b7,congo=t61rcWkgMzE"}
    first, second = traced.spans("run billing")
    assert (first.failed, first.attributes["error.type"], second.failed) == (True, "ValueError", False)
    assert [span.attributes["zenmesh.task.attempt"] for span in (first, second)] == [1, 2]
    steps = [
        (one.attributes["zenmesh.step.name"], one.attributes["zenmesh.step.replayed"]) for one in traced.spans("step")
    ]
    assert [is_replayed for name, is_replayed in steps if name == "assess"] == [False, True]
    assert first.end_ns <= traced.spans("queue billing")[1].start_ns
    assert traced.spans("run support")[0].attributes["zenmesh.task.id"] == task.id


def test_concurrent_tasks_keep_their_own_traces(mesh):
    lend(mesh["support"], "shared")

    async def run_one(node):
        with request() as traced:
            await (task := await node.submit("shared", "SECRET meet 10")).result(PATIENCE_S)
        return task.id, traced

    async def run_all():
        async with zenmesh.AsyncClient(mesh.directory / "front") as node:
            return await asyncio.gather(*(run_one(node) for _ in range(10)))

    for id_, traced in asyncio.run(run_all()):
        assert traced.outline("run shared") == one_attempt("shared")
        assert traced.spans("own work")[0].attributes["task"] == id_


@pytest.mark.parametrize("worker", ["plain", "returns_awaitable", "in_trio"])
def test_consecutive_tasks_of_a_process_keep_their_own_traces(mesh, worker):
    lend(mesh["billing"], worker)
    for action, outcome in (("return", "done"), ("unencodable", "failed"), ("return", "done")):
        with request() as traced:
            mesh["front"].submit(worker, f"SECRET {action}").wait(PATIENCE_S)
        assert traced.outline(f"run {worker}") == one_attempt(worker, outcome)


def test_a_suspended_task_resumes_in_its_trace(mesh):
    lend(mesh["support"], "shared")
    with request() as traced:
        task = mesh["front"].submit("shared", "SECRET ask")
    until(lambda: task.refresh()["reason_code"] == "waits_for_answer")
    answered_ns = time.time_ns()
    task.answer(value="SECRET answer")
    assert task.result(PATIENCE_S) == "SECRET answer"
    until(lambda: len(traced.spans("run shared")) == 2)
    attempts = [[*one_attempt("shared", outcome)[2:], "        ask"] for outcome in ("suspended", "done")]
    assert traced.outline("run shared") == ["request", "  submit shared", *attempts[0], *attempts[1]]
    assert traced.spans("queue shared")[1].start_ns >= answered_ns - 1_000_000_000
    assert not any(span.failed for span in traced.spans())


def test_a_cancelled_attempt_is_exported(mesh):
    lend(mesh["support"], "shared")
    with request() as traced:
        task = mesh["front"].submit("shared", "SECRET hang")
    until(lambda: "started" in task.logs())
    task.cancel()
    assert traced.outline("run shared") == one_attempt("shared", "interrupted")


def test_a_subtask_from_the_task_socket_joins_the_trace(mesh):
    lend(mesh["support"], "shared")
    lend(mesh["billing"], "plain")
    with request() as traced:
        mesh["front"].submit("shared", "SECRET submit", subtask_depth=1).result(PATIENCE_S)
    subtask = [f"      {line}" for line in one_attempt("plain")[1:]]
    assert traced.outline("run shared") == [*one_attempt("shared"), *subtask]


def test_the_tasks_of_a_batch_join_the_trace(mesh):
    lend(mesh["billing"], "plain")
    with request() as traced:
        assert len(list(mesh["front"].map("plain", ["SECRET return"] * 3, as_json=True, timeout=PATIENCE_S))) == 3
    until(lambda: len(traced.spans("run plain")) == 3)
    assert sorted(traced.outline("run plain")) == sorted([*one_attempt("plain"), *one_attempt("plain")[2:] * 2])


def test_spans_survive_a_kill_right_after_the_result(mesh):
    lend(mesh["billing"], "dies_after_result")
    with request() as traced:
        mesh["front"].submit("dies_after_result").result(PATIENCE_S)
    assert traced.outline("run dies_after_result") == [*one_attempt("dies_after_result")[:-1], "      step"]


def test_a_shared_task_and_its_subtask_are_traced_and_counted_once(mesh):
    lend(mesh["support"], "shared")
    lend(mesh["billing"], "plain")
    with request() as traced:
        task = mesh["front"].submit("shared", "SECRET call", subtask_depth=1, shared=True)
        assert task.result(PATIENCE_S) == "SECRET result"
    subtask = [f"      {line}".replace("submit", "call") for line in one_attempt("plain")[1:]]
    assert traced.outline("run shared") == [*one_attempt("shared"), *subtask]
    lines = (line for node in mesh.nodes for line in node.request("GET", "/metrics")[1].decode().splitlines())
    assert sorted(line for line in lines if 'outcome="done",shared="true"' in line) == [
        'zenmesh_task_outcomes_total{outcome="done",shared="true",type="plain"} 1',
        'zenmesh_task_outcomes_total{outcome="done",shared="true",type="shared"} 1',
    ]


def test_a_moved_attempt_continues_without_queueing_again(mesh):
    lend(mesh["billing"], "in_trio")
    with request() as traced:
        task = mesh["front"].submit("in_trio", "SECRET hang")
    until(lambda: "started" in task.logs())
    lend(mesh["support"], "in_trio")
    mesh["billing"].migrate(task.refresh()["agent"], to="support")
    assert task.result(PATIENCE_S) == "SECRET result"
    assert traced.outline("run in_trio") == [*one_attempt("in_trio", "interrupted"), *one_attempt("in_trio")[3:]]


def test_a_plain_program_gets_the_context_in_its_environment(mesh):
    mesh["billing"].lend("program", ["sh", "-c", 'echo "$TRACEPARENT $TRACESTATE"'])
    with request(traceparent=f"00-{'a' * 32}-{'b' * 16}-01", tracestate="a=1") as traced:
        printed = mesh["front"].submit("program").result(PATIENCE_S)
    assert printed == f"00-{'a' * 32}-{traced.spans('submit program')[0].id.hex()}-01 a=1"
