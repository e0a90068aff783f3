"""The README leads to a chat, a reviewed change and a plan. Claude Code is real, and its model is scripted."""

import shlex

import pytest

from tests.support import npm
from tests.support.coding import KEY, TURN_S, git, lend, repository, typed
from tests.support.documents import documents
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

(README,) = (one for one in documents() if one.name == "README.md")
FOLLOWED = [one for block in README.blocks() if "follows" in (block.reason or "") for one in block.commands()]


def waiting_review(alice):
    alice.wait_until(lambda status: status["reviews"] == 1, "a review", TURN_S)
    return typed(alice, "review", "--json").json["reviews"][0]["id"]


def test_the_readme_leads_to_a_chat_a_review_and_a_plan(tmp_path, monkeypatch):
    api = repository(tmp_path / "api", {"fields": "id\n"})
    monkeypatch.chdir(shop := repository(tmp_path / "shop", {"page": "id\n"}))
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        model.on("make the failing test pass", Say("It passes."))
        model.on("Add the field currency", Shell("echo currency >> fields"), Say("Added."))
        model.on("Show each order's discount", Shell("echo discount >> page"), Say("Shown."))
        model.on("Add the field discount", Shell("echo discount >> fields"), Say("Added."))
        alice, bob = federation.form("alice", "bob")
        printed = ""
        for command in FOLLOWED:
            words = shlex.split(command.text.replace("~/api", str(api)))[1:]
            if words[0] == "lend":
                options = [word for word in words[1:] if word not in ("--install", "--key-file", "~/model.key")]
                lend(alice, model, *options, path=npm.coding_agents())
                bob.wait_until(lambda _, type_=words[1]: type_ in str(bob.call("agents")["offers"]), "the offer")
            else:
                words = [waiting_review(alice) if word == "ID" else word for word in words]
                printed += typed(alice if command.machine == "alice" else bob, *words).out
        assert "It passes." in printed
        assert "+currency" in printed
        assert git(api, "log", "--all", "--format=%an", "-Scurrency") == "bob\n"

        (shop / "discount.toml").write_text(next(one.text for one in README.blocks() if one.language == "toml"))
        (run,) = (shlex.split(text)[1:] for text in README.mentions() if text.startswith("zenmesh plan run"))
        typed(bob, *(word for word in run if word != "--wait"))
        typed(alice, "review", "accept", waiting_review(alice))
        typed(bob, *run)
    assert git(shop, "show", "discount:page") == "id\ndiscount\n"
