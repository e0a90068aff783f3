"""The gateway's guarantees, tested on its real process in front of a scripted model."""

from __future__ import annotations

import json
import socket
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import httpx
import psutil
import pytest

from lending.gateway.apis import APIS
from lending.gateway.connection import MAX_BODY
from lending.gateway.control import key_problem
from lending.gateway.inference import MAX_REQUESTS
from lending.gateway.progress import MAX_FAILURES
from lending.protocol.effects.agent_io import Mode, Pool
from tests.support.gateways import gateway
from tests.support.outcomes import mentions, raises
from tests.support.processes import patiently
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Raw, Say, ScriptedModel, stream_of

KEY = "made-up-key-of-the-lender"
ONE = (INPUT_TOKENS, OUTPUT_TOKENS)
CHAT = "/v1/chat/completions"
ASK = {"model": "small", "messages": [{"role": "user", "content": "Hello"}]}
STREAM = {**ASK, "stream": True}
WORK = {**ASK, "tools": [{"type": "function", "function": {"name": "bash"}}]}


@pytest.fixture(scope="module")
def server():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture
def model(server):
    server.requests.clear()
    server.queue.clear()
    return server


@pytest.fixture(scope="module")
def key_file(tmp_path_factory):
    path = tmp_path_factory.mktemp("keys") / "model key"
    path.write_text(KEY)
    return path


@pytest.fixture(scope="module")
def open_run(server, key_file):
    with ExitStack() as stack:
        fields = {"model_url": server.url, "key_file": str(key_file), "models": ("small",)}
        gateway_of = cache(lambda api: stack.enter_context(gateway(model_api=api, **fields)))
        yield lambda api="openai", **options: gateway_of(api)(**options)


def failure(status, headers=(), **error):
    return Raw(status, [json.dumps({"error": error}).encode()], dict(headers))


@pytest.mark.long
@pytest.mark.parametrize(
    ("api", "path", "body"),
    [
        *(("anthropic", "/v1/messages?beta=true", body) for body in (ASK, STREAM)),
        *(("openai", path, body) for path in (CHAT, "/v1/responses") for body in (ASK, STREAM)),
        ("gemini", "/v1beta/models/small:generateContent", {}),
        ("gemini", "/v1beta/models/small:streamGenerateContent?alt=sse", {}),
    ],
)
def test_gateway_adds_the_api_key_and_counts_reported_usage(open_run, model, api, path, body):
    run = open_run(api)
    model.queue.append(Say("the answer"))
    answer = run.http.post(path, json=body, headers={"authorization": "mine", "openai-organization": "mine"})
    assert (answer.status_code, run.close(), run.usage) == (200, None, ONE)
    assert "the answer" in answer.text
    [sent] = model.requests
    assert (sent.path, sent.headers[APIS[api].key_header]) == (path, APIS[api].key_prefix + KEY)
    assert "mine" not in sent.headers.values()
    assert KEY not in json.dumps(sent.body)


@pytest.mark.parametrize("wanted", [False, True])
def test_only_an_agent_that_asks_gets_the_usage_event(open_run, model, wanted):
    run = open_run()
    answer = run.http.post(CHAT, json={**STREAM, "stream_options": {"include_usage": wanted}})
    assert ("usage" in answer.text, run.close(), run.usage) == (wanted, None, ONE)


@pytest.mark.parametrize("status", [400, 401, 403, 500])
def test_error_responses_do_not_leak_the_api_key(open_run, model, status):
    quoted = KEY[:10] if status in (401, 403) else KEY
    model.queue.append(failure(status, {"x-key": KEY}, message=f"wrong: {quoted}"))
    run = open_run()
    answer = run.http.post(CHAT, json=ASK)
    assert answer.status_code == status
    assert KEY[:10] not in f"{answer.text} {answer.headers.raw} {run.close()}"


@pytest.mark.parametrize(("kind", "form"), [("text/event-stream", "data: %s\n\n"), ("application/json", "%s")])
def test_errors_with_status_200_do_not_leak_the_api_key(open_run, model, kind, form):
    error = form % json.dumps({"error": {"message": f"wrong: {KEY}"}})
    model.queue.append(Raw(200, [error.encode()], {"content-type": kind}))
    assert open_run().http.post(CHAT, json=STREAM).text == error.replace(KEY, "***")


