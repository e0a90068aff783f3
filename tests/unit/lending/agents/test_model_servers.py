"""The gateway reaches real model servers: keys, addresses, headers, model names, and their errors."""

from __future__ import annotations

import json
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime

import h11
import pytest

from lending.coding.presets import variables_of
from lending.gateway.apis import APIS
from lending.gateway.connection import Refused
from lending.gateway.failures import BAD_KEY, NO_CREDIT, NO_HEADER, error_in, failure_of, upstream_error_of
from lending.gateway.keys import read_key
from lending.gateway.messages import Access
from lending.gateway.prices import Prices
from lending.gateway.requests import check_request
from lending.protocol.effects.agent_io import Pool
from zenmesh.coding.presets import PRESETS

KEY = "made-up-key-of-the-lender"
VENDOR, OTHER = APIS["anthropic"].url, "https://model.test"
AZURE, BEDROCK = "https://shop.openai.azure.com", "https://bedrock-mantle.us-east-1.api.aws"
DATED, DEPLOYMENT = "?api-version=2025-04-01-preview", "/openai/deployments/big/chat/completions"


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
        "AWS_BEARER_TOKEN_BEDROCK=KEY",
        "export AWS_BEARER_TOKEN_BEDROCK=KEY",
        '{"apiKey": "KEY"}',
        '{\n  "api_key": "KEY"\n}\n',
        "DEBUG=1\nOPENAI_API_KEY=other\nexport ANTHROPIC_API_KEY='KEY'\n",
    ],
)
def test_key_is_read_from_common_file_formats(tmp_path, text):
    assert key_in(tmp_path, text.replace("_KEY", "_NAME").replace("KEY", KEY).replace("_NAME", "_KEY")) == KEY


@pytest.mark.parametrize(
    ("text", "url", "cause"),
    [
        ("# nothing yet\n", VENDOR, "is empty"),
        ("{\\rtf1\\ansi\nSECRET}", VENDOR, "rich text"),
        ("sk-ant-oat01-SECRET", VENDOR, "subscription login"),
        ("sk-ant-admin01-SECRET", VENDOR, "admin key"),
        ("sk-ant-api03-SECRET...wxyz", VENDOR, "truncated key"),
        ('{\n"type": "service_account",\n"private_key": "SECRET"\n}', OTHER, "service account"),
        (f"AWS_ACCESS_KEY_ID=AKIA{'X' * 16}\nAWS_SECRET_ACCESS_KEY=SECRET", OTHER, "AWS access key"),
        ("sk-or-v1-SECRET", VENDOR, "specify its server with --model-url"),
        ("ANTHROPIC_API_KEY=SECRET\nOTHER_KEY=SECRET", OTHER, "one API key"),
    ],
)
def test_key_file_without_a_key_is_reported_with_the_cause(tmp_path, text, url, cause):
    with pytest.raises(ValueError, match=cause) as raised:
        key_in(tmp_path, text, url)
    assert "SECRET" not in str(raised.value)


def test_codex_login_file_is_not_accepted_as_a_key(tmp_path):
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


@pytest.mark.parametrize(
    ("address", "path", "joined"),
    [
        (AZURE, "/v1/responses", "/openai/v1/responses"),
        (f"{AZURE}/openai/deployments/big", "/v1/responses", "/openai/v1/responses"),
        (f"{AZURE}/openai/v1{DATED}", "/v1/chat/completions", f"/openai/v1/chat/completions{DATED}"),
        (f"{AZURE}/{DATED}", "/v1/responses", f"/openai/responses{DATED}"),
        (f"{AZURE}{DATED}", "/v1/chat/completions", f"/openai/deployments/m/chat/completions{DATED}"),
        (f"{AZURE}{DEPLOYMENT}{DATED}", "/v1/chat/completions", f"{DEPLOYMENT}{DATED}"),
        (f"{AZURE}{DEPLOYMENT}{DATED}", "/v1/responses?api-version=1", f"/openai/responses{DATED}"),
        (AZURE, "/v1/messages?beta=true", "/anthropic/v1/messages?beta=true"),
        (f"{AZURE}/api/projects/shop", "/v1/messages", "/anthropic/v1/messages"),
        (f"{AZURE}/api/projects/shop/", "/v1/responses", "/openai/v1/responses"),
        (f"{AZURE}/api/projects/shop/openai/v1", "/v1/responses", "/api/projects/shop/openai/v1/responses"),
    ],
)
def test_azure_addresses_resolve_as_in_the_vendors_library(address, path, joined):
    api = "anthropic" if "messages" in path else "openai"
    assert sent(path, {"model": "m"}, api=api, url=address).url == AZURE + joined


