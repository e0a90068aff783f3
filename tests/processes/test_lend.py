"""`zenmesh lend` and `reload` on running nodes, and a plain program with a model."""

from __future__ import annotations

import sys
import threading

import pytest

from tests.support import small_acp_agent
from tests.support.coding import KEY, key_file_of, last_task, lend, submit, typed
from tests.support.indexes import Index
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Say, ScriptedModel

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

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
LINGER = """
import contextlib, os, signal, urllib.request
with contextlib.suppress(OSError):
    urllib.request.urlopen(input())
urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/responses", b'{"model": "mine"}').read()
signal.pause()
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


@pytest.mark.smoke
def test_program_uses_a_model_without_the_key_and_survives_reconfiguration(swarms, model):
    alice, bob = swarms
    lend(alice, model, "ask", "--to", "bob", "--read", key_file_of(alice).parent, "--", sys.executable, "-c", ASK)
    go_on = threading.Event()
    model.queue.append(lambda _: go_on.wait(60) and Say("the answer"))
    bob.wait_offered("ask")
    task = submit(bob, str(key_file_of(alice)), "--type", "ask")
    alice.wait_until(lambda _: model.requests, "the request")
    assert "no swarm named bobb" in typed(alice, "lend", "ask", "--to", "bobb").err
    typed(alice, "lend", "ask", "--stop")
    go_on.set()
    task = bob.cli("task", "wait", task["id"]).json
    assert "the answer" in task["result"]
    assert KEY not in task["result"]
    assert task["usage"] == {"input_tokens": INPUT_TOKENS, "output_tokens": OUTPUT_TOKENS}


def test_lender_can_inspect_and_stop_a_running_task(swarms, model):
    alice, bob = swarms
    with ScriptedModel() as other:
        host = f"127.0.0.1:{other.port}"
        lend(
            alice,
            model,
            "seen",
            *("--to", "bob"),
            "--price",
            "mine=1000,1000",
            "--allow-host",
            host,
            "--",
            sys.executable,
            "-c",
            LINGER,
        )
        bob.wait_offered("seen")
        task = submit(bob, f"http://{host}/", "--type", "seen", "--max-usd", 9)
        alice.wait_until(
            lambda _: alice.cli("lent", "list", "--type", "seen").json["runs"] and model.requests, "the request"
        )
        alice.wait_until(lambda _: alice.cli("lent", "show", task["id"]).json["runs"][0]["cost"], "its cost")
    assert "notifying bob" in typed(alice, "lent", "cancel", task["id"][:8], "--reason", "enough").out
    bob.wait_until(lambda _: bob.cli("task", "show", task["id"]).json["state"] == "FAILED", "the end")
    assert bob.cli("task", "show", task["id"]).json["error"] == "the lender stopped the task: enough"
    cost = f"${(INPUT_TOKENS + OUTPUT_TOKENS) / 1000:.2f}"
    seen = typed(alice, "lent", "show", task["id"]).out
    assert [word for word in ("bob", "mine", host, cost, "stopped") if word not in seen] == []
    for home, words in (
        (alice, ["lent", "list"]),
        (alice, ["usage"]),
        (bob, ["usage"]),
        (bob, ["task", "show", task["id"]]),
    ):
        assert cost in typed(home, *words).out


def test_a_key_in_the_nodes_environment_reaches_only_the_gateway(swarms, model):
    alice, bob = swarms
    access = "--to", "bob", "--key-env", "LENDERS_KEY", "--model-url", model.url
    typed(alice, "lend", "env", *access, "--", sys.executable, "-c", ASK)
    model.queue.append(Say("the answer"))
    bob.wait_offered("env")
    result = submit(bob, "/proc/self/environ", "--type", "env", "--wait")["result"]
    assert ("the answer" in result, KEY in result) == (True, False)


def test_a_task_waits_when_the_key_is_bad_although_its_agent_succeeds(swarms, model):
    alice, bob = swarms
    lend(alice, model, "locked", "--to", "bob", "--", sys.executable, "-c", ASK)
    key_file_of(alice).write_text("revoked")
    bob.wait_offered("locked")
    submit(bob, "x", "--type", "locked")
    bob.wait_until(lambda _: "refuses the lender's API key" in str(last_task(bob)["reason"]), "the reason")
    assert last_task(bob)["state"] == "QUEUED"


def test_blocked_host_is_reported_to_both_and_the_suggested_command_allows_it(swarms):
    alice, bob = swarms
    fetch = "import sys, urllib.request as web; [web.urlopen(url).read() for url in input().split()]"
    with Index() as first, Index() as second:
        for index in (first, second):
            index.add_wheel("greet")
        by_name = second.pypi.replace("127.0.0.1", "localhost")
        options = ("--allow-host", first.host, "--index", f"pypi={by_name}", "--tool", "sh")
        typed(alice, "lend", "fetch", "--to", "bob", *options, "--", sys.executable, "-c", fetch)
        urls = f"{first.pypi}greet/ {by_name}greet/ http://packages.test/"
        bob.wait_offered("fetch")
        task = submit(bob, urls, "--type", "fetch", "--wait")
        assert first.requests == second.requests == ["/simple/greet/"]
    assert "not allowed to access packages.test (" in task["warnings"][0]
    hosts = [first.host, by_name.split("/")[2]]
    assert f"{' '.join(hosts)}  sh" in bob.cli_text("agents")

    typed(alice, *alice.cli_text("agents").partition("To allow it, run: zenmesh ")[2].splitlines()[0].split())
    assert "was denied access" not in alice.cli_text("agents")
    allowed = [hosts[0], "packages.test", hosts[1]]
    bob.wait_until(lambda _: allowed in [offer["hosts"] for offer in bob.call("agents")["offers"]], "the new offer")


def test_status_says_how_to_fix_a_missing_tool(swarms, tmp_path):
    alice, _ = swarms
    (tool := tmp_path / "build").symlink_to("/bin/true")
    typed(alice, "lend", "builder", "--tool", tool, "--", "cat")
    tool.unlink()
    assert "no longer exists. To locate it again, run: zenmesh lend builder --tool build" in str(
        alice.call("status")["warnings"]
    )
    typed(alice, "lend", "builder", "--stop")


@pytest.mark.covered_by(
    "tests/processes/test_laptops.py::test_team_recovers_after_losing_its_quorum",
)
def test_any_acp_agent_is_lent_by_its_command(swarms):
    alice, bob = swarms
    typed(alice, "lend", "small", "--mode", "acp", "--to", "bob", "--", sys.executable, small_acp_agent.__file__)
    bob.wait_offered("small")
    first = submit(bob, "one", "--type", "small", "--wait")
    assert submit(bob, "two", "--continue", first["id"], "--wait")["result"] == "one\ntwo"


def test_a_running_node_refuses_an_outsider_until_hosting_is_declared(swarms, tmp_path, monkeypatch):
    alice, bob = swarms
    (tmp_path / "paying.py").write_text("def pay(task): ...\n")
    monkeypatch.chdir(tmp_path)
    assert "--no-hosted" in typed(alice, "lend", "pay", "paying:pay", "--open", "--to", "bob", check=False).err
    typed(alice, "lend", "pay", "paying:pay", "--open")
    config = alice.directory / "config.toml"
    config.write_text(config.read_text().replace('type = "pay"', 'type = "pay"\nlend_to = ["bob"]'))
    assert "to lend it to bob, say whether it is hosted" in typed(alice, "reload", check=False).err
    typed(alice, "lend", "pay", "--hosted")
    bob.wait_offered("pay")


def test_reload_applies_manual_edits_and_rejects_invalid_ones(swarms):
    alice, bob = swarms
    assert bob.lend(type="echo", command=["cat"]).cli_text("reload") == "added  echo\n"
    assert "agents[wrong].count" in typed(bob.lend(type="wrong", command=["cat"], count=0), "reload", check=False).err
    alice.wait_offered("echo")
    assert submit(alice, "hello", "--type", "echo", "--wait")["result"] == "hello"
    typed(bob, "lend", "wrong", "--stop")
    assert bob.cli_text("reload") == "no changes to the agents\n"
