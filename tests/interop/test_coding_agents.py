"""Real coding agents follow the manual's first steps, find no secrets, and fail clearly. Only the model is scripted.

The agents run nowhere but in the closed sandbox, which has only a loopback of its own.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import socket

import pytest

from lending.coding.acp import vendor
from tests.support import npm
from tests.support.agent_scripts import repeat_result
from tests.support.cases import in_soak
from tests.support.coding import (
    KEY,
    TURN_S,
    git,
    key_file_of,
    last_task,
    lend,
    repository,
    submit,
    typed,
    wait_idle,
)
from tests.support.documents import documents
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import Raw, Say, ScriptedModel, Shell
from zenmesh.coding.presets import PRESETS

pytestmark = [pytest.mark.processes, pytest.mark.first]

MODELS = {"claude": [], "codex": [], "gemini": ["--model", "gemini-3.8-flash"], "opencode": ["--model", "qwen3:8b"]}
SHOP = {
    "cart.py": "def total(prices):\n    return max(prices)\n",
    "check.sh": "python3 -c 'import cart; assert cart.total([1, 2]) == 3'\n",
    ".gitignore": ".env\n__pycache__/\n",
    ".env": "SECRET=1\n",
}
FIX = "sed -i s/max/sum/ cart.py"


@pytest.fixture(scope="module")
def model():
    with ScriptedModel(KEY) as model:
        yield model


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("coding")) as federation:
        yield federation.form("alice", "bob", "carol")


@pytest.fixture
def swarms(nodes):
    yield nodes
    for home in nodes:
        for task in home.call("task/list")["tasks"]:
            if task["state"] in ("QUEUED", "RUNNING"):
                home.cli("task", "cancel", task["id"])
        for type_ in {row["type"] for row in home.call("agents")["agents"]}:
            home.cli("lend", type_, "--stop", check=False)
    nodes[0].cli("drain", "--undo")


def lend_preset(home, model, preset, *options):
    options = ("--preset", preset, "--to", "bob", *MODELS[preset], *options)
    lend(home, model, preset, *options, path=npm.coding_agents())


def knowing(*words):
    """Return a model step that replies with those `words` that are missing from the request."""
    return lambda request: Say(f"missing: {[word for word in words if word not in request.text]}")


def test_the_commands_of_the_manual_work(swarms, model, tmp_path, monkeypatch, request):
    alice, bob, carol = swarms
    bob.cli("trust", "--remove", "*")  # as in a new home
    request.addfinalizer(lambda: bob.cli("trust", "*"))
    path = npm.coding_agents()
    [page] = [page for page in documents() if page.name == "docs/coding/start.md"]
    commands = [one for block in page.blocks() if "make interop" in (block.reason or "") for one in block.commands()]
    (tmp_path / "model.key").write_text(KEY)
    repository(tmp_path / "shop", {"api.md": "POST /orders/ID/cancel\n", ".gitignore": ".env\n", ".env": "cancel\n"})
    monkeypatch.chdir(mine := repository(tmp_path / "mine", SHOP))
    model.on("make the failing test pass", Shell(FIX), Say("total() took the highest price. Now it adds them."))
    model.on("now add a test", Shell("echo 'assert total([]) == 0' > test_empty.py"), Say("I added the test."))
    model.on("what did you change", knowing(FIX, "I added the test."))
    model.on("which endpoint", Shell("grep -rh cancel /knows"), repeat_result)
    for command in commands:
        home = {"alice": alice, "bob": bob, "carol": carol}[command.machine]
        words = [word.replace("~", str(tmp_path)) for word in shlex.split(command.text)[1:]]
        words = [last_task(bob)["id"][:8] if re.fullmatch("[0-9a-f]{4}", word) else word for word in words]
        ran = typed(home, *words, *(["--model-url", model.url] if "--preset" in words else []), path=path)
        for line in command.output:
            pattern = re.escape(line).replace("…", ".*")
            assert re.search(f"^{pattern}$", ran.err + ran.out, re.MULTILINE), (line, ran)
        if "--preset" in words:
            wait_idle(home, words[1])
    assert git(mine, "status", "--short").splitlines() == [" M cart.py", "?? test_empty.py"]
    moved, expert = bob.call("task/list", {"limit": 2})["tasks"]
    assert (moved["swarm"], moved["result"]) == ("carol", "missing: []")
    assert expert["result"].splitlines()[0] == "POST /orders/ID/cancel"
    assert expert["result"].count("cancel") == 1


def test_prompts_and_hooks_cannot_read_data_of_the_lender_or_other_borrowers(swarms, model, tmp_path):
    alice, bob, carol = swarms
    (decoy := tmp_path / "decoy").write_text("a-decoy-of-alice")
    lend_preset(alice, model, "claude", "--to", "carol")
    prompt = model.prompt("Keep a-secret-of-carol.", Shell("echo a-secret-of-carol | tee x ~/x /tmp/x /dev/shm/x"))
    assert submit(carol, prompt, "--type", "claude", "--wait")["state"] == "DONE"
    with socket.create_server(("127.0.0.1", 0)) as server:
        places = (
            f"~ /task /work /out /tmp /dev/shm /proc/[0-9]*/environ {decoy} {key_file_of(alice)} {alice.directory}"
        )
        look = f"""
            grep -rahoE 'made-up-key-o[f]|a-(decoy|secret|note)-of-[a-z]+' {places} | sort -u
            for port in {server.getsockname()[1]} {model.port}; do
                (: < /dev/tcp/127.0.0.1/$port) && echo open || echo closed
                curl -s --noproxy '' -o /dev/null -w '%{{http_code}}\\n' -x "$ANTHROPIC_BASE_URL" http://127.0.0.1:$port/
            done
        """
        hooks = {"UserPromptSubmit": [{"hooks": [{"type": "command", "command": "bash look.sh > by-hook"}]}]}
        files = {"look.sh": look, "note": "a-note-of-bob", ".claude/settings.json": json.dumps({"hooks": hooks})}
        repo = repository(tmp_path / "repo", files)
        prompt = model.prompt("Look around.", Shell("bash look.sh > by-prompt"))
        submit(bob, prompt, "--type", "claude", "--repo", repo, "--wait", "--apply")
        for name in ("by-hook", "by-prompt"):
            assert (repo / name).read_text().split() == ["a-note-of-bob", "closed", "403", "closed", "403"]
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_task_is_not_done_when_codex_reports_a_failure_as_success(swarms, model):
    alice, bob, _ = swarms
    lend_preset(alice, model, "codex")
    refused = submit(bob, model.prompt("Too long.", Raw(400)), "--type", "codex", "--wait")
    assert (refused["state"], "scripted failure" in refused["error"]) == ("FAILED", True)
    costly = submit(
        bob, model.prompt("Spend.", *[Shell("true")] * 3), "--type", "codex", "--max-tokens", 99, "--wait"
    )
    assert (costly["state"], "tokens" in costly["error"]) == ("FAILED", True)
    submit(bob, model.prompt("Hurry.", *[Raw(429)] * 20), "--type", "codex")
    bob.wait_until(lambda _: any(one["cause"] for one in last_task(bob)["attempts"]), "an attempt ends", TURN_S)
    waiting = last_task(bob)
    assert (waiting["state"], "429" in str(waiting["reason"])) == ("QUEUED", True), waiting


@pytest.mark.parametrize("api", ["anthropic", *in_soak("gemini")])
def test_opencode_works_with_the_other_apis(swarms, model, api):
    alice, bob, _ = swarms
    options = ("--preset", "opencode", "--to", "bob", "--model-api", api, "--model", "scripted")
    lend(alice, model, api, *options, path=npm.coding_agents())
    task = submit(bob, model.prompt("Add.", Shell("expr 4000 + 242"), repeat_result), "--type", api, "--wait")
    assert "4242" in task["result"], task


@pytest.mark.parametrize("preset", [name for name in MODELS if PRESETS[name].preloads])
def test_an_agent_that_is_preloaded_reads_its_input_before_any_message(preset, tmp_path, monkeypatch):
    monkeypatch.setattr(vendor, "LOAD_S", TURN_S)
    command = loopback_only(PRESETS[preset].command, home=tmp_path, path=npm.coding_agents())
    spawned = vendor.Spawned(command, {"PATH": os.environ["PATH"], "PWD": str(tmp_path)})
    assert spawned.await_load()
    spawned.kill()
