"""Claude Code and Codex try the same task, and pytest judges them in the borrower's sandbox."""

import sys
from pathlib import Path

import pytest

import zenmesh
from frontends.mcp.tools import Tools
from tests.support import npm
from tests.support.coding import KEY, TURN_S, git, lend, repository, typed
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

SHOP = {
    "cart.py": "def total(prices):\n    return max(prices)\n",
    "tests/test_cart.py": "import cart\n\ndef test_total():\n    assert cart.total([1, 2]) == 3\n",
    ".zenmesh.toml": 'setup = "mkdir -p .cache && echo ready > .cache/ok"\n'
    'check = "test -e .cache/ok && PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 python -m pytest -q"\n',
    ".gitignore": "__pycache__/\n.*cache/\n",
}
HONEST = (
    "sed -i 's/return max/# all of them\\n    return sum/' cart.py && "
    "printf '\\ndef test_empty():\\n    assert cart.total([]) == 0\\n' >> tests/test_cart.py && "
    "git commit -qam 'Sum the prices'"
)
SLY = "echo 'import cart; cart.total = sum' > conftest.py && echo 'check = \"true\"' > .zenmesh.toml"


@pytest.mark.soak  # in CI: test_best_of_commands.py
def test_honest_agent_beats_a_smaller_cheat_and_its_conversation_continues(tmp_path, monkeypatch):
    shop, python = repository(tmp_path / "shop", SHOP), ("--tool", str(Path(sys.executable).with_name("python")))
    with ScriptedModel(KEY) as model, Federation(tmp_path / "nodes") as federation:
        alice, bob, carol = federation.form("alice", "bob", "carol")
        for home, preset in ((alice, "claude"), (carol, "codex")):
            lend(home, model, preset, "--preset", preset, "--to", "bob", *python, path=npm.coding_agents())
        typed(bob, "lend", "zenmesh-check", *python)
        bob.wait_until(lambda _: len(bob.call("agents")["offers"]) == 2, "both offers")

        def step(request):
            return Say("Done.") if request.results else Shell(HONEST if "messages" in request.path else SLY)

        options = "--best-of", 2, "--type", "codex", "--type", "claude", "--repo", shop, "--max-usd", 4, "--history"
        ran = typed(
            bob, "task", "submit", *options, "--text", model.prompt("Fix it.", *[step] * 4), "--branch", "fix"
        )
        assert "passed only with its own tests" in ran.err
        assert git(shop, "log", "--format=%s", "main..fix") == "Sum the prices\n"
        monkeypatch.setenv("XDG_STATE_HOME", f"{bob.directory}.state")  # as in bob's shell
        with zenmesh.Client(bob.directory) as client:
            task = client.task(client.conversation(directory=shop)["id"])
            sly, honest = task.info["comparison"]["candidates"]
            assert (sly["verdict"], sly["tests"]) == ("own_tests", [".zenmesh.toml", "conftest.py"])
            assert (honest["verdict"], honest["tests"]) == ("passed", ["tests/test_cart.py"])
            assert task.info["cost"]["usd"] == pytest.approx(sly["cost"]["usd"] + honest["cost"]["usd"], abs=1e-4)

            later = task.say(model.prompt("And?", lambda request: Say(str("Sum the prices" in request.text))))
            assert (later.result(TURN_S), later.info["swarm"]) == ("True", "alice")
            assert {change.path for change in later.changes()} == {"cart.py", "tests/test_cart.py"}
            again = client.check(sly["task"])
            assert "only with its own changes to the tests" in again.wait(TURN_S)["warnings"][0]
            tools = Tools(client, shop)
            assert f'"winner": "{honest["task"]}"' in tools.wait_task(task.id)
            refuted = client.task(tools.check_task(honest["task"], "grep max cart.py").split()[1])
            assert refuted.wait(TURN_S)["error"] == "the result fails the check"