def test_regional_host_is_recognised_as_azure():
    region = "https://eastus.api.cognitive.microsoft.com"
    assert sent("/v1/responses", api="openai", url=region).url == f"{region}/openai/v1/responses"


@pytest.mark.parametrize("model", ["..", "m/../../files?", None])
def test_model_name_cannot_change_the_request_path(model):
    with pytest.raises(Refused, match="deployment"):
        sent("/v1/chat/completions", {"model": model}, api="openai", url=AZURE + DATED)


@pytest.mark.parametrize(
    ("api", "url", "header", "prefix"),
    [
        ("anthropic", VENDOR, "x-api-key", ""),
        ("anthropic", OTHER, "x-api-key", ""),
        ("anthropic", f"{BEDROCK}/anthropic", "authorization", "Bearer "),
        ("anthropic", "https://aws-external-anthropic.us-east-1.api.aws", "x-api-key", ""),
        ("anthropic", "https://shop.services.ai.azure.com/anthropic", "x-api-key", ""),
        ("openai", f"{AZURE}/openai/v1", "authorization", "Bearer "),
        ("openai", AZURE + DATED, "api-key", ""),
    ],
)
def test_a_server_gets_the_key_in_one_header_and_the_lenders_headers(api, url, header, prefix):
    path = "/v1/messages" if api == "anthropic" else "/v1/responses"
    headers = sent(path, api=api, url=url, headers=("X-Team: a: b",)).headers
    assert {name.decode(): value.decode() for name, value in headers.items() if KEY.encode() in value} == {
        header: prefix + KEY
    }
    assert headers[b"x-team"] == b"a: b"


def test_key_uses_the_header_that_the_lender_has_not_set():
    upstream = sent("/v1/messages", api="anthropic", headers=("X-Api-Key: of the proxy",))
    assert (upstream.headers[b"x-api-key"], upstream.other_headers) == (b"of the proxy", None)
    assert upstream.headers[b"authorization"] == f"Bearer {KEY}".encode()


@pytest.mark.parametrize(("url", "sends_betas"), [(VENDOR, True), (BEDROCK, False), (f"{OTHER}/anthropic/v1", False)])
def test_claude_code_sends_no_experimental_betas_to_a_cloud(url, sends_betas):
    variables = variables_of(PRESETS["claude"], Pool(type="test", command=("true",), model_url=url))
    assert ("CLAUDE_CODE_DISABLE_EXPERIMENTAL_BETAS" not in variables) == sends_betas


@pytest.mark.parametrize("model", ["openai.gpt-5.5", "anthropic.claude-opus-5", "anthropic.claude-haiku-4-5"])
def test_the_models_of_bedrock_have_prices(model):
    assert Prices(f"{BEDROCK}/openai/v1").of(model) is not None


@pytest.mark.parametrize(
    ("error", "blamed"),
    [
        ({"type": "too_many_requests", "code": "no_capacity"}, "HTTP 429"),
        ({"code": "429"}, "HTTP 429"),
        ({"type": "serviceUnavailableException"}, "HTTP 500"),
        ({"message": "the runner has stopped"}, "HTTP 500"),
        ({"type": "invalid_request_error"}, "refused the request"),
        ({"code": "context_length_exceeded"}, "refused the request"),
        ({"code": "content_filter"}, "refused the request"),
    ],
)
def test_stream_error_is_attributed_to_the_server_unless_it_blames_the_request(error, blamed):
    assert blamed in failure_of(200, error, {}, KEY).reason


def test_lenders_first_model_replaces_the_presets_default_models():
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
def test_lender_side_errors_are_distinguished(status, error, failure):
    assert upstream_error_of(status, error, {}) == failure


def test_forbidden_model_is_not_a_key_error_and_retry_after_may_be_a_date():
    assert "this model" in upstream_error_of(403, {"code": "model_not_found"}, {}).reason
    date = format_datetime(datetime.now(UTC) + timedelta(minutes=10), usegmt=True)
    assert 300 < upstream_error_of(429, {"code": "rate_limit_exceeded"}, {"retry-after": date}).retry_after_s <= 600


@pytest.mark.parametrize("form", ['{"error": {"message": "%s"}}', '{"error": "%s"}', '{"detail": "%s"}', "%s"])
def test_lender_sees_the_server_message_without_the_key(form):
    body = form % f"Incorrect key {KEY[:8]}***{KEY[-4:]} given\u202e"
    failure = failure_of(401, error_in(body.encode()), {}, KEY)
    assert (failure.reason, failure.words) == (BAD_KEY.reason, "Incorrect key *** given?")
