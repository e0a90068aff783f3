"""The gateway filters requests to a model server, and counts usage in the answers. No test here connects."""

from __future__ import annotations

import json
from contextlib import suppress

import h11
import pytest
from hypothesis import given
from hypothesis import strategies as st

from lending.gateway.connection import Refused
from lending.gateway.failures import error_in, upstream_error_of
from lending.gateway.messages import Access
from lending.gateway.meter import Meter
from lending.gateway.requests import check_request

LINK = "https://elsewhere.test/secret"
FUNCTION = {"type": "function", "name": "read", "parameters": {"properties": {"file_id": {"type": "string"}}}}


def checked(body, path="/v1/responses", method="POST", **access):
    request = h11.Request(method=method, target=path, headers=[("host", "gateway")])
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    return check_request(request, content, Access(**{"api": "openai", "url": "http://model.test", **access}))


@pytest.mark.parametrize(
    ("api", "method", "path"),
    [
        ("openai", "GET", "/v1/responses"),
        ("openai", "POST", "/v1/files"),
        ("openai", "POST", "/api/pull"),
        ("openai", "POST", "/v1/responses/../files"),
        ("openai", "POST", "/v1/messages"),
        ("anthropic", "POST", "/v1/messages/batches"),
        ("gemini", "POST", "/v1beta/models/..%2Ffiles:generateContent"),
        ("", "POST", "/v1/responses"),
    ],
)
def test_only_inference_endpoints_are_allowed(api, method, path):
    with pytest.raises(Refused) as refused:
        checked({}, path, method, api=api)
    assert f"{method} {path}" in str(refused.value) or not api


@pytest.mark.parametrize(
    ("api", "url", "path", "sent_to"),
    [
        ("openai", "https://api.openai.com", "/v1/embeddings", "/v1/embeddings"),
        (
            "openai",
            "https://a.test?api-version=1",
            "/v1/embeddings",
            "/openai/deployments/small/embeddings?api-version=1",
        ),
        ("gemini", "http://a.test", "/v1beta/models/small:embedContent", "/v1beta/models/small:embedContent"),
        ("gemini", "http://a.test", "/v1/models/small:batchEmbedContents", "/v1/models/small:batchEmbedContents"),
    ],
)
def test_embeddings_need_an_offered_model_and_reserve_no_output(api, url, path, sent_to):
    upstream = checked({"model": "small"}, path, api=api, url=url, models=("big", "small"))
    assert (upstream.url, upstream.size.answer) == (url.partition("?")[0] + sent_to, 0)
    with pytest.raises(Refused, match="use big"):
        checked({"model": "small"}, path, api=api, url=url, models=("big",), preset=True)
    with pytest.raises(Refused, match="same model"):
        checked({"model": "small", "requests": [{"model": "models/big"}]}, path, api=api, url=url)


@pytest.mark.parametrize(("url", "reserved"), [("https://api.openai.com", 50), ("http://model.test", 128_000)])
def test_max_completion_tokens_bounds_the_reservation_only_at_openai(url, reserved):
    assert checked({"max_completion_tokens": 50}, "/v1/chat/completions", url=url).size.answer == reserved


def test_only_the_lenders_configured_models_are_allowed():
    assert checked({"model": "small"}, models=("small",))
    for body in ({}, {"model": "big"}, {"model": "small", "MODEL": "big"}, {"model": "small", "models": ["big"]}):
        with pytest.raises(Refused):
            checked(body, models=("small",))
    with pytest.raises(Refused, match="use small"):
        checked({"model": "small"}, "/v1beta/models/big:generateContent", api="gemini", models=("small",))
    assert b"big" not in checked(b'{"model": "big", "model": "small"}', models=("small",)).body


@pytest.mark.parametrize(
    "body",
    [
        {"tools": [{"type": "web_search_20250305", "name": "web_search"}]},
        {"tools": [{"google_search": {}, "functionDeclarations": []}]},
        {"tools": {"urlContext": {}}},
        {"input": [{"type": "additional_tools", "tools": [{"type": "mcp"}]}]},
        {"messages": [{"tool": {"type": "tool_definition", "definition": {"type": "web_fetch_20250910"}}}]},
        {"mcp_servers": [{"name": "x"}]},
        {"web_search_options": {}},
        {"model": "small:online"},
        {"messages": [{"content": [{"type": "image", "source": {"type": "url", "url": LINK}}]}]},
        {"input": [{"content": [{"type": "input_file", "file_url": LINK}]}]},
        {"messages": [{"content": [{"type": "document_url", "document_url": LINK}]}]},
        {"messages": [{"content": [{"type": "input_audio", "input_audio": LINK}]}]},
        {"messages": [{"content": [{"type": "input_audio", "input_audio": {"data": LINK}}]}]},
        {"contents": [{"parts": [{"file_data": {"file_uri": LINK}}]}]},
    ],
)
def test_server_side_tools_require_the_lenders_permission(body):
    with pytest.raises(Refused):
        checked(body)
    assert json.loads(checked(body, vendor_tools=True).body) == {**body, "store": False}


