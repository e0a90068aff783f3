"""Reviews with real nodes of an earlier version, which are upgraded while a review is open."""

import pytest

from tests.support.coding import TURN_S, git, repository, submit, typed
from tests.support.earlier import BEFORE_MESSAGES, BEFORE_ONE_TREE
from tests.support.processes import QUICK, Federation

pytestmark = [pytest.mark.processes, pytest.mark.history]


def upgrade(home):
    assert home.stop() == 0
    home.launch = QUICK
    home.run().wait_ready(TURN_S)


def lend_project(federation, earlier, repo):
    """Start the nodes of Alice and Bob with an earlier version, and offer her project to him."""
    alice, bob = (federation.home(name, earlier.launch) for name in ("alice", "bob"))
    for home in (alice, bob):
        typed(home, "init", "--swarm", home.name, "--project", "demo")
    typed(alice, "federation", "create", "--name", "test")
    alice.run().wait_ready(TURN_S)
    typed(bob, "join", alice.invite())
    bob.run().wait_ready(TURN_S)
    typed(alice, "lend", "api", "--to", "bob", "--works-on", repo, "--", "sh")
    return alice, bob


def test_an_old_request_is_finished_after_each_node_upgrades(release, tmp_path):
    repo = repository(tmp_path / "api", {"fields": "id\n"})
    with Federation(tmp_path) as federation:
        alice, bob = lend_project(federation, release(BEFORE_MESSAGES), repo)

        def request(text):
            bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer", TURN_S)
            return bob.call("project/request", {"project": "api", "text": text, "approved": True})["task"]

        def wait_for_review():
            alice.wait_until(lambda status: status["reviews"] == 1, "a review", TURN_S)

        first = request("echo currency >> fields")
        typed(bob, "task", "wait", first)
        upgrade(alice)
        alice.wait_until(lambda status: status["lifecycle"] == "OPERATIONAL", "the connection to bob", TURN_S)
        assert bob.stop() == 0
        alice.wait_until(lambda status: status["lifecycle"] != "OPERATIONAL", "the end of that connection", TURN_S)
        assert "when bob's node is online" in typed(alice, "review", "send-back", first, "-m", "echo a >> fields").err
        (row,) = alice.call("request/received")["requests"]
        assert (row["id"], row["state"], row["waits_for"]) == (first, "sent_back", "requester")
        bob.run().wait_ready(TURN_S)
        wait_for_review()
        upgrade(bob)
        assert [row["id"] for row in bob.call("request/sent")["requests"]] == [first]
        typed(alice, "review", "send-back", first, "-m", "echo b >> fields")
        wait_for_review()
        typed(alice, "review", "accept", first, "--branch", "currency")
        bob.wait_until(lambda _: bob.call("request/sent")["requests"][0]["in_inbox"], "the decision", TURN_S)
        assert typed(bob, "task", "wait", request("cat fields")).out == "id\ncurrency\na\nb\n"


def test_an_old_review_is_accepted_as_one_commit_and_built_on(release, tmp_path):
    earlier = release(BEFORE_ONE_TREE)
    repo = repository(tmp_path / "api", {"fields": "id\n"})
    with Federation(tmp_path) as federation:
        alice, bob = lend_project(federation, earlier, repo)

        def ask(script, *more):
            bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer", TURN_S)
            return submit(bob, script, "--type", "api", "--wait", *more)

        first = ask("echo currency >> fields; git commit -qam Unseen")
        upgrade(alice)
        typed(alice, "review", "accept", first["review"]["id"], "--branch", "model")
        assert git(repo, "log", "--format=%s", "main..model") == "echo currency >> fields; git commit -qam Unseen\n"
        typed(bob, "task", "wait", first["id"], "--review")
        assert ask("touch new .gitmodules")["review"]["state"] == "waiting"
        assert ask("cat fields", "--after", first["id"])["result"] == "id\ncurrency"


@pytest.mark.soak  # in CI: the first test, which also mixes these releases
@pytest.mark.parametrize("upgraded", ["alice", "bob"])
def test_a_message_after_an_acceptance_builds_on_it_with_one_old_node(release, tmp_path, upgraded):
    repo = repository(tmp_path / "api", {"fields": "id\n"})
    with Federation(tmp_path) as federation:
        alice, bob = lend_project(federation, release(BEFORE_MESSAGES), repo)
        upgrade(alice if upgraded == "alice" else bob)
        bob.wait_until(lambda _: bob.call("agents")["offers"], "the offer", TURN_S)
        target = "--type", "api"
        for name in "currency", "tax":
            task = submit(bob, f"echo {name} >> fields", *target, "--wait")
            assert alice.call("review/accept", {"review": task["review"]["id"], "branch": name})["added"] == 1
            typed(bob, "task", "wait", task["id"], "--review")
            target = "--continue", task["id"]
    assert git(repo, "rev-parse", "tax^") == git(repo, "rev-parse", "currency")
