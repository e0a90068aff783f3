"""Claude Code and Codex change their lender's project while the requester is offline. The model is scripted."""

import shlex

import pytest

from tests.support import npm
from tests.support.coding import KEY, TURN_S, git, lend, repository, typed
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
    (guide,) = (one for one in documents() if one.name == "docs/coding/reviews.md")
    command = next(command.text for block in guide.blocks() for command in block.commands())
    words = shlex.split(command.replace("~/api", str(repo)))
    return words[words.index("--works-on") :]


def waiting_review(alice):
    alice.wait_until(lambda status: status["reviews"] == 1, "a review", TURN_S)
    (review,) = typed(alice, "review", "--json").json["reviews"]
    return review


def request_and_go_offline(alice, bob, text):
    """Request a change, and kill Bob's node as soon as Alice's node has the request. Return its ID."""
    bob.wait_offered("api-dev")
    request = bob.call("project/request", {"project": "api", "text": text, "approved": True, "max_usd": 100})["task"]
    alice.wait_until(lambda _: alice.call("request/received")["requests"], "the request")
    bob.kill()
    return request


def catch_up(alice, bob, request):
    """Start Bob's node, and check that it learns the request's outcome and pays exactly what the agent has spent."""
    bob.run().wait_ready()
    bob.wait_until(
        lambda _: bob.call("request/sent", {"request": request})["requests"][0]["in_inbox"], "the decision"
    )
    assert f"alice accepted request {request[:8]}" in typed(bob, "status").out
    sent, received = (
        home.call(f"request/{side}", {"all": True})["requests"][-1]
        for home, side in ((bob, "sent"), (alice, "received"))
    )
    for name in "id", "text", "state", "review", "branch", "usage", "cost":
        assert sent[name] == received[name]
    runs = typed(alice, "lent", "show", request, "--json").json["runs"]
    assert (len(runs), sent["usage"]["input_tokens"]) == (2, sum(run["usage"]["input_tokens"] for run in runs))
    return runs


@pytest.mark.soak  # in CI: test_review_commands.py, and test_api_change.py with real agents
@pytest.mark.parametrize("preset", ["codex", "claude"])
def test_two_dependent_requests_are_revised_and_accepted_while_the_requester_is_offline(tmp_path, preset):
    repo = repository(tmp_path / "api", API)
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob = federation.form("alice", "bob")
        options = "--preset", preset, "--to", "bob", *options_of_the_guide(repo)
        lend(alice, model, "api-dev", *options, path=npm.coding_agents())

        broken, fixed = Shell("echo '(' >> orders.py"), Shell("echo \"FIELDS = ['id', 'cur']\" > orders.py")
        prompt = model.prompt("Add a currency.", broken, Say("Added."), fixed, Say("Fixed."))
        first = request_and_go_offline(alice, bob, prompt)
        review = waiting_review(alice)
        assert (review["answer"], review["check"]["rounds"]) == ("Fixed.", 1)
        renamed = Shell("sed -i s/cur/currency/ orders.py && git commit -qam 'Rename it'")
        comment = model.prompt("Spell it out.", renamed, lambda request: Say(str("Add a currency" in request.text)))
        typed(alice, "review", "send-back", first, "--comment", comment)
        review = waiting_review(alice)
        assert (review["answer"], review["check"]["status"]) == ("True", "passed")
        typed(alice, "review", "accept", first, "--branch", "currency")
        run = min(catch_up(alice, bob, first), key=lambda run: run["started_ms"])
        assert ["orders.py" in command for command in run["commands"]] == [True, False, True, False]
        assert (run["commands"][1], run["files"]) == ("python3 -c 'import orders'", ["orders.py"])

        prompt = model.prompt(
            "List the fields in a manual.", Shell("grep -o currency orders.py > manual"), Say("Done.")
        )
        second = request_and_go_offline(alice, bob, prompt)
        assert [one["branch"] for one in waiting_review(alice)["builds_on"]] == ["currency"]
        comment = model.prompt("You forgot the ID.", Shell("echo id >> manual"), Say("Added it."))
        typed(alice, "review", "send-back", second, "--comment", comment)
        waiting_review(alice)
        typed(alice, "review", "accept", second, "--branch", "manual")
        catch_up(alice, bob, second)
        assert [task["id"] for task in bob.call("task/list")["tasks"]] == [first, second]
    assert git(repo, "show", "manual:orders.py") == "FIELDS = ['id', 'currency']\n"
    assert git(repo, "show", "manual:manual") == "currency\nid\n"
    assert git(repo, "log", "--format=%an", "main..manual") == "bob\nbob\n"
