"""The real gateway decides whether a coding agent's turn succeeded, and whose fault a failure is."""

from __future__ import annotations

import json
from contextlib import ExitStack
from functools import cache

import pytest

from lending.gateway.progress import MAX_HELPER_FAILURES, MAX_REFUSALS, NOT_ASKED
from lending.protocol.effects.agent_io import Mode
from tests.support.gateways import gateway
from tests.support.scripted_model import Call, Raw, Say, ScriptedModel, stream_of

CHAT, RESPONSES = "/v1/chat/completions", "/v1/responses"
HELPER = {"model": "small", "messages": [{"role": "user", "content": "Hello"}]}
WORK = {**HELPER, "tools": [{"type": "function", "name": "bash"}]}
HALF = {"text": "The first half"}
TOO_LONG = "request (2207 tokens) exceeds the available context size"


@pytest.fixture(scope="module")
def server():
    with ScriptedModel() as model:
        yield model


@pytest.fixture
def model(server):
    for kept in (server.requests, server.refused, server.queue):
        kept.clear()
    return server


@pytest.fixture(scope="module")
def open_turn(server):
    with ExitStack() as stack:
        fields = {"model_url": server.url, "mode": Mode.ACP, "preset": "opencode", "models": ("small",)}
        gateway_of = cache(lambda api: stack.enter_context(gateway(model_api=api, **fields)))
        yield lambda api="openai", **limits: gateway_of(api)(**limits)


def failure(status, **error):
    return Raw(status, [json.dumps({"error": error}).encode()])


@pytest.mark.long
@pytest.mark.parametrize("streamed", [False, True])
@pytest.mark.parametrize(
    ("api", "path"),
    [
        ("anthropic", "/v1/messages"),
        ("openai", CHAT),
        ("openai", RESPONSES),
        ("gemini", "/v1beta/models/small:generateContent"),
    ],
)
def test_only_a_complete_answer_ends_a_turn(open_turn, model, api, path, streamed):
    def reason_after(*answers):
        run = open_turn(api)
        model.queue.extend(answers)
        for _ in answers:
            run.http.post(path + "?alt=sse" * streamed, json={**WORK, "stream": streamed})
        failure = run.close()
        assert failure is None or failure.of_task
        return failure.reason if failure else "done"

    assert reason_after(Say("whole")) == reason_after(Call("bash", {"reason": "length"})) == "done"
    assert "length limit" in reason_after(Say("half", "cut"))
    assert "blocked" in reason_after(Say("", "blocked"))
    assert "empty" in reason_after(Call("bash", {}), Say(" \n"))
    assert reason_after(Say("half", "cut"), Say("the rest")) == "done"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("event", "reason"),
    [
        ({"promptFeedback": {"blockReason": "PROHIBITED_CONTENT"}}, "blocked the answer (PROHIBITED_CONTENT)"),
        (
            {"candidates": [{"content": {"parts": [{"text": "hm", "thought": True}]}, "finishReason": "STOP"}]},
            "empty",
        ),
        ({"candidates": [{"finishReason": "MALFORMED_FUNCTION_CALL"}]}, "could not finish"),
        ({"candidates": [{"content": {"parts": [HALF]}, "finishReason": "CONTINUATION"}]}, "length limit"),
        ({"candidates": [{"content": {"parts": [HALF]}, "finishReason": "ESCALATION"}]}, "blocked"),
        ({"content": [HALF], "stop_reason": "schema_enforcement_failed"}, "could not finish"),
        (
            {"output": [{"content": [HALF]}], "incomplete_details": {"reason": "reasoning_deadline_exceeded"}},
            "could not finish",
        ),
        ({"choices": [{"delta": {"content": "The first half"}}]}, "aborted its response"),
        ({"choices": [{"delta": {"content": "The first half"}, "finish_reason": "abort"}]}, "could not finish"),
        ({"type": "response.failed", "response": {"error": {"message": TOO_LONG}}}, TOO_LONG),
    ],
)
def test_other_stream_endings_do_not_count_as_an_answer(open_turn, model, event, reason):
    run = open_turn()
    model.queue.append(stream_of([event]))
    run.http.post(CHAT, json=WORK)
    assert reason in run.close().reason


