"""Tasks that share a process share a gateway socket, but each has its own cost, limits and lifetime."""

from __future__ import annotations

import json
import os
import queue
import random
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx
import pytest

from lending.gateway import bridge
from lending.protocol.costs.spending import NO_USAGE, Limits, Quota
from tests.support.gateways import gateway
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Raw, Say, ScriptedModel

ONE = INPUT_TOKENS + OUTPUT_TOKENS
ASK = {"model": "small", "messages": [{"role": "user", "content": "Hello"}]}

# Each library sends one request for a task and one outside of any task. `httpx` is imported after `install`.
WORKER = """
import asyncio, json, os, sys, urllib.request
from types import SimpleNamespace
from zenmesh.agent import current
from zenmesh.agent.process import patches

patches.install()
patches.install()
import httpx

body, path = json.loads(sys.argv[1]), "/v1/chat/completions"
url, client = os.environ["ZENMESH_MODEL_URL"] + path, httpx.Client()

async def send_async():
    async with httpx.AsyncClient() as client:
        await client.post(url, json=body)

for name, send in {
    "sync": lambda: client.post(url, json=body),
    "async": lambda: asyncio.run(send_async()),
    "urllib": lambda: urllib.request.urlopen(url, json.dumps(body).encode()).read(),
    "another server": lambda: client.post(sys.argv[2] + path, json=body),
}.items():
    for task in (SimpleNamespace(id=name), None):
        current.CURRENT_TASK.set(task)
        send()
"""


@pytest.fixture(scope="module")
def served():
    with ScriptedModel() as model, gateway(model_api="openai", model_url=model.url, concurrency=100) as open_run:
        yield model, open_run


@pytest.fixture
def model(served):
    served[0].requests.clear()
    served[0].queue.clear()
    return served[0]


@pytest.fixture
def open_task(served, tmp_path):
    return partial(served[1], tmp_path)


def ask(run, tag=None):
    return run.http.post("/v1/chat/completions", json=ASK, headers={"Zenmesh-Task": tag} if tag else {})


def test_each_request_is_charged_to_its_task_and_limited_by_it(open_task, model):
    limited, other = open_task(tag="a", max_tokens=1), open_task(tag="b")
    assert [ask(other, tag).status_code for tag in "ababb"] == [200, 200, 400, 200, 200]
    assert (limited.close().limit, other.close()) == (True, None)
    assert (sum(limited.usage), sum(other.usage)) == (ONE, 3 * ONE)
    assert "zenmesh-task" not in model.requests[0].headers


@pytest.mark.parametrize("limit", [{"max_tokens": 10**9}, {"max_micro_usd": 10**9}, {"allowed": Limits(10**9)}])
def test_untagged_request_is_refused_while_a_task_has_a_limit(open_task, model, limit):
    free, limited = open_task(tag="a"), open_task(tag="b", **limit)
    assert "Zenmesh-Task" in ask(free).text
    assert (limited.close(), model.requests) == (None, [])
    assert ask(free).status_code == 200
    assert (free.close(), free.usage, free.untagged_tokens) == (None, (0, 0), ONE)


def test_untagged_requests_use_up_the_quota_for_every_task(open_task, model):
    runs = [open_task(tag=tag, quota=Quota("untagged", 1, Limits(tokens=ONE), NO_USAGE)) for tag in "ab"]
    assert [ask(runs[0]).status_code for _ in range(2)] == [200, 400]
    assert [run.close().limit for run in runs] == [True, True]


def test_task_that_waits_for_the_quota_says_how_to_raise_it(open_task, model):
    waits, quota = queue.Queue(), Quota("reserved", 1, Limits(tokens=100_000), NO_USAGE)
    first, second = open_task(tag="a", quota=quota), open_task(tag="b", quota=quota, on_wait=waits.put)
    arrived, answer = threading.Event(), threading.Event()
    model.queue.append(lambda _: Say(f"{arrived.set()} {answer.wait(20)}"))
    with ThreadPoolExecutor() as threads:
        threads.submit(ask, first, "a")
        assert arrived.wait(20)
        waiting = threads.submit(ask, second, "b")
        assert "--usd-per-day" in waits.get(timeout=20).text
        answer.set()
        assert (waiting.result().status_code, waits.get(timeout=20).over) == (200, True)