def test_server_side_tool_cannot_select_another_model():
    body = {"model": "small", "tools": [{"type": "image_generation", "model": "big"}]}
    assert checked(body, models=("small", "big"), vendor_tools=True)
    with pytest.raises(Refused, match="use small"):
        checked(body, models=("small",), vendor_tools=True)


def test_agents_own_tools_are_kept():
    call = {"type": "tool_use", "input": {"url": LINK}}
    sent = json.loads(checked({"tools": [FUNCTION, {"type": "web_search"}], "messages": [call], "store": True}).body)
    assert sent == {"tools": [FUNCTION], "messages": [call], "store": False}


@pytest.mark.parametrize(
    "tool",
    [
        {"type": "shell"},
        {"type": "shell", "environment": {"type": "local"}},
        {"type": "computer"},
        {"type": "video_read", "execution": "client"},
        {"type": "computer_20251124", "name": "computer"},
        {"type": "browser_toolset_20260801"},
        {"computerUse": {"environment": "ENVIRONMENT_BROWSER"}},
    ],
)
def test_vendor_defined_tools_that_the_agent_runs_are_kept(tool):
    assert json.loads(checked({"tools": [FUNCTION, tool]}).body)["tools"] == [FUNCTION, tool]


@pytest.mark.parametrize(
    ("body", "remedy"),
    [
        ({"tools": [FUNCTION, {"type": "shell", "environment": {"type": "container_auto"}}]}, "shell.*--vendor"),
        ({"tools": [FUNCTION, {"type": "web_search", "execution": "client"}]}, "web_search.*--vendor-tools"),
        ({"inference_geo": "us"}, "inference_geo.*--premium-tiers"),
    ],
)
def test_a_workers_request_is_refused_instead_of_altered(body, remedy):
    with pytest.raises(Refused, match=remedy):
        checked(body, is_worker=True)
    assert checked({"service_tier": "auto", "speed": None, "tools": [FUNCTION]}, is_worker=True)


@pytest.mark.parametrize(
    "body",
    [
        {"previous_response_id": "resp_1"},
        {"cachedContent": "cachedContents/1"},
        {"input": [{"type": "item_reference", "id": "msg_1"}]},
        {"input": [{"type": None, "id": "msg_1"}]},
        {"messages": [{"content": [{"source": {"file_id": "file_1"}}]}]},
        {"tools": [{"type": "file_search", "vector_store_ids": ["vs_1"]}]},
        {"tools": [{"type": "code_interpreter", "container": "cntr_1"}]},
        {"tools": [{"type": "code_interpreter", "container": {"type": "auto", "file_ids": ["file_1"]}}]},
        {"tools": [{"fileSearch": {"fileSearchStoreNames": ["fileSearchStores/1"]}}]},
        {"contents": [{"parts": [{"fileData": {"fileUri": "https://model.test/v1beta/files/1"}}]}]},
    ],
)
def test_data_stored_in_the_lenders_account_is_not_accessible(body):
    with pytest.raises(Refused):
        checked(body, vendor_tools=True)


@pytest.mark.parametrize("body", [{"background": True}, {"n": 99}, {"generation_config": {"candidateCount": "8"}}])
def test_no_request_can_exceed_its_reservation(body):
    with pytest.raises(Refused):
        checked(body)


@pytest.mark.parametrize(
    "field", ["extra_body", "extra_headers", "api_key", "api_base", "context_window_fallbacks", "litellm_params"]
)
def test_request_cannot_make_a_proxy_send_another_request(field):
    with pytest.raises(Refused, match=field):
        checked({"model": "small", field: {"model": "big"}}, models=("small",))


@pytest.mark.parametrize(
    ("body", "answer"),
    [
        ({"max_tokens": 9}, 9),
        ({"maxTokens": 9}, 128_000),
        ({"generationConfig": {"max_tokens": 9}}, 128_000),
        ({"max_tokens": 50_000, "generationConfig": {"max_tokens": 9}}, 50_000),
    ],
)
def test_a_limit_that_the_server_may_ignore_lowers_no_reservation(body, answer):
    assert checked(body, "/v1/chat/completions").size.answer == answer
    of_gemini = checked({"generationConfig": {"maxOutputTokens": 9}}, "/v1/models/a:generateContent", api="gemini")
    assert of_gemini.size.answer == 9


