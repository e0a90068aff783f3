"""The chat shows what Claude Code's draft of a commit message has cost. Its model is scripted."""

import pytest

from frontends.text.costs import usd_text
from tests.support import npm
from tests.support.coding import KEY, git, last_task, lend, repository, typed
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell
from tests.support.terminal import Terminal

pytestmark = pytest.mark.processes


def test_a_draft_adds_to_the_cost_of_its_conversation(tmp_path):
    shop = repository(tmp_path / "shop", {"cart": "max\n"})
    git(shop, "config", "user.name", "Bob")
    git(shop, "config", "user.email", "bob@example.org")
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        (bob,) = federation.form("bob")
        lend(bob, model, "coder", "--preset", "claude", "--to", "bob", path=npm.coding_agents())
        model.on("Mend it", Shell("echo sum > cart"), Say("Done."))
        model.on("Write a commit message", *[Shell("true")] * 3, Say("<draft>Add the prices</draft>"))
        with Terminal(bob, shop, "chat", "Mend it") as chat:
            chat.shows("1 file to apply")
            turn = last_task(bob)
            chat.enter("/commit")
            chat.shows("Add the prices")
            usd = bob.call("conversation/show", {"conversation": turn["id"]})["cost"]["usd"]
            assert usd > turn["cost"]["usd"] + 0.01
            chat.shows(usd_text(usd))
        assert "Write a commit message" in typed(bob, "lent", "list").out
