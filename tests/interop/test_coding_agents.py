"""Claude Code, Codex, Gemini CLI and opencode work for another swarm. Only the model is scripted.

The agents run nowhere but in the closed sandbox, which has only a loopback of its own.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import socket

import pytest

import zenmesh
from mesh.agents.acp import vendor
from mesh.agents.acp.turn import UNKNOWN_OUTCOME
from tests.support import npm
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
    wait_for_file,
    wait_idle,
)
from tests.support.documents import documents
from tests.support.loopback import loopback_only
from tests.support.processes import Federation
from tests.support.scripted_model import INPUT_TOKENS, OUTPUT_TOKENS, Raw, Say, ScriptedModel, Shell
from zenmesh.presets import PRESETS

pytestmark = [pytest.mark.processes, pytest.mark.first]

MODELS = {"claude": [], "codex": [], "gemini": ["--model", "gemini-3.8-flash"], "opencode": ["--model", "qwen3:8b"]}
SHOP = {
    "cart.py": "def total(prices):\n    return max(prices)\n",
    "unused.py": "UNUSED = True\n",
    "notes.txt": "Prices are in cents.\n",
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


def repeat_result(request):
    return Say(request.results[-1])


def knowing(*words):
    """Return a model step that replies with those `words` that are missing from the request."""
    return lambda request: Say(f"missing: {[word for word in words if word not in request.text]}")


@pytest.mark.parametrize("preset", MODELS)
def test_an_agent_changes_a_repository_remembers_and_moves(swarms, model, tmp_path, preset):
    alice, bob, carol = swarms
    shop = repository(tmp_path / "my shop", SHOP)
    lend_preset(alice, model, preset)

    work = f"test ! -e .env && {FIX} && git rm -q unused.py && mv notes.txt README && chmod +x check.sh"
    prompt = model.prompt("Tidy the cart.", Shell(work), Say("The cart is tidy."))
    asked = len(model.requests)
    ran = typed(bob, "task", "submit", "--type", preset, "--repo", shop, "--text", prompt, "--wait", "--apply")
    assert ran.out == "The cart is tidy.\n"
    assert ran.err.count(FIX) == 1, ran.err
    git(shop, "add", "-A")
    changes = ["R  notes.txt -> README", "M  cart.py", "M  check.sh", "D  unused.py"]
    assert git(shop, "status", "--short").splitlines() == changes
    assert "mode change 100644 => 100755 check.sh" in git(shop, "diff", "--cached", "--summary")
    first, asked = last_task(bob), len(model.requests) - asked
    assert first["swarm"] == "alice"
    assert first["usage"] == {"input_tokens": asked * INPUT_TOKENS, "output_tokens": asked * OUTPUT_TOKENS}

    (shop / "README").write_text("Bob was here.\n")
    history = ("Tidy the cart.", FIX, "The cart is tidy.", "Bob was here.", "return sum")
    prompt = model.prompt("Look again.", Shell("cat README cart.py"), knowing(*history))
    second = submit(bob, prompt, "--continue", first["id"], "--wait")
    assert second["result"] == "missing: []", second

    lend_preset(carol, model, preset)
    remembered = knowing(*history, "Look again.", "Take your time.", UNKNOWN_OUTCOME)
    prompt = model.prompt("Take your time.", Shell("echo once >> begun; tail -f /dev/null"), remembered)
    third = submit(bob, prompt, "--continue", second["id"])
    wait_for_file(alice, "begun")
    typed(alice, "drain", "--wait")
    third = typed(bob, "task", "wait", third["id"], "--json").json
    assert (third["swarm"], third["result"]) == ("carol", "missing: []"), third
    typed(bob, "task", "apply", third["id"])
    assert (shop / "begun").read_text() == "once\n"


@pytest.mark.parametrize("preset", ["claude", "codex", *in_soak("gemini", "opencode")])
def test_a_tool_call_is_seen_while_it_runs_and_with_its_output(swarms, model, tmp_path, preset):
    alice, bob, _ = swarms
    lend_preset(alice, model, preset)
    command = "touch testing; until test -e go; do sleep 0.1; done; echo broken >&2; exit 3"
    prompt = model.prompt("Run the tests.", Shell(command), Say("They fail."))
    row = submit(bob, prompt, "--type", preset, "--repo", repository(tmp_path / "shop", SHOP))
    events = zenmesh.connect(bob.directory).task(row["id"]).typed_events(TURN_S)
    assert next(event for event in events if event["kind"] == "tool_start")["command"] == command
    wait_for_file(alice, "testing").with_name("go").touch()
    last = {event["kind"]: event for event in events}
    assert "broken" in last["tool_end"]["output"]
    assert last["tool_end"]["exit_status"] == (None if preset == "gemini" else 3)
    assert (last["wait"]["what"], last["wait"]["over"], last["text"]["text"]) == ("model", True, "They fail.")
    assert last["cost"]["input_tokens"] == last_task(bob)["usage"]["input_tokens"]


def test_the_commands_of_the_manual_work(swarms, model, tmp_path, monkeypatch):
    alice, bob, carol = swarms
    path = npm.coding_agents()
    [page] = [page for page in documents() if page.name == "docs/start/coding-agents.md"]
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


def test_a_prompt_and_a_hook_find_nothing_of_the_lender_or_of_others(swarms, model, tmp_path):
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


def test_codex_calls_failures_a_success_and_the_task_is_not_done(swarms, model):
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
def test_opencode_speaks_the_other_apis(swarms, model, api):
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
