"""A borrower's queen is killed in the middle of a plan, also beside backups and lenders of the previous release."""

import pytest

from tests.support.cases import in_soak
from tests.support.coding import KEY, TURN_S, git, lend, repository, submit, typed, wait_for_file
from tests.support.processes import QUICK, Federation
from tests.support.scripted_model import ScriptedModel

pytestmark = pytest.mark.processes

HOLD = "touch held; until test -e go; do sleep 0.1; done; rm held go"
STEPS = {"first": "echo first >> log", "second": f"echo second >> log; {HOLD}", "third": "echo third >> log"}


def backup_of(federation, queen, name, launch=QUICK):
    spare = federation.home(name, launch)
    made = typed(spare, "init", "--swarm", queen.name, "--project", "demo", "--backup-of", queen.invite(), "--json")
    spare.run()
    typed(queen, "backup", "add", made.json["request"])
    spare.wait_ready(TURN_S)
    return spare


def take_over(queen, spare):
    """Kill the queen once its first backup has all its work."""
    peer = spare.status()["peer_id"]
    queen.wait_until(lambda status: status["backups"][peer]["changes"] == 0, "the copy", TURN_S)
    queen.kill()
    spare.wait_until(lambda status: status["role"] == "queen" and not status["read_only"], "the takeover", TURN_S)


def test_backup_finishes_the_plan_of_its_queen(tmp_path):
    repo, plan = repository(tmp_path / "repo", {"log": ""}), tmp_path / "notes.toml"
    plan.write_text(
        "max_usd = 50\n"
        + "".join(
            f'[steps.{name}]\ntype = "coder"\nrepo = "repo"\nneeds = {list(STEPS)[:at]}\ntext = "{STEPS[name]}"\n'
            for at, name in enumerate(STEPS)
        )
    )
    with ScriptedModel(KEY) as model, Federation(tmp_path) as federation:
        alice, bob, _ = federation.govern("alice", "bob", "carol", default="approve")
        spare = backup_of(federation, bob, "spare")
        lend(alice, model, "coder", "--to", "bob", "--model-api", "anthropic", "--", "sh")
        bob.wait_offered("coder")
        typed(bob, "plan", "run", plan)
        held = wait_for_file(alice, "held")
        take_over(bob, spare)
        held.with_name("go").touch()

        ended = typed(spare, "plan", "run", plan, "--wait", "--json").json
        assert [step["state"] for step in ended["steps"]] == ["DONE"] * 3
        tasks = spare.call("task/list")["tasks"]
        assert [(task["name"], task["state"], task["attempt"]) for task in tasks] == [
            (one, "DONE", 1) for one in STEPS
        ]
        assert len(typed(alice, "lent", "list", "--json").json["runs"]) == 3
    assert git(repo, "show", "notes:log").split() == list(STEPS)


@pytest.mark.history
def test_an_old_backup_takes_over_from_a_new_queen(tmp_path, previous):
    with Federation(tmp_path) as federation:
        bob, alice, carol = federation.govern("bob", "alice", "carol", default="approve")
        typed(alice, "lend", "shell", "--to", "bob", "--count", "2", "--closed", "--", "sh")
        spare = backup_of(federation, bob, "spare", previous.launch)
        bob.wait_offered("shell")
        done = submit(bob, "echo before", "--type", "shell", "--wait")
        running = submit(bob, f"{HOLD}; echo once", "--type", "shell")
        held = wait_for_file(alice, "held")
        take_over(bob, spare)
        held.with_name("go").touch()

        ended = typed(spare, "task", "wait", running["id"], "--json").json
        assert (ended["result"], ended["attempt"]) == ("once", 1)
        assert typed(spare, "task", "show", done["id"], "--json").json["result"] == "before"
        for home in (alice, carol, spare):
            assert "offence" not in home.log()


@pytest.mark.history
@pytest.mark.parametrize("old", ["bob", *in_soak("alice", "spare")])
def test_a_returning_queen_hands_over_a_task(tmp_path, previous, old):
    repo, launch = repository(tmp_path / "repo", {"log": ""}), {old: previous.launch}
    with Federation(tmp_path) as federation:
        alice, carol, bob = (federation.home(name, launch.get(name, QUICK)) for name in ("alice", "carol", "bob"))
        for home in (alice, carol, bob):
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(alice, "federation", "create", "--name", "acme")
        alice.run().wait_ready(TURN_S)
        for home in (carol, bob):
            typed(home, "join", alice.invite())
            home.run().wait_ready(TURN_S)
        typed(carol, "lend", "shell", "--to", "bob", "--closed", "--", "sh")
        spare = backup_of(federation, bob, "spare", launch.get("spare", QUICK))
        bob.wait_offered("shell")
        peer = bob.status()["peer_id"]
        spare.kill()
        extra = submit(bob, "echo extra | tee log", "--type", "shell", "--repo", repo, "--wait")
        bob.kill()
        spare.run().wait_until(
            lambda status: status["role"] == "queen" and not status["read_only"], "a queen", TURN_S
        )
        bob.run()
        spare.wait_until(lambda status: status["backups"][peer]["state"] == "linked", "the copy", TURN_S)
        spare.wait_until(lambda status: status["work"]["tasks_done"] == 1, "the extra task", TURN_S)
        bob.kill()

        assert typed(spare, "task", "show", extra["id"], "--json").json["result"] == "extra"
        assert "+extra" in typed(spare, "task", "diff", extra["id"]).out