def test_api_key_is_not_forwarded_on_redirects(open_run, model):
    with ScriptedModel() as other:
        model.queue.append(Raw(307, headers={"location": other.url + CHAT}))
        assert open_run().http.post(CHAT, json=ASK).status_code == 307
        assert not other.requests


def test_twenty_parallel_requests_exceed_a_budget_by_at_most_one(open_run, model):
    limit = 3 * sum(ONE) + 1
    run = open_run(max_tokens=limit)
    with ThreadPoolExecutor(20) as threads:
        statuses = sorted(threads.map(lambda _: run.http.post(CHAT, json=STREAM).status_code, range(20)))
    assert (statuses, len(model.requests)) == ([200] * 4 + [400] * 16, 4)
    assert [run.close()] == run.ended_by
    assert run.ended_by[0].limit
    assert limit <= sum(run.usage) < limit + sum(ONE)


def test_requests_run_in_parallel_while_the_budget_is_large(open_run, model):
    together = threading.Barrier(MAX_REQUESTS, timeout=20)
    model.queue.extend([lambda _: Say(str(together.wait()))] * MAX_REQUESTS)
    run = open_run(max_tokens=2_000_000)
    with ThreadPoolExecutor(MAX_REQUESTS) as threads:
        assert set(threads.map(lambda _: run.http.post(CHAT, json=ASK).status_code, range(MAX_REQUESTS))) == {200}


def test_each_run_has_its_own_limit_which_can_change(open_run, model):
    first = open_run(spent=(5, 5))
    first.limit(10)
    second = open_run()  # the gateway handles orders in sequence, so the limit is now set
    assert [run.http.post(CHAT, json=ASK).status_code for run in (first, second)] == [400, 200]


def test_closed_run_cannot_access_the_model(open_run, model):
    run = open_run()
    run.close()
    with pytest.raises(httpx.ConnectError):
        run.http.post(CHAT, json=ASK)


@pytest.mark.long
def test_a_stream_counts_when_the_node_stops(model, key_file):
    go_on = threading.Event()

    def events():
        yield {"type": "message_start", "message": {"usage": {"input_tokens": 700, "output_tokens": 1}}}
        yield {"type": "content_block_delta", "delta": {"text": "xxx"}}
        go_on.wait(30)

    model.queue.append(stream_of(events()))
    with ExitStack() as agent, gateway(model_api="anthropic", model_url=model.url, key_file=str(key_file)) as opened:
        agent.callback(go_on.set)
        run = opened()
        lines = agent.enter_context(run.http.stream("POST", "/v1/messages", json=STREAM)).iter_lines()
        assert any("xxx" in line for line in lines)
        assert run.usage == (0, 0)
    assert run.usage[0] == 700


@pytest.mark.parametrize("cut_by", ["agent", "server", "node"])
def test_interrupted_stream_counts_towards_usage(open_run, model, cut_by):
    go_on = threading.Event()

    def events():
        yield {"type": "message_start", "message": {"usage": {"input_tokens": 700, "output_tokens": 1}}}
        yield {"type": "content_block_delta", "delta": {"text": "x" * 15_000}}
        go_on.wait(30)
        if cut_by == "server":
            raise ConnectionError
        yield from [{"type": "ping"}] * 3
        yield {"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": {"output_tokens": 9000}}

    model.queue.append(stream_of(events()))
    run = open_run("anthropic")
    with run.http.stream("POST", "/v1/messages", json=STREAM) as answer:
        lines = answer.iter_lines()
        assert any("xxx" in line for line in lines), "the text arrives before the answer has ended"
        if cut_by == "node":
            run.close()
        if cut_by == "server":
            go_on.set()
            with pytest.raises(httpx.RemoteProtocolError):
                list(lines)
    go_on.set()
    assert any(run.usage != (0, 0) for _ in patiently(20))
    assert run.usage == (700, 9000 if cut_by == "agent" else 5001)
    assert (run.close() is not None) == (cut_by == "server")


