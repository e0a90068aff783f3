"""`zenmesh lend` and `reload` on running nodes, and a plain program with a model."""

from __future__ import annotations

import socket
import sys
import threading

import pytest

from mesh.agents.sandbox import find_sandbox
from tests.support import small_acp_agent
from tests.support.coding import KEY, key_file_of, last_task, lend, submit, typed
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Say, ScriptedModel

pytestmark = [
    pytest.mark.processes,
    pytest.mark.skipif(bool(find_sandbox().problem), reason="bubblewrap does not run here"),
]

# Prints the model's answer, or why there is none, and then all that it knows of keys. It always succeeds.
ASK = """
import os, sys, urllib.request
url = os.environ["OPENAI_BASE_URL"] + "/responses"
for read in (lambda: urllib.request.urlopen(url, b"{}"), lambda: open(input())):
    try:
        print(read().read())
    except (OSError, EOFError) as error:
        print(error)
print(dict(os.environ))
"""


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("lend")) as federation, pytest.MonkeyPatch.context() as patch:
        patch.setenv("LENDERS_KEY", KEY)
        yield federation.form("alice", "bob")


@pytest.fixture
def model():
    with ScriptedModel(KEY) as model:
        yield model


def test_a_program_has_a_model_but_no_key_and_outlives_a_change(swarms, model):
    alice, bob = swarms
    lend(alice, model, "ask", "--read", key_file_of(alice).parent, "--", sys.executable, "-c", ASK)
    go_on = threading.Event()
    model.queue.append(lambda _: go_on.wait(60) and Say("the answer"))
    task = submit(bob, str(key_file_of(alice)), "--type", "ask")
    alice.wait_until(lambda _: model.requests, "the request")
    assert "no member of the federation is called bobb" in typed(alice, "lend", "ask", "--to", "bobb").err
    typed(alice, "lend", "ask", "--stop")
    go_on.set()
    task = bob.cli("task", "wait", task["id"]).json
    assert "the answer" in task["result"]
    assert KEY not in task["result"]
    assert task["usage"] == {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS}


def test_a_key_in_the_nodes_environment_reaches_only_the_gateway(swarms, model):
    alice, bob = swarms
    typed(alice, "lend", "env", "--key-env", "LENDERS_KEY", "--model-url", model.url, "--", sys.executable, "-c", ASK)
    model.queue.append(Say("the answer"))
    result = submit(bob, "/proc/self/environ", "--type", "env", "--wait")["result"]
    assert ("the answer" in result, KEY in result) == (True, False)


def test_a_task_waits_when_the_key_is_bad_although_its_agent_succeeds(swarms, model):
    alice, bob = swarms
    lend(alice, model, "locked", "--", sys.executable, "-c", ASK)
    key_file_of(alice).write_text("revoked")
    submit(bob, "x", "--type", "locked")
    bob.wait_until(lambda _: "refuses the lender's API key" in str(last_task(bob)["reason"]), "the reason")
    assert last_task(bob)["state"] == "QUEUED"


def test_an_ordinary_client_reaches_an_allowed_host(swarms):
    alice, bob = swarms
    with socket.create_server(("127.0.0.2", 0)) as server:  # 127.0.0.1 is the sandbox's own
        server.settimeout(60)
        host = f"127.0.0.2:{server.getsockname()[1]}"
        fetch = "import urllib.request; print(urllib.request.urlopen(input()).read().decode())"
        typed(alice, "lend", "fetch", "--allow-host", host, "--", sys.executable, "-c", fetch)
        task = submit(bob, f"http://{host}/package", "--type", "fetch")
        with server.accept()[0] as client:
            assert client.recv(1000).startswith(b"GET /package ")
            client.sendall(b"HTTP/1.0 200 OK\r\n\r\nthe package")
    assert bob.cli("task", "wait", task["id"]).json["result"] == "the package"


def test_any_acp_agent_is_lent_by_its_command(swarms):
    alice, bob = swarms
    typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
    first = submit(bob, "one", "--type", "small", "--wait")
    assert submit(bob, "two", "--continue", first["id"], "--wait")["result"] == "one\ntwo"


def test_reload_takes_edits_by_hand_and_refuses_wrong_ones(swarms):
    alice, bob = swarms
    assert bob.lend(type="echo", command=["cat"]).cli_text("reload") == "added  echo\n"
    assert "agents[wrong].count" in typed(bob.lend(type="wrong", command=["cat"], count=0), "reload", check=False).err
    assert submit(alice, "hello", "--type", "echo", "--wait")["result"] == "hello"
    typed(bob, "lend", "wrong", "--stop")
    assert bob.cli_text("reload") == "no agents have changed\n"