def test_closing_a_task_aborts_only_its_own_requests(open_task, model):
    arrived, answer = threading.Barrier(4, timeout=20), threading.Event()
    model.queue.extend([lambda _: Say(f"{arrived.wait()} {answer.wait(20)}")] * 3)
    closed, other = open_task(tag="a"), open_task(tag="b")
    with ThreadPoolExecutor() as threads:
        aborted, *others = (threads.submit(ask, other, tag) for tag in ("a", "b", None))
        arrived.wait()
        closed.close()
        assert isinstance(aborted.exception(), httpx.TransportError)
        answer.set()
        assert [request.result().status_code for request in others] == [200, 200]
    assert "not running" in ask(other, "a").text
    assert (other.close(), sum(other.usage), other.untagged_tokens) == (None, ONE, ONE)


def test_last_task_reports_an_untagged_request_that_it_aborts(open_task, model):
    answer = threading.Event()

    def parts():
        yield b'data: {"usage": {"prompt_tokens": 700}}\n\n'
        answer.wait(20)

    model.queue.append(Raw(200, parts(), {"content-type": "text/event-stream"}))
    run = open_task(tag="a")
    with run.http.stream("POST", "/v1/chat/completions", json=ASK) as response:
        next(lines := response.iter_lines())
        run.close()
        answer.set()
        lines.close()
    assert run.untagged_tokens >= 700
    with pytest.raises(httpx.ConnectError):
        ask(run, "a")
    assert ask(open_task(tag="b"), "b").status_code == 200


def test_embeddings_are_priced_by_their_input(open_task, model):
    answer = {"data": [{"embedding": [0.5, 0.25]}], "usage": {"prompt_tokens": 50_000, "total_tokens": 50_000}}
    model.queue.append(Raw(200, [json.dumps(answer).encode()]))
    run = open_task(max_micro_usd=10**6)
    assert run.http.post("/v1/embeddings", json={"model": "text-embedding-3-small", "input": "a"}).json() == answer
    assert (run.close(), run.usage, run.spent.micro_usd) == (None, (50_000, 0), 1000)  # $0.02 per million tokens


def test_two_borrowers_cannot_share_a_socket(open_task):
    open_task(tag="a", quota=Quota("alice", 1, Limits(), NO_USAGE))
    with pytest.raises(OSError, match="failed to open"):
        open_task(tag="b", quota=Quota("bob", 1, Limits(), NO_USAGE))


@pytest.mark.long
def test_a_hundred_requests_pass_the_bridge_and_the_gateway_concurrently(open_task, model):
    together = threading.Barrier(100, timeout=60)
    model.queue.extend([lambda _: Say(str(together.wait()))] * 100)
    runs = {tag: open_task(tag=tag) for tag in "ab"}
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(101) as threads:

        def relay():
            loop = bridge._Loop()
            for _ in range(100):
                loop.advance(bridge._connect(loop, listener.accept()[0], runs["a"].socket, ""))
            loop.run()

        listener.settimeout(60)
        threads.submit(relay)
        with httpx.Client(base_url=f"http://127.0.0.1:{listener.getsockname()[1]}", timeout=60) as runs["a"].http:
            assert {answer.status_code for answer in threads.map(partial(ask, runs["a"]), "aaab" * 25)} == {200}
    assert [(run.close(), sum(run.usage)) for run in runs.values()] == [(None, 75 * ONE), (None, 25 * ONE)]


@pytest.mark.long
def test_worker_tags_only_a_tasks_requests_to_the_gateway(model):
    with ScriptedModel() as other:
        command = [sys.executable, "-c", WORKER, json.dumps(ASK), other.url]
        subprocess.run(command, env=os.environ | {"ZENMESH_MODEL_URL": model.url}, check=True)
    tags = [request.headers.get("zenmesh-task") for request in (*model.requests, *other.requests)]
    assert tags == ["sync", None, "async", None, "urllib", None, None, None]


@pytest.mark.long
def test_bridge_tunnels_more_data_than_fits_in_the_sockets_buffers(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    data, loop = random.Random(1).randbytes(8 << 20), bridge._Loop()
    with (
        socket.create_server("socket", family=socket.AF_UNIX) as unix,
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname(), timeout=20) as agent,
        ThreadPoolExecutor() as threads,
    ):
        loop.advance(bridge._connect(loop, listener.accept()[0], "socket", "localhost:5432"))
        relaying = threads.submit(loop.run)
        with unix.accept()[0] as far, far.makefile("rb") as requests, agent.makefile("rb") as answers:
            assert far.recv(999).startswith(b"CONNECT localhost:5432 ")
            threads.submit(far.sendall, b"HTTP/1.1 200 OK\r\n\r\n" + data)
            threads.submit(lambda: (agent.sendall(data), agent.shutdown(socket.SHUT_WR)))
            assert requests.read() == data
            assert answers.read(len(data)) == data
        relaying.result(20)
