"""A borrower's queen is killed in the middle of a plan, also beside backups and lenders of the previous release."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from tests.support.coding import KEY, TURN_S, git, lend, repository, submit, typed, wait_for_file
from tests.support.processes import QUICK, Federation, patiently
from tests.support.scripted_model import ScriptedModel
from zenmesh import ZenmeshError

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
def test_a_swarm_with_a_backup_is_upgraded_under_load_and_loses_nothing(tmp_path, previous):
    tasks, stop = {}, threading.Event()

    def load():
        """Write to whichever node is the queen, and repeat each request until it is acknowledged."""
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            for home, _ in zip(itertools.cycle((bob, spare)), patiently(TURN_S, 0.1)):
                with suppress(ZenmeshError, OSError):
                    home.put(f"k{number}", number)
                    fields = {"type": "shell", "input": number, "key": f"k{number}"}
                    tasks[number] = home.call("task/submit", fields)["id"]
                    home.call("task/wait", {"task": tasks[number], "wait_s": 1})
                    break

    def see_progress():
        enough = len(tasks) + 2
        assert any(len(tasks) >= enough for _ in patiently(TURN_S))

    def upgrade(*homes):
        for home in homes:
            home.stop()
        for home in reversed(homes):
            home.launch = QUICK
            home.run()
        see_progress()

    with Federation(tmp_path) as federation, ThreadPoolExecutor() as pool:
        alice, carol, bob = (federation.home(name, previous.launch) for name in ("alice", "carol", "bob"))
        for home in (alice, carol, bob):
            typed(home, "init", "--swarm", home.name, "--project", "demo")
        typed(alice, "federation", "create", "--name", "acme")
        alice.run().wait_ready(TURN_S)
        for home in (carol, bob):
            typed(home, "join", alice.invite())
            home.run().wait_ready(TURN_S)
        typed(carol, "lend", "shell", "--to", "bob", "--open", "--", "cat")
        spare = backup_of(federation, bob, "spare", previous.launch)
        bob.wait_offered("shell")
        client = pool.submit(load)
        try:
            see_progress()
            upgrade(spare, bob)
            upgrade(alice)
            alice.wait_until(lambda status: "on this release: carol." in str(status["warnings"]), "a name", TURN_S)
            assert alice.status()["consensus"]["protocol_version"] < 9
            upgrade(carol)
            bob.wait_until(lambda status: status["consensus"]["protocol_version"] == 9, "rules 9", TURN_S)
            bob.wait_until(lambda _: bob.metrics()["node_backups_eligible"], "an eligible backup", TURN_S)
            bob.kill()
            see_progress()
        finally:
            stop.set()
        client.result()
        for number, id_ in tasks.items():
            assert spare.get(f"k{number}") == {"bob": number}
            assert spare.call("task/wait", {"task": id_, "wait_s": 60})["result"] == number