@pytest.mark.parametrize(
    ("answer", "reason", "wait_s", "ends_the_run"),
    [
        (failure(401), "API key", 60, True),
        (failure(400, details=[{"reason": "API_KEY_INVALID"}]), "API key", 60, True),
        (failure(400, message="Your credit balance is too low to access the API"), "credit", 60, True),
        (failure(429, code="insufficient_quota"), "credit", 60, True),
        (failure(429, {"retry-after": "2"}), "429", 2, False),
        (failure(429, details=[{"retryDelay": "44.5s"}]), "429", 45, True),
        (Raw(502, [b"<html>"], {"retry-after": "soon"}), "502", 0, False),
        (failure(404), "this model", 60, False),
    ],
)
def test_lender_side_error_is_reported_and_not_billed(open_run, model, answer, reason, wait_s, ends_the_run):
    model.queue.append(answer)
    run = open_run()
    assert run.http.post(CHAT, json=ASK).status_code == answer.status
    trouble = run.close()
    assert reason in trouble.reason
    assert (trouble.retry_after_s, trouble.limit, bool(run.ended_by)) == (wait_s, False, ends_the_run)
    assert run.usage == (0, 0)


@pytest.mark.parametrize(
    "event",
    [
        {"type": "error", "error": {"type": "overloaded_error"}},
        {"type": "error", "code": "server_error", "message": "sorry"},
        {"type": "response.failed", "response": {"error": {"code": "rate_limit_exceeded"}}},
        {"error": {"code": 503}},
    ],
)
def test_error_inside_a_stream_is_a_lender_side_error(open_run, model, event):
    model.queue.append(stream_of([event]))
    run = open_run()
    run.http.post(CHAT, json=STREAM)
    assert run.close() is not None


@pytest.mark.parametrize("last", [{"choices": [{"delta": {}}]}, {"choices": [{"finish_reason": "length"}]}, "[DONE]"])
def test_a_stream_without_its_last_event_is_aborted(open_run, model, last):
    model.queue.append(stream_of([{"choices": [{"delta": {"content": "A refund is"}}]}, last]))
    run = open_run()
    if "delta" in str(last):
        with pytest.raises(httpx.RemoteProtocolError):
            run.http.post(CHAT, json=STREAM)
        assert "aborted" in run.close().reason
    else:
        assert (run.http.post(CHAT, json=STREAM).is_success, run.close()) == (True, None)


@pytest.mark.parametrize(("failures", "recovers"), [(MAX_FAILURES - 1, True), (MAX_FAILURES, False)])
def test_agent_may_retry_a_few_times(open_run, model, failures, recovers):
    model.queue.extend([failure(429)] * failures)
    run = open_run()
    answers = [run.http.post(CHAT, json=ASK) for _ in range(failures + 1)]
    assert (answers[-1].is_success, run.close() is None) == (recovers, recovers)


@pytest.fixture(scope="module")
def open_worker(server, key_file):
    with gateway(model_api="openai", model_url=server.url, key_file=str(key_file), mode=Mode.LINES) as open_run:
        yield open_run


@pytest.mark.matrix
@pytest.mark.parametrize("answer", [failure(500), failure(429, {"retry-after": "3600"}), failure(402)])
def test_a_worker_is_never_stopped_by_its_models_errors(open_worker, model, answer):
    model.queue.extend([answer] * 2 * MAX_FAILURES)
    run = open_worker()
    assert {run.http.post(CHAT, json=ASK).status_code for _ in range(2 * MAX_FAILURES)} == {answer.status}
    assert (run.http.post(CHAT, json=ASK).status_code, run.close(), run.ended_by) == (200, None, [])


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("status", "probes", "of_request"),
    [
        (500, [Raw(200, [b'{"data": []}'])], True),
        (403, [Raw(200, [b'{"data": []}'])], True),
        (500, [failure(500)], False),
        (500, [failure(200, code=500)], False),
        (503, [], False),
        (429, [], False),
    ],
)
def test_a_request_is_at_fault_only_if_its_server_is_healthy(open_worker, model, status, probes, of_request):
    model.queue.extend([Say("done"), failure(status, message="account 4711"), *probes])
    run = open_worker()
    run.http.post(CHAT, json=WORK)
    run.http.post("/v1/embeddings", json={"model": "small", "input": "word " * 1000})
    trouble = run.close(has_failed=True)
    assert (trouble.of_request, f"HTTP {status}" in trouble.reason) == (of_request, True)
    assert ("4711" in trouble.reason, "4711" in trouble.summary) == (False, True)
    assert [(one.path, len(one.body["input"]) < 99) for one in model.requests[2:]] == [
        ("/v1/embeddings", True) for _ in probes
    ]


