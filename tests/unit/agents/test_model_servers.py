"""The gateway reaches real model servers: keys, addresses, headers, model names, and their errors."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import h11
import pytest

from mesh.agents.gateway.apis import APIS
from mesh.agents.gateway.failures import BAD_KEY, NO_CREDIT, NO_HEADER, error_in, failure_of, upstream_error_of
from mesh.agents.gateway.keys import read_key
from mesh.agents.gateway.messages import Access
from mesh.agents.gateway.requests import check_request
from mesh.protocol.agent_io import Pool

KEY = "made-up-key-of-the-lender"
VENDOR, OTHER = APIS["anthropic"].url, "https://model.test"


def key_in(tmp_path, text, url=VENDOR):
    (file := tmp_path / "key").write_text(text)
    return read_key(Pool(type="test", command=("true",), key_file=str(file), model_api="anthropic", model_url=url))


@pytest.mark.parametrize(
    "text",
    [
        "# for zenmesh\n\n  KEY \n",
        '"KEY"',
        "\u201cKEY\u201d",
        "KEY\u200b",
        "Bearer KEY",
        "api_key: KEY  # until May",
        '$env:MY_TOKEN = "KEY"',
        '{"apiKey": "KEY"}',
        '{\n  "api_key": "KEY"\n}\n',
        "DEBUG=1\nOPENAI_API_KEY=other\nexport ANTHROPIC_API_KEY='KEY'\n",
    ],
)
def test_a_key_is_found_as_people_save_it(tmp_path, text):
    assert key_in(tmp_path, text.replace("_KEY", "_NAME").replace("KEY", KEY).replace("_NAME", "_KEY")) == KEY


@pytest.mark.parametrize(
    ("text", "url", "cause"),
    [
        ("# nothing yet\n", VENDOR, "is empty"),
        ("{\\rtf1\\ansi\nSECRET}", VENDOR, "rich text"),
        ("sk-ant-oat01-SECRET", VENDOR, "subscription login"),
        ("sk-ant-admin01-SECRET", VENDOR, "admin key"),
        ("sk-ant-api03-SECRET...wxyz", VENDOR, "shortened"),
        ('{\n"type": "service_account",\n"private_key": "SECRET"\n}', OTHER, "service account"),
        ("sk-or-v1-SECRET", VENDOR, "name its server with --model-url"),
        ("ANTHROPIC_API_KEY=SECRET\nOTHER_KEY=SECRET", OTHER, "one API key"),
    ],
)
def test_the_cause_is_named_if_a_file_has_no_key(tmp_path, text, url, cause):
    with pytest.raises(ValueError, match=cause) as raised:
        key_in(tmp_path, text, url)
    assert "SECRET" not in str(raised.value)


def test_the_login_file_of_codex_is_no_key(tmp_path):
    login = {"auth_mode": "chatgpt", "OPENAI_API_KEY": None, "tokens": {"access_token": "made-up"}}
    (file := tmp_path / "auth.json").write_text(json.dumps(login, indent=2))
    pool = Pool(type="test", command=("true",), key_file=str(file), model_api="openai", model_url=APIS["openai"].url)
    with pytest.raises(ValueError, match="subscription login"):
        read_key(pool)


def sent(path, body=(), **access):
    request = h11.Request(method="POST", target=path, headers=[("host", "gateway"), ("x-team", "the agent's")])
    return check_request(request, json.dumps(dict(body)).encode(), Access(**{"url": OTHER, "key": KEY, **access}))


@pytest.mark.parametrize(
    ("api", "path", "base", "joined"),
    [
        ("anthropic", "/v1/messages", "/v1/account/gateway/anthropic", "/v1/account/gateway/anthropic/v1/messages"),
        ("anthropic", "/v1/messages", "/api/v1/", "/api/v1/messages"),
        ("anthropic", "/v1/messages", "/v1/messages", "/v1/messages"),
        ("openai", "/v1/responses", "/v1/account/gateway/openai", "/v1/account/gateway/openai/responses"),
        ("openai", "/v1/responses", "/api/v1/chat/completions", "/api/v1/responses"),
        ("gemini", "/v1beta/models/m:countTokens", "/v1/a/studio", "/v1/a/studio/v1beta/models/m:countTokens"),
    ],
)
def test_an_address_may_have_a_path(api, path, base, joined):
    assert sent(path, api=api, url=OTHER + base).url == OTHER + joined


@pytest.mark.parametrize(("url", "bearer"), [(VENDOR, None), (OTHER, f"Bearer {KEY}".encode())])
def test_a_server_gets_the_key_where_it_looks_and_the_lenders_headers(url, bearer):
    headers = sent("/v1/messages", api="anthropic", url=url, headers=("X-Team: a: b",)).headers
    assert (headers[b"x-api-key"], headers.get(b"authorization"), headers[b"x-team"]) == (
        KEY.encode(),
        bearer,
        b"a: b",
    )


def test_the_lenders_first_model_answers_for_those_that_a_preset_chooses():
    lent = {"models": ("first", "second"), "preset": True}
    for asked, answers in (("second", "second"), ("its-own-choice", "first")):
        assert json.loads(sent("/v1/responses", {"model": asked}, api="openai", **lent).body)["model"] == answers
    body = {"generationConfig": {"thinkingConfig": {"thinkingLevel": "HIGH", "includeThoughts": True}}}
    upstream = sent("/v1beta/models/renamed:generateContent", body, api="gemini", **lent)
    assert upstream.url == f"{OTHER}/v1beta/models/first:generateContent"
    assert json.loads(upstream.body) == {"generationConfig": {"thinkingConfig": {"includeThoughts": True}}}


@pytest.mark.parametrize(
    ("status", "error", "failure"),
    [
        (200, {"code": "credit_balance_exhausted"}, NO_CREDIT),
        (429, {"code": "project_spend_limit_exceeded"}, NO_CREDIT),
        (429, {"code": "organization_usage_limit_exceeded"}, NO_CREDIT),
        (429, {"type": "rate_limit_error", "details": {"error_code": "enforced_spend_limit_reached"}}, NO_CREDIT),
        (400, {"message": "anthropic-workspace-id is required when authenticating"}, NO_HEADER),
        (403, {}, BAD_KEY),
        (400, {"message": "prompt is too long"}, None),
    ],
)
def test_the_lenders_troubles_are_told_apart(status, error, failure):
    assert upstream_error_of(status, error, {}) == failure


def test_a_forbidden_model_is_no_bad_key_and_a_pause_may_be_a_date():
    assert "this model" in upstream_error_of(403, {"code": "model_not_found"}, {}).reason
    date = format_datetime(datetime.now(UTC) + timedelta(minutes=10), usegmt=True)
    assert 300 < upstream_error_of(429, {"code": "rate_limit_exceeded"}, {"retry-after": date}).retry_after_s <= 600


@pytest.mark.parametrize("form", ['{"error": {"message": "%s"}}', '{"error": "%s"}', '{"detail": "%s"}', "%s"])
def test_the_lender_reads_the_servers_words_without_the_key(form):
    body = form % f"Incorrect key {KEY[:8]}***{KEY[-4:]} given\u202e"
    failure = failure_of(401, error_in(body.encode()), {}, KEY)
    assert (failure.reason, failure.words) == (BAD_KEY.reason, "Incorrect key *** given?")
