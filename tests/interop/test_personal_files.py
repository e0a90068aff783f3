"""A borrower's personal files reach the model of each real coding agent, and so does an edit between two turns."""

from __future__ import annotations

import pytest

from tests.interop.test_coding_agents import lend_preset
from tests.support.cases import in_soak
from tests.support.coding import KEY, repository, submit, typed
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel

pytestmark = pytest.mark.processes

OWN = {
    "CLAUDE.md": "Call me Captain Okapi.\n",
    "skills/tides/SKILL.md": "---\nname: tides\ndescription: Reads tide tables\n---\nLook at the moon.\n",
    "agents/lookout.md": "---\nname: lookout\ndescription: Watches for reefs\ntools: Read, Grep\n---\nWatch.\n",
    "commands/anchor.md": "---\ndescription: Drops the anchor\n---\nDrop it at $ARGUMENTS.\n",
}
SETTINGS = '[personal]\ninstructions = "CLAUDE.md"\nskills = "skills"\nsubagents = "agents"\ncommands = "commands"\n'


@pytest.fixture(scope="module")
def swarms(tmp_path_factory):
    with ScriptedModel(KEY) as model, Federation(tmp_path_factory.mktemp("personal")) as federation:
        yield model, *federation.form("alice", "bob")


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex", "gemini", "opencode")])
def test_personal_files_are_in_the_request_to_the_model(swarms, tmp_path, monkeypatch, preset):
    model, alice, bob = swarms
    own = repository(tmp_path / "config" / "zenmesh", OWN | {"settings.toml": SETTINGS})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(own.parent))
    lend_preset(alice, model, preset)

    def turn(prompt, *options):
        task = submit(bob, prompt, *options, "--wait")
        assert task["state"] == "DONE", task
        return task["id"], str(model.requests[-1].body)

    shop = repository(tmp_path / "shop", {"notes": "old"})
    first, request = turn(model.prompt("Greet me.", Say("Ahoy.")), "--type", preset, "--repo", shop)
    assert [text for text in ("Captain Okapi", "Reads tide tables", "Watches for reefs") if text not in request] == []
    assert preset != "claude" or "Watches for reefs (Tools: Read, Grep)" in request

    (own / "CLAUDE.md").write_text("Call me Admiral Ibex.\n")
    model.on("buoy seven", Say("It is down."))
    _, request = turn("/anchor buoy seven", "--continue", first)
    assert "Admiral Ibex" in request
    assert ("Drop it at buoy seven" if preset in ("claude", "opencode") else "Drops the anchor") in request
    typed(alice, "lend", preset, "--stop")
