"""Pairing and a switch of federation, beside real nodes that know neither."""

import pytest

from tests.support.coding import TURN_S, typed
from tests.support.earlier import BEFORE_ONE_TREE
from tests.support.pairings import asking, code_at
from tests.support.processes import QUICK, Federation, agree

pytestmark = [pytest.mark.processes, pytest.mark.history]


@pytest.mark.soak  # in CI: test_old_nodes.py has an old creator, and test_old_reviews.py a 0.4 home
def test_an_old_lone_home_pairs_into_a_federation_with_an_old_creator(release, tmp_path):
    earlier = release(BEFORE_ONE_TREE)
    with Federation(tmp_path) as federation:
        olga, bob = (federation.home(name, earlier.launch) for name in ("olga", "bob"))
        for home in (olga, bob):
            typed(home, "init", "--swarm", home.name, "--project", "shop")
            typed(home, "federation", "create", "--name", "shop")
            home.run().wait_ready(TURN_S)
        typed(bob, "lend", "count", "--", "wc", "-w")
        task = typed(bob, "task", "submit", "--type", "count", "--text", "two words", "--wait", "--json").json
        alice = federation.home("alice").init()
        alice.join(olga.invite())
        alice.run().wait_ready(TURN_S)
        bob.launch = QUICK  # the commands are new, and the node is still old

        with asking(bob, olga.addresses()[0]) as join:
            assert join.wait(TURN_S) == 1
        assert "older than 0.5: ask for a ticket" in bob.log()

        with asking(bob, alice.addresses()[0]) as join:
            alice.cli("federation", "admit", "bob", "--code", code_at(alice))
            assert join.wait(TURN_S) == 1
        assert "node is running an older zenmesh: stop the node" in bob.log()
        bob.kill()
        bob.run().wait_ready(TURN_S)
        agree([olga, alice, bob])
        assert bob.call("task/show", {"task": task["id"]})["state"] == "DONE"
        olga.wait_offered("count")
        assert typed(olga, "task", "submit", "--type", "count", "--text", "a b c", "--wait").out.strip() == "3"
