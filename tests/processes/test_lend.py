"""`zenmesh lend` and `reload` on running nodes, and a plain program with a model."""

from __future__ import annotations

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
    with Federation(tmp_path_factory.mktemp("lend")) as federation:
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


def test_a_task_waits_when_the_key_is_bad_although_its_agent_succeeds(swarms, model):
    alice, bob = swarms
    lend(alice, model, "locked", "--", sys.executable, "-c", ASK)
    key_file_of(alice).write_text("revoked")
    submit(bob, "x", "--type", "locked")
    bob.wait_until(lambda _: "refuses the lender's API key" in str(last_task(bob)["reason"]), "the reason")
    assert last_task(bob)["state"] == "QUEUED"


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
