"""Real coding agents stay paused between turns, and their files on disk hold the whole conversation."""

from __future__ import annotations

from itertools import count

import pytest

from tests.interop.test_coding_agents import lend_preset
from tests.support.coding import KEY, repository, submit
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

# /tmp is new for each sandbox, and git ignores the log.
COUNT = "echo | tee -a /tmp/turns >> turns.log; echo counted $(wc -l < /tmp/turns) $(wc -l < turns.log) $(cat notes)"


@pytest.mark.soak  # in CI: test_warm.py, and test_conformance.py with a real agent
@pytest.mark.parametrize("preset", ["claude", "codex"])
def test_a_warm_conversation_outlives_a_kill_of_its_lender(tmp_path, preset):
    shop, numbers = repository(tmp_path / "shop", {"notes": "old", ".gitignore": "*.log\n"}), count(1)
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        bob, alice = federation.form("bob", "alice")
        lend_preset(alice, model, preset, "--count", "2")

        def turn(*options):
            prompt = model.prompt("Count.", Shell(COUNT), Say(f"Answer {next(numbers)}."))
            task = submit(bob, prompt, *options, "--wait")
            assert task["state"] == "DONE", task
            return model.requests[-1].results[-1]

        assert "counted 1 1 old" in turn("--type", preset, "--repo", shop)
        (shop / "notes").write_text("new")
        options = "--continue", bob.call("task/list", {"limit": 1})["tasks"][0]["id"]
        assert "counted 2 2 new" in turn(*options)
        alice.kill()
        alice.run()
        assert "counted 1 3 new" in turn(*options)
        assert all(f"Answer {number}." in model.requests[-1].text for number in (1, 2))
