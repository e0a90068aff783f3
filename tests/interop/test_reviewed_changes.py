"""Claude Code and Codex change their lender's project, and the owner requests a revision. The model is scripted."""

import shlex

import pytest

from tests.support import npm
from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, git, lend, repository, submit, typed
from tests.support.documents import documents
from tests.support.processes import Federation
from tests.support.scripted_model import Say, ScriptedModel, Shell

pytestmark = pytest.mark.processes

API = {
    "orders.py": "FIELDS = ['id']\n",
    ".zenmesh.toml": "check = \"python3 -c 'import orders'\"\n",
    ".gitignore": "__pycache__/\n",
}


def options_of_the_guide(repo):
    """The options of the guide's `lend` command, without the agent and its key."""
    (guide,) = (one for one in documents() if one.name == "docs/guides/reviews.md")
    command = next(command.text for block in guide.blocks() for command in block.commands())
    words = shlex.split(command.replace("~/api", str(repo)))
    return words[words.index("--works-on") :]


@pytest.mark.parametrize("preset", ["codex", *in_soak("claude")])
def test_an_agent_fixes_a_failed_check_and_follows_the_owners_comment(tmp_path, preset):
    repo = repository(tmp_path / "api", API)
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        options = "--preset", preset, "--to", "bob", *options_of_the_guide(repo)
        lend(alice, model, "api-dev", *options, path=npm.coding_agents())
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer")
        broken, mended = Shell("echo '(' >> orders.py"), Shell("echo \"FIELDS = ['id', 'cur']\" > orders.py")
        prompt = model.prompt("Add a currency.", broken, Say("Added."), mended, Say("Mended."))
        task = submit(bob, prompt, "--type", "api-dev", "--wait")
        assert (task["result"], task["check"]["rounds"], task["review"]["state"]) == ("Mended.", 1, "waiting")
        (run,) = typed(alice, "lent", "show", task["id"], "--json").json["runs"]
        assert ["orders.py" in command for command in run["commands"]] == [True, False, True, False]
        assert (run["commands"][1], run["files"]) == ("python3 -c 'import orders'", ["orders.py"])

        renamed = Shell("sed -i s/cur/currency/ orders.py && git commit -qam 'Rename it'")
        comment = model.prompt("Spell it out.", renamed, lambda request: Say(str("Add a currency" in request.text)))
        typed(alice, "review", "send-back", task["review"]["id"], "--comment", comment)
        alice.wait_until(lambda status: status["reviews"] == 1, "the second review", TURN_S)
        (second,) = typed(alice, "review", "--json").json["reviews"]
        assert second["answer"] == "True"
        assert second["usage"]["input_tokens"] > task["usage"]["input_tokens"]
        typed(alice, "review", "accept", second["id"], "--branch", "currency")
        assert "alice accepted" in typed(bob, "task", "wait", task["id"], "--review").err
    assert git(repo, "show", "currency:orders.py") == "FIELDS = ['id', 'currency']\n"
    assert git(repo, "log", "--format=%an", "main..currency") == "bob\n"
