"""An agent without a closed sandbox uses the gateway with a token that belongs to its process."""

from __future__ import annotations

import json
import socket
from functools import partial
from urllib.parse import urlsplit

import httpx
import pytest
import trio

from bootstrap.home.config import check_config
from lending.protocol.effects.agent_io import AgentReady, RunUsage
from lending.sandbox.sandbox import Sandbox
from tests.support.agents import bubblewrap, eventually, python, speaker, working
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, ScriptedModel
from wire.errors import ConfigError

KEY = "made-up-key-of-the-lender"
ASK = {"model": "small", "max_tokens": 50, "messages": [{"role": "user", "content": "Hello"}]}
# For each API: the variables and the header that the vendor's SDK uses, and the path that it appends.
SDKS = {
    "openai": ("OPENAI_BASE_URL", "OPENAI_API_KEY", "Authorization", "Bearer ", "/chat/completions"),
    "anthropic": ("ANTHROPIC_BASE_URL", "ANTHROPIC_API_KEY", "X-Api-Key", "", "/v1/messages"),
    "gemini": ("GOOGLE_GEMINI_BASE_URL", "GEMINI_API_KEY", "x-goog-api-key", "", "/v1/models/small:generateContent"),
}
CLIENT = """
import json, os, sys, urllib.request
url, key, header, prefix, path, body, times = json.load(sys.stdin)
for _ in range(times):
    headers = {header: prefix + os.environ[key]}
    urllib.request.urlopen(urllib.request.Request(os.environ[url] + path, json.dumps(body).encode(), headers)).read()
print(json.dumps(dict(os.environ)))
"""
# Writes its URL and token to the file that the input names, and stays in its task.
WAITER = """
for line in heard():
    if line["op"] == "task":
        with open(line["input"], "w") as file:
            json.dump([os.environ["OPENAI_BASE_URL"], os.environ["OPENAI_API_KEY"]], file)
"""


@pytest.fixture
def model(monkeypatch):
    monkeypatch.setenv("LENDERS_KEY", KEY)
    with ScriptedModel() as model:
        yield model


def settings(model, api="openai"):
    return {"model_api": api, "model_url": model.url, "key_env": "LENDERS_KEY", "closed": False}


@pytest.mark.matrix
@pytest.mark.parametrize(("api", "has_bubblewrap"), [("openai", False), ("anthropic", True), ("gemini", False)])
async def test_requests_are_metered_and_the_agent_has_no_key(tmp_path, model, api, has_bubblewrap):
    body = {"contents": [{"role": "user", "parts": [{"text": "Hello"}]}]} if api == "gemini" else ASK
    deep = tmp_path / ("longer-than-a-socket-path-" * 5)
    sandbox = bubblewrap(deep) if has_bubblewrap else Sandbox()
    async with working(deep, python(CLIENT, **settings(model, api)), sandbox=sandbox) as driver:
        environment = await driver.result("test-1", [*SDKS[api], body, 2])
    usage = [report for report in driver.history if isinstance(report, RunUsage)][-1]
    assert (usage.input_tokens, usage.output_tokens) == (2 * INPUT_TOKENS, 2 * OUTPUT_TOKENS)
    assert KEY not in str(environment)
    assert not [name for name in environment if "proxy" in name.lower()]
    for request in model.requests:
        assert KEY in str(request.headers)
        assert environment[SDKS[api][1]] not in str(request.headers)


@pytest.mark.long
async def test_a_spending_limit_stops_the_task(tmp_path, model):
    async with working(tmp_path, python(CLIENT, **settings(model))) as driver:
        ended = await driver.work("test-1", [*SDKS["openai"], ASK, 5], max_tokens=1)
    assert (ended.out_of_tokens, len(model.requests)) == (True, 1)


@pytest.mark.long
async def test_model_requests_bypass_a_proxy_that_the_pool_passes_on(tmp_path, model, monkeypatch):
    with ScriptedModel() as proxy:
        monkeypatch.setenv("http_proxy", proxy.url)
        monkeypatch.setenv("NO_PROXY", "shop.example")
        pool = python(CLIENT, environment=("http_proxy", "NO_PROXY"), **settings(model))
        async with working(tmp_path, pool) as driver:
            environment = await driver.result("test-1", [*SDKS["openai"], ASK, 1])
    assert (len(model.requests), len(proxy.requests), environment["no_proxy"]) == (1, 0, "shop.example,127.0.0.1")


@pytest.mark.long
async def test_only_the_token_of_the_process_is_accepted(tmp_path, model):
    async def post(url, **headers):
        send = partial(httpx.post, f"{url}/chat/completions", json=ASK, headers=headers)
        return await trio.to_thread.run_sync(send)

    async with working(tmp_path, speaker(WAITER, count=2, **settings(model))) as driver:
        files = {agent: tmp_path / f"{agent}.json" for agent in ("test-1", "test-2")}
        await eventually(lambda: files.keys() <= {one.agent for one in driver.history if isinstance(one, AgentReady)})
        for agent, file in files.items():
            driver.begin(agent, str(file))
        await eventually(lambda: all(file.exists() and file.read_text() for file in files.values()))
        (url, token), (_, other) = (json.loads(file.read_text()) for file in files.values())
        wrong = ["", "Bearer", "Bearer zenmesh-gateway", f"Bearer {other}", f"Bearer {token[:-1]}"]
        for headers in [{}, {"user-agent": token}, *({"authorization": value} for value in wrong)]:
            refused = await post(url, **headers)
            assert refused.status_code == 401
            assert "OPENAI_API_KEY" in refused.json()["error"]["message"]
        assert model.requests == []
        assert (await post(url, authorization=f"Bearer {token}")).status_code == 200
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", urlsplit(url).port))


def configured(**table):
    table = {"type": "work", "command": ["true"], "model_url": "http://127.0.0.1:8000", **table}
    return check_config({"swarm": "alice", "project": "shop", "agents": [table]}).agents[0]


def test_a_pool_with_a_model_is_open_only_on_request():
    assert (configured().closed, configured(closed=False).closed) == (True, False)


@pytest.mark.parametrize(
    "setting",
    [
        {"mode": "acp"},
        {"runs_code": True},
        {"allow_hosts": ["shop.example"]},
        {"indexes": ["pypi=https://shop.example/simple"]},
        {"knows": "/srv/shop"},
        {"works_on": "/srv/shop"},
    ],
)
def test_agents_that_need_confinement_get_no_open_gateway(setting):
    assert configured(**setting).closed
    with pytest.raises(ConfigError, match="need a closed sandbox"):
        configured(closed=False, **setting)
