"""Each preset with the models that people lend, against a scripted model that refuses what the real server would."""

from __future__ import annotations

import re

import pytest

from bootstrap.home.home import Home
from bootstrap.system.agents import installation_of
from frontends.coding.cli.model_trial import try_agent
from tests.support import npm
from tests.support.cases import in_soak
from tests.support.coding import KEY, lend, submit, typed, wait_idle, without_trial
from tests.support.processes import Federation
from tests.support.scripted_model import Raw, Say, ScriptedModel, Shell
from zenmesh.coding.presets import PRESETS

pytestmark = [pytest.mark.processes, pytest.mark.first]

ASKS = "python3 -c 'input()' 2>&1 | tail -1"


@pytest.fixture
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("vendors")) as federation:
        yield federation.form("alice", "bob")


@pytest.fixture
def coder(nodes, model, request):
    """Alice lends a preset with these options. Returns its type."""
    type_ = f"coder-{model.port}"
    lend(nodes[0], model, type_, "--to", "bob", "--preset", *request.param.split(), path=npm.coding_agents())
    yield type_
    typed(nodes[0], "lend", type_, "--stop")


@pytest.mark.parametrize(
    "coder",
    [
        "claude --model qwen3-coder --context-window 65536",
        *in_soak("claude", "codex", "gemini", "opencode --model gpt-5.5"),
    ],
    indirect=True,
)
def test_preset_sends_only_what_its_server_accepts_and_needs_no_terminal(nodes, model, coder, request):
    prompt = model.prompt("/health answers 500.", Shell(ASKS), lambda asked: Say(asked.results[-1]))
    task = submit(nodes[1], prompt, "--type", coder, "--wait")
    assert ([why for _, why in model.refused], "EOFError" in str(task["result"])) == ([], True), task
    _, *options = request.node.callspec.params["coder"].split()
    if options:
        assert all(options[1] in f"{asked.path} {asked.body.get('model')}" for asked in model.requests)
    if "--context-window" in options:
        assert {asked.body["max_tokens"] for asked in model.requests} == {65536 // 4}
    routes = [asked for asked in model.requests if "complexity_score" in str(asked.body.get("generationConfig"))]
    assert len(model.requests) - len(routes) == 2, "it asks for no title"


@pytest.mark.parametrize("coder", ["codex", *in_soak("claude", "gemini", "opencode --model small")], indirect=True)
def test_answer_truncated_by_the_model_is_not_reported_as_done(nodes, model, coder):
    for flaw, words in (("cut", "limit|maximum|max_output"), ("blocked", "block|refus|filter")):
        prompt = model.prompt("Explain.", *[Say("The first half", flaw)] * 20)
        task = submit(nodes[1], prompt, "--type", coder, "--wait")
        assert task["state"] == "FAILED", task
        assert re.search(words, task["error"]), task


@pytest.mark.parametrize(
    ("coder", "change"),
    [
        ("codex", ["--model-header", "openai-organization: other"]),
        pytest.param(
            "opencode --model gpt-5.5", ["--model-header", "openai-organization: other"], marks=pytest.mark.soak
        ),
        ("opencode --model qwen3-coder", ["--model", "gpt-5.5"]),
    ],
    indirect=["coder"],
)
def test_conversation_continues_under_another_account_or_model(nodes, model, coder, change):
    alice, bob = nodes
    first = submit(bob, model.prompt("Look.", Shell("expr 4000 + 242"), Say("Seen.")), "--type", coder, "--wait")
    typed(without_trial(alice), "lend", coder, *change)
    wait_idle(alice, coder)
    prompt = model.prompt("Again.", Shell("true"), lambda asked: Say(asked.results[0]))
    second = submit(bob, prompt, "--continue", first["id"], "--wait")
    assert "4242" in str(second["result"]), second
    assert len(model.refused) == ("--model-header" in change)


@pytest.mark.parametrize("coder", ["claude"], indirect=True)
def test_lender_is_warned_about_model_errors_until_the_model_recovers(nodes, model, coder):
    alice, bob = nodes
    model.queue.extend([Raw(400, [b'{"error": {"message": "account 4711 is on hold"}}'])] * 2)
    task = submit(bob, "Hello.", "--type", coder)
    alice.wait_until(lambda status: "4711 is on hold" in str(status["warnings"]), "a warning")
    assert "4711" not in str(bob.call("task/show", {"task": task["id"]}))
    assert "the model responded" in typed(without_trial(alice), "lend", coder, "--try", "--count", "2").out
    assert typed(bob, "task", "wait", task["id"]).out == "ok\n"
    assert "4711" not in typed(alice, "status").out


@pytest.mark.parametrize("coder", ["claude", *in_soak("codex", "gemini", "opencode --model mine")], indirect=True)
def test_a_tested_agent_passes_the_trial_of_an_update(nodes, model, coder):
    home = Home(nodes[0].directory)
    (pool,) = (pool for pool in home.config().agents if pool.type == coder)
    assert installation_of(PRESETS[pool.preset], pool.command).version == PRESETS[pool.preset].version
    assert (try_agent(home, home.config(), coder), model.requests) == ("", [])
