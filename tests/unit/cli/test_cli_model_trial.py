"""`lend --try` and `doctor --models`, with a sandbox, a gateway and an agent that calls every failure a success."""

from __future__ import annotations

import io
import json
import sys

import pytest

from bootstrap.system.service_variables import save_variables
from frontends.cli import console
from frontends.coding.cli import model_trial
from tests.support import small_acp_agent
from tests.support.commands import command, conforms, machine
from tests.support.outcomes import mentions
from tests.support.scripted_model import Raw, Say, ScriptedModel

pytestmark = pytest.mark.sandbox

AGENT = ("--mode", "acp", "--", sys.executable, small_acp_agent.__file__)
PLAIN = ("--model", "small", "--", "cat")


@pytest.fixture
def home(tmp_path, monkeypatch):
    home = machine(tmp_path, "alice").home
    monkeypatch.setenv("ZENMESH_HOME", str(home.path))
    return home


@pytest.fixture
def model():
    with ScriptedModel() as model:
        yield model


def failure(status, message):
    return Raw(status, [json.dumps({"error": {"message": message}}).encode()])


@pytest.mark.long
def test_trial_reports_its_cost_and_doctor_reports_later_failures(home, model):
    server = ("--model-url", model.url, "--model-header", "x-team: 7", "--price", "small=1000,0")
    ran = command("lend", "x", "--try", "--json", *server, *PLAIN)
    conforms(ran.json, "lend")
    assert ran.json["trial"].endswith("cost 1,200 input and 40 output tokens, about $1.20")
    assert [request.headers["x-team"] for request in model.requests] == ["7"]
    assert (ran.json["pool"]["model_headers"], "x-team: 7" in home.config_file.read_text()) == (["x-team: ***"], True)
    model.queue.append(failure(400, "Your credit balance is too low"))
    assert "model" not in [check["name"] for check in command("doctor", "--json").json["checks"]]
    ran = command("doctor", "--models")
    assert ran.code == 1
    assert mentions(ran.out, "out of credit", '"Your credit balance is too low"', "cost nothing")


@pytest.mark.long
@pytest.mark.parametrize(
    ("answer", "said"),
    [
        (
            failure(400, "anthropic-workspace-id is required"),
            'is required". To fix this: specify it with --model-header',
        ),
        (Say("half", "cut"), "the model's answer reached its length limit"),
    ],
)
def test_a_trial_that_fails_says_why_and_changes_nothing(home, model, answer, said):
    model.queue.append(answer)
    ran = command("lend", "x", "--try", "--model-url", model.url, *AGENT)
    assert (ran.code, said in ran.err, home.config().agents) == (2, True, ()), ran


@pytest.mark.long
def test_a_trial_does_not_pass_if_only_the_model_for_easy_tasks_answers(home, model, monkeypatch):
    monkeypatch.setattr(model_trial, "model_for_hard_work", lambda pool: "pro")
    ran = command("lend", "x", "--try", "--model-url", model.url, *AGENT)
    assert (ran.code, mentions(ran.err, "x is now lent", "hard tasks", "test failed")) == (2, True), ran
    assert [pool.type for pool in home.config().agents] == ["x"]


@pytest.mark.matrix
@pytest.mark.parametrize(("typed", "requests"), [("y\n", 1), ("\n", 0)])
def test_on_a_terminal_lend_offers_a_trial(home, model, monkeypatch, typed, requests):
    monkeypatch.setattr(console, "on_terminal", lambda: True)
    monkeypatch.setattr(sys, "stdin", type("Terminal", (io.StringIO,), {"isatty": lambda _: True})(typed))
    ran = command("lend", "x", "--model-url", model.url, *PLAIN)
    assert (ran.code, "[y/N]" in ran.out, len(model.requests)) == (0, True, requests), ran
    assert "[y/N]" not in command("lend", "x", "--count", "2").out


@pytest.mark.long
def test_a_trial_says_when_the_service_would_connect_otherwise(home, model, monkeypatch):
    monkeypatch.setenv("NO_PROXY", "a.test, b.test")
    save_variables(home.path, home.config())
    assert "service" not in command("lend", "x", "--try", "--json", "--model-url", model.url, *PLAIN).json["trial"]
    monkeypatch.setenv("NO_PROXY", "a.test")
    assert mentions(command("doctor", "--models").out, "NO_PROXY", "this shell", "different values")