@pytest.mark.matrix
@pytest.mark.parametrize(("probe", "of_request"), [(Say("healthy"), True), (failure(502), False)])
def test_an_aborted_response_is_the_requests_fault_if_the_server_is_healthy(open_worker, model, probe, of_request):
    model.queue.extend([stream_of([{"choices": [{"delta": {"content": "A refund is"}}]}]), probe])
    run = open_worker()
    with pytest.raises(httpx.RemoteProtocolError):
        run.http.post(CHAT, json=STREAM)
    trouble = run.close(has_failed=True)
    assert (trouble.of_request, "aborted its response" in trouble.reason) == (of_request, True)


def test_only_rejections_since_the_tasks_last_successful_attempt_count(open_worker, model):
    repeated = []
    for fails in (True, True, False, True, True, True):
        model.queue.extend([failure(500), Say("healthy")] if fails else [Say("done")])
        with tempfile.TemporaryDirectory(prefix="task.") as directory:  # it names the run
            run = open_worker(Path(directory))
            run.http.post(CHAT, json=ASK)
            repeated.append((trouble := run.close(has_failed=fails)) and trouble.is_repeated)
    assert repeated == [False, False, None, False, False, True]


def test_an_untagged_requests_lasting_error_is_reported_without_stopping_the_worker(open_worker, model):
    model.queue.append(failure(402))
    run = open_worker(tag="a")
    body = json.dumps(ASK)
    with socket.socket(socket.AF_UNIX) as agent, agent.makefile("rb") as response:
        agent.connect(run.socket)
        agent.sendall(f"POST {CHAT} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        assert response.read().startswith(b"HTTP/1.1 402")  # the gateway records the error before it disconnects
    assert ("credit" in run.close(has_failed=True).reason, run.ended_by) == (True, [])


def test_wait_reason_is_reported_to_the_borrower(open_run, model):
    waits = []
    run = open_run(on_wait=waits.append)
    model.queue.append(failure(429, {"retry-after": "2"}, message="the account of Alice"))
    assert [run.http.post(CHAT, json=body).status_code for body in (WORK, ASK, WORK)] == [429, 200, 200]
    run.close()
    assert [(wait.what, wait.over) for wait in waits] == [
        (what, over) for what in ("model", "rate_limit", "model") for over in (False, True)
    ]
    assert "HTTP 429" in waits[2].text
    assert "retry after 2 s" in waits[2].text


@pytest.mark.long
def test_remedy_for_a_rejected_key_names_its_environment_variable(model, monkeypatch, caplog):
    monkeypatch.setenv("MODEL_KEY", "revoked-key")
    model.queue.append(failure(401))
    with gateway(model_api="openai", model_url=model.url, key_env="MODEL_KEY") as open_run:
        run = open_run()
        assert run.http.post(CHAT, json=WORK).status_code == 401
        run.close()
        assert run.gateway.trouble.remedy.startswith("set MODEL_KEY to a valid API key")
    assert "set MODEL_KEY" in caplog.text


@pytest.mark.matrix
@pytest.mark.parametrize("status", [429, 503])
def test_lender_is_warned_while_an_agent_is_retrying(model, key_file, status):
    model.queue.append(failure(status))
    with gateway(model_api="openai", model_url=model.url, key_file=str(key_file)) as open_run:  # without other runs
        run = open_run()
        assert run.http.post(CHAT, json=WORK).status_code == status
        assert any(f"HTTP {status}" in str(run.gateway.trouble) for _ in patiently(30))
        assert run.http.post(CHAT, json=WORK).is_success
        assert any(run.gateway.trouble is None for _ in patiently(30))
        assert run.close() is None


def test_title_request_does_not_affect_the_outcome(open_run, model):
    run = open_run()
    model.queue.append(failure(429))
    assert [run.http.post(CHAT, json=body).status_code for body in (WORK, ASK)] == [429, 200]
    assert "429" in run.close().reason

    run = open_run()
    model.queue.extend([lambda _: Say(f"title: {run.http.post(CHAT, json=ASK).status_code}"), failure(404)])
    assert "title: 404" in run.http.post(CHAT, json=WORK).text
    assert run.close() is None


def test_invalid_request_is_attributed_to_the_agent(open_run, model):
    model.queue.append(failure(400, message="prompt is too long"))
    run = open_run("anthropic")
    assert run.http.post("/v1/messages", json=ASK).json() == {"error": {"message": "prompt is too long"}}
    assert run.http.post("/v1/messages/count_tokens", json=ASK).is_success
    assert (run.close(), run.usage) == (None, (0, 0))


@pytest.mark.long
def test_gateway_rejects_bad_input_and_keeps_running(open_run, model):
    run = open_run()
    for junk in (b"\x16\x03\x01", b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n{", b"a" * 99_999):
        with socket.socket(socket.AF_UNIX) as agent:
            agent.connect(run.socket)
            agent.sendall(junk)
            agent.shutdown(socket.SHUT_WR)
            assert agent.recv(12) == b"HTTP/1.1 400"
    assert run.http.head("/").status_code == 404
    assert run.http.post(CHAT, content=bytes(MAX_BODY + 1)).status_code == 413
    assert not model.requests
    assert run.http.post(CHAT, json=ASK).is_success


@pytest.mark.long
def test_a_gateway_that_dies_fails_its_runs_and_starts_again():
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        before = set(psutil.Process().children())
        with gateway(model_api="openai", model_url=f"http://127.0.0.1:{silent.getsockname()[1]}") as open_run:
            run = open_run()
            [process] = set(psutil.Process().children()) - before
            process.kill()
            assert "gateway stopped" in run.close().reason
            run = open_run()
            assert run.http.post(CHAT, json=ASK).status_code == 502
            assert "cannot be reached" in run.close().reason
            assert run.usage == (0, 0)


@pytest.mark.matrix
@pytest.mark.parametrize("saved", [f"\ufeff{KEY}\r\n".encode(), f'export MY_API_KEY="{KEY}"\n'.encode()])
def test_each_run_reads_the_key_file_in_common_encodings(open_run, model, key_file, saved):
    key_file.write_text(f"{KEY}\nand more")
    problem = key_problem(Pool(type="test", command=("true",), key_file=str(key_file)))
    assert mentions(problem, str(key_file), "exactly one")
    with raises(OSError, "cannot read", "API key"):
        open_run()
    key_file.write_bytes(saved)
    assert open_run().http.post(CHAT, json=ASK).is_success


@pytest.mark.long
def test_rotated_key_applies_from_the_next_request(tmp_path):
    (file := tmp_path / "key").write_text(KEY)
    with (
        ScriptedModel(KEY) as model,
        gateway(model_api="openai", model_url=model.url, key_file=str(file)) as open_run,
    ):
        run = open_run()
        assert run.http.post(CHAT, json=ASK).status_code == 200
        model.key = "the-renewed-key"
        for saved in (model.key, ""):  # a file is empty for a moment while it is rewritten
            file.write_text(saved)
            assert run.http.post(CHAT, json=ASK).status_code == 200


@pytest.mark.long
def test_an_error_shows_no_key_that_was_replaced_during_its_request(tmp_path):
    (file := tmp_path / "key").write_text(KEY)

    def fail_after_the_renewal(_):
        file.write_text("the-renewed-key")
        assert run.http.post(CHAT, json=ASK).status_code == 200
        return failure(400, message=f"{KEY} is old")

    with ScriptedModel() as model, gateway(model_api="openai", model_url=model.url, key_file=str(file)) as open_run:
        run = open_run()
        model.queue.append(fail_after_the_renewal)
        assert run.http.post(CHAT, json=ASK).json()["error"]["message"] == "*** is old"
