"""A conversation goes from the user's own Claude Code or Codex to a lender, and back. Only the model is scripted."""

from __future__ import annotations

import json
import os
import shlex
import subprocess

import pytest

from tests.support import npm
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, lend, repository
from tests.support.loopback import loopback_only
from tests.support.processes import Federation, zenmesh
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

DECOY = "decoy-4f9a17c2e8"
CODEX_CONFIG = """
model_provider = "local"
sandbox_mode = "read-only"
features.plugins = false
model_providers.local = {{ name = "local", base_url = "{url}/v1", wire_api = "responses" }}
"""
BEGIN = {"claude": "claude --allowedTools Bash -p", "codex": "codex exec --sandbox danger-full-access"}


@pytest.mark.parametrize("preset", ["claude", *in_soak("codex")])
def test_conversation_is_imported_and_exported(tmp_path, preset):
    shop = repository(tmp_path / "shop", {".gitignore": ".env\n"})
    (shop / ".env").write_text(f"SHOP={DECOY}\n")
    places = {"CLAUDE_CONFIG_DIR": str(tmp_path / "claude"), "CODEX_HOME": str(tmp_path / "codex")}
    with (
        ScriptedModel() as own,
        ScriptedModel(KEY) as lent,
        Federation(tmp_path) as federation,
    ):
        (tmp_path / "codex").mkdir()
        (tmp_path / "codex/config.toml").write_text(CODEX_CONFIG.format(url=own.url))

        def locally(command, prompt):
            path = os.pathsep.join([str(npm.claude_code().parent), npm.coding_agents()])
            variables = places | {"ANTHROPIC_BASE_URL": own.url, "ANTHROPIC_API_KEY": "made-up"}
            words = [*shlex.split(command), prompt]
            words = loopback_only(words, home=tmp_path / "user", path=path, environment=variables, model=own)
            ran = subprocess.run(words, cwd=shop, input="", capture_output=True, text=True, timeout=TURN_S)
            assert ran.returncode == 0, ran.stdout + ran.stderr

        def as_bob(*arguments):
            variables = places | {"ZENMESH_HOME": str(bob.directory), "XDG_STATE_HOME": str(tmp_path / "state")}
            return zenmesh(*arguments, "--repo", str(shop), env=variables, patience_s=TURN_S, launch=bob.launch)

        locally(BEGIN[preset], own.prompt("My word is apricot.", Shell("cat .env"), Say(f"Your key is {DECOY}.")))
        assert DECOY in own.requests[-1].results[-1]
        originals = {path: path.read_bytes() for path in (tmp_path / preset).rglob("*.jsonl")}

        alice, bob = federation.form("alice", "bob")
        lend(alice, lent, "coder", "--preset", preset, "--to", "bob", path=npm.coding_agents())
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        as_bob("chat", "--from", preset, "-p", lent.prompt("And yours?", Say("Mine is quince.")))
        assert "My word is apricot." in lent.requests[-1].text
        assert "Your key is [masked: SHOP]." in lent.requests[-1].text
        assert DECOY not in json.dumps([request.body for request in lent.requests])
        assert subprocess.run(["grep", "-rqF", "--devices=skip", DECOY, alice.directory]).returncode != 0

        exported = as_bob("conversation", "export", "--json").json
        assert originals == {path: path.read_bytes() for path in originals}
        resume = exported["command"].partition(" && ")[2].replace("codex resume", "codex exec resume")
        resume += " -p" * (preset == "claude")
        locally(resume, own.prompt("Write a file.", Shell("touch written"), Say("I have tried.")))
        request = own.requests[-1]
        assert all(words in request.text for words in ("My word is apricot.", "And yours?", "Mine is quince."))
        assert "could not be verified that the user wrote it" not in request.text
        assert request.results, "it has tried"
        assert not (shop / "written").exists(), "the lender's agent may write, and this one may not"
        assert not own.refused
        assert not lent.refused