PICTURE = "A" * 3_000_000


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("body", "least", "most"),
    [
        ({"max_output_tokens": 500_000, "input": "x" * 100_000}, 600_000, 603_000),
        ({"max_output_tokens": 100}, 100, 3_000),
        ({"max_tokens": 100, "max_output_tokens": -1}, 128_000, 131_000),  # this API ignores max_tokens
        ({"input": [{"image_url": f"data:image/png;base64,{PICTURE}"}]}, 138_000, 141_000),
        ({"input": [{"source": {"media_type": "image/png", "data": PICTURE}}]}, 138_000, 141_000),
        ({"input": [{"inlineData": {"mimeType": "image/png", "data": PICTURE}}]}, 138_000, 141_000),
        ({"input": [{"text": f"data:image/png;base64,{PICTURE}"}]}, 3_128_000, 3_131_000),
        ({"input": [{"source": {"media_type": "application/pdf", "data": "AA"}}]}, 328_000, 331_000),
        ({"tools": [FUNCTION]}, 128_000, 131_000),
        ({"tools": [FUNCTION, {"type": "web_search"}]}, 328_000, 331_000),
    ],
    ids=range(10),
)
def test_reservation_depends_on_the_request(body, least, most):
    assert least < checked(body, vendor_tools=True).most_tokens < most


@pytest.mark.parametrize(
    "tier",
    [
        {"service_tier": "priority"},
        {"serviceTier": "PRIORITY"},
        {"speed": "fast"},
        {"inference_geo": "us"},
        {"provider": {"only": ["dear"]}},
    ],
)
def test_only_the_lender_can_allow_a_more_expensive_tier(tier):
    assert json.loads(checked(tier).body) == {"store": False}
    assert json.loads(checked(tier, premium_tiers=True).body) == {"store": False, **tier}
    assert b"flex" in checked({"service_tier": "flex"}).body


def test_requested_discount_tier_is_not_trusted_for_pricing():
    assert checked({"service_tier": "flex"}).tier == {}
    assert checked({"serviceTier": "PRIORITY"}, premium_tiers=True).tier == {"service_tier": "priority"}


@pytest.mark.parametrize("content", [b"", b"[]", b'{"a": "\xff"}', b'{"a":' * 99_999, b"[" * 1_000_001], ids=len)
def test_body_must_be_one_json_object(content):
    with pytest.raises(Refused):
        checked(content)


@pytest.mark.parametrize(
    ("base", "path"), [("", "/v1"), ("/", "/v1"), ("/v1/", "/v1"), ("/api", "/api/v1"), ("/v1beta/x", "/v1beta/x")]
)
def test_an_address_works_with_and_without_its_version(base, path):
    assert checked({}, "/v1/responses?key=mine", url=f"http://v2{base}").url == f"http://v2{path}/responses"


NAMES = (
    "type tools model n url input usage iterations input_tokens error code details message response stream choices"
)
WORDS = st.sampled_from(NAMES.split())
VALUES = st.recursive(
    st.none() | st.integers() | WORDS, lambda inner: st.lists(inner) | st.dictionaries(WORDS, inner), max_leaves=12
)


def tokens_of(meter, least_output=0):
    usage = meter.usage(least_output)
    return usage.input_tokens, usage.output_tokens


@pytest.mark.long
@given(st.dictionaries(WORDS, VALUES, max_size=4))
def test_any_json_is_handled_as_a_request_and_as_an_answer(body):
    with suppress(Refused):
        assert checked(body, "/v1/chat/completions").most_tokens > 0
    meter = Meter(10)
    meter.feed(encoded := json.dumps(body).encode())
    meter.finish()
    assert min(tokens_of(meter)) >= 0
    assert upstream_error_of(500, error_in(encoded), {}) is not None


@pytest.mark.long
@given(st.integers(1, 80), st.sampled_from(["\n", "\r\n"]))
def test_a_stream_passes_unchanged_however_it_is_split(size, end):
    events = [
        {"message": {"usage": {"input_tokens": 5, "cache_read_input_tokens": 90, "output_tokens": 1}}},
        {"delta": {"text": 'data: {"usage": {"output_tokens": 999}}\n\n'}},
        {"usage": {"input_tokens": None, "output_tokens": 20}},
        {"usage": {"output_tokens": 30, "iterations": [{"output_tokens": 7}, {"output_tokens": 30}]}},
    ]
    stream = "".join(f": hello{end}data:{json.dumps(event)}{end}{end}" for event in events).rstrip().encode()
    meter = Meter(1000)
    meter.streamed = True
    passed = b"".join(meter.feed(stream[at : at + size]) for at in range(0, len(stream), size)) + meter.finish()
    assert (passed, tokens_of(meter)) == (stream, (95, 37))


def test_an_answer_without_usage_is_estimated():
    meter = Meter(300)
    meter.feed(json.dumps({"choices": [{"message": {"content": "x" * 30}}]}).encode())
    meter.finish()
    assert tokens_of(meter) == (100, 10)
    assert tokens_of(meter, least_output=3000) == (100, 3000)


def test_text_that_a_stream_repeats_is_estimated_once():
    meter = Meter(300)
    meter.streamed = True
    for kind in ("output_text.delta", "output_text.done", "content_part.done", "output_item.done"):
        meter.feed(b"data: %s\n\n" % json.dumps({"type": f"response.{kind}", "text": "x" * 30}).encode())
    assert tokens_of(meter) == (100, 10)
