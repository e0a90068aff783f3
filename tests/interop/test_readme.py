"""The README leads to a chat with a lent agent. Claude Code is real, and its model is scripted."""

import shlex

import pytest

from tests.support import npm
from tests.support.coding import KEY, lend, repository, typed
from tests.support.documents import documents
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel

pytestmark = pytest.mark.processes

(README,) = (one for one in documents() if one.name == "README.md")
(BLOCK,) = (block for block in README.blocks() if block.reason == "make interop follows it")


def test_readme_instructions_lead_to_a_working_chat(tmp_path, monkeypatch):
    lending, chat = (shlex.split(command.text)[1:] for command in BLOCK.commands())
    monkeypatch.chdir(repository(tmp_path / "shop", {"page": "id\n"}))
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        model.on("make the failing test pass", Say("It passes."))
        alice, bob = federation.form("alice", "bob")
        options = [word for word in lending[1:] if word not in ("--install", "--key-file", "~/model.key")]
        lend(alice, model, *options, path=npm.coding_agents())
        bob.wait_offered("coder")
        assert "It passes." in typed(bob, *chat).out
