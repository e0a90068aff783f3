"""Reviews with real nodes of an earlier version, while the owner upgrades and the borrower does not."""

import pytest

from tests.support.coding import TURN_S, git, repository, submit, typed
from tests.support.earlier import BEFORE_ONE_TREE
from tests.support.processes import QUICK, Federation

pytestmark = [pytest.mark.processes, pytest.mark.history]


def upgrade(home):
    assert home.stop() == 0
    home.launch = QUICK
    home.run().wait_ready(TURN_S)


def test_an_old_review_is_accepted_as_one_commit_and_built_on(release, tmp_path):
    earlier = release(BEFORE_ONE_TREE)
    repo = repository(tmp_path / "api", {"fields": "id\n"})
    with Federation(tmp_path) as federation:
        alice, bob = (federation.home(name, earlier.launch) for name in ("alice", "bob"))
        for home in (alice, bob):
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(alice, "federation", "create", "--name", "test")
        alice.run().wait_ready(TURN_S)
        typed(bob, "join", alice.invite())
        bob.run().wait_ready(TURN_S)
        typed(alice, "lend", "api", "--to", "bob", "--works-on", repo, "--", "sh")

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