def test_a_turn_without_work_is_not_done(open_turn, model):
    run = open_turn()
    assert run.http.post(CHAT, json=HELPER).is_success
    assert run.close() == NOT_ASKED


@pytest.mark.matrix
@pytest.mark.parametrize("answer", [failure(401), failure(403, code="model_not_found"), failure(500), failure(400)])
def test_failed_helper_request_does_not_fail_completed_work(open_turn, model, answer):
    run = open_turn()
    model.queue.extend([*[answer] * 10, Say("done"), answer])
    statuses = [run.http.post(CHAT, json=body).status_code for body in (*[HELPER] * 10, WORK, HELPER)]
    assert (statuses[10], run.close(), run.ended_by) == (200, None, [])


@pytest.mark.parametrize(("answer", "done"), [(Say("done"), True), (Call("bash", {}), False)])
def test_helper_request_over_the_limit_fails_only_unfinished_work(open_turn, model, answer, done):
    run = open_turn(max_tokens=1)
    model.queue.append(answer)
    assert [run.http.post(CHAT, json=body).status_code for body in (WORK, HELPER)] == [200, 400]
    failure = run.close()
    assert failure is None if done else failure.limit


def test_unanswered_subagent_request_does_not_fail_the_turn(open_turn, model):
    run = open_turn()
    model.queue.extend([lambda _: Say(str(run.http.post(CHAT, json=WORK).status_code)), Say("")])
    assert "200" in run.http.post(CHAT, json=WORK).text
    assert run.close() is None


def test_failed_required_summary_is_a_lender_side_error(open_turn, model):
    run = open_turn()
    model.queue.extend([failure(400, message=TOO_LONG), failure(429)])
    for body in (WORK, HELPER):
        run.http.post(CHAT, json=body)
    trouble = run.close()
    assert ("429" in trouble.reason, trouble.of_task) == (True, False)


@pytest.mark.matrix
@pytest.mark.parametrize("answer", [failure(400, message=TOO_LONG), Say("")])
def test_a_loop_of_useless_answers_ends_although_its_summaries_succeed(open_turn, model, answer):
    run = open_turn()
    model.queue.extend([answer, Say("A summary.")] * 20)
    for body in (WORK, HELPER) * 20:
        run.http.post(CHAT, json=body)
    assert [run.close()] == run.ended_by
    assert (run.ended_by[0].of_task, len(model.requests)) == (True, 2 * MAX_REFUSALS - 1)


@pytest.mark.long
def test_loop_of_refused_requests_is_terminated(open_turn, model):
    run = open_turn()
    for _ in range(MAX_HELPER_FAILURES):
        run.http.post(CHAT, json={**WORK, "background": True})
    assert [run.close()] == run.ended_by
    assert "background" in run.ended_by[0].reason


@pytest.mark.parametrize("refuses_all", [False, True])
def test_minimal_probe_request_determines_who_caused_a_refusal(open_turn, model, refuses_all):
    run = open_turn()
    model.queue.extend([failure(400, message="not for account 4711")] * (1 + refuses_all))
    assert run.http.post(CHAT, json=WORK).status_code == 400
    trouble = run.close()
    assert (trouble.of_task, "4711" in trouble.reason, "4711" in trouble.summary) == (
        not refuses_all,
        not refuses_all,
        True,
    )
    assert [request.tools for request in model.requests] == [["bash"], []]


def test_reasoning_from_another_account_is_stripped_and_the_rest_is_kept(open_turn, model):
    foreign, own = ({"type": "reasoning", "encrypted_content": f"{name}:1"} for name in ("other", "default"))
    said = {"type": "message", "role": "assistant", "content": "MAGENTA"}
    run, history = open_turn(), [foreign, {**said, "id": "msg_1"}]
    for items in (history, [*history, own]):
        assert run.http.post(RESPONSES, json={**WORK, "input": items}).is_success
    assert [request.body["input"] for request in model.requests] == [[said], [said, own]]
    assert (len(model.refused), run.close()) == (1, None)
