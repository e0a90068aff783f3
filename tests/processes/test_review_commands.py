"""Bob asks for changes in Alice's project, and she reviews them. Real nodes, real git, and a shell as the agent."""

import json
import os
import re
import shlex
import shutil
import sys

import pytest

import zenmesh
from tests.support import small_acp_agent
from tests.support.agents import bubblewrap
from tests.support.coding import git, repository, submit, typed, wait_for_file
from tests.support.processes import Federation, patiently
from tests.support.terminal import Terminal

pytestmark = pytest.mark.processes

PROJECT = {
    "orders.py": "FIELDS = ['id']\n",
    "tests/test_orders.py": "assert 'id' in open('orders.py').read()\n",
    ".zenmesh.toml": 'setup = "echo built > out"\ncheck = "test -e out && grep -q id orders.py"\n',
    ".gitignore": "out\n.env\n",
    ".env": "PRIVATE\n",
}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    bubblewrap()
    with Federation(tmp_path_factory.mktemp("reviews")) as federation:
        yield federation.form("alice", "bob")


@pytest.fixture
def lent(nodes, tmp_path, request):
    """Yield Alice, Bob, her repository, and a function that submits Bob's change to her agent."""
    (alice, bob), type_ = nodes, f"api{request.node.location[1]}"
    repo = repository(tmp_path / "orders api", PROJECT)
    notify = f'sh -c \'cat > "$0.new"; mv "$0.new" "$0"\' {shlex.quote(str(tmp_path / "notified"))}'
    options = "--to", "bob", "--works-on", repo, "--about", "[red]orders", "--notify", notify
    assert "borrowers can read every file" in typed(alice, "lend", type_, *options, "--", "sh").err
    bob.wait_until(lambda _: type_ in [row["type"] for row in bob.call("agents")["offers"]], "the offer")
    yield alice, bob, repo, lambda script, *more: submit(bob, script, "--type", type_, "--wait", *more)
    for review in alice.call("review/list")["reviews"]:
        alice.call("review/reject", {"review": review["id"]})


def branches(repo):
    return git(repo, "for-each-ref", "--format=%(refname:short)", "refs/heads").split()


@pytest.mark.smoke
def test_a_change_is_sent_back_and_then_accepted(lent, tmp_path):
    alice, bob, repo, ask = lent
    project = typed(bob, "agents").out.splitlines()[-1].split()
    assert (project[0], project[-1]) == ("alice/orders-api", "[red]orders")
    (repo / "orders.py").write_text("PRIVATE\n")
    first = ask("cat out; grep -rl PRIV.TE . ; echo '# currency' >> orders.py # \x1b[2J\n# state  accepted")
    assert (first["result"], first["review"]["state"], first["files"]) == ("built", "waiting", None)
    review = first["review"]["id"][:8]
    assert any((tmp_path / "notified").exists() for _ in patiently(60))
    assert json.loads((tmp_path / "notified").read_text())["id"] == first["review"]["id"]
    assert "1 change awaiting your review" in typed(alice, "status").out
    shown = typed(alice, "review", review).out
    assert "+# currency\n" in shown
    assert "\x1b" not in shown
    assert "\n  | # state  accepted\n" in shown
    assert "+# currency\n" in typed(bob, "task", "diff", first["id"]).out
    assert "not your files" in typed(bob, "task", "apply", first["id"], check=False).err
    assert typed(bob, "review", "accept", review, check=False).code != 0

    typed(alice, "lent", "block", "bob")
    assert "no new turn can start" in typed(alice, "review", "send-back", review, "-m", "true", check=False).err
    typed(alice, "lent", "unblock", "bob")
    git(repo, "commit", "-qam", "The base moves")
    typed(alice, "review", "send-back", review, "-m", "echo '# tested' >> tests/test_orders.py")
    alice.wait_until(lambda status: status["reviews"] == 1, "the second review")
    (second,) = typed(alice, "review", "--json").json["reviews"]
    assert "modifies tests or how they run: tests/test_orders.py" in typed(alice, "review").out
    accepted = typed(alice, "review", "accept", second["id"], "-m", "Thanks\x1b[2J", "--json").json
    assert branches(repo) == ["main", accepted["branch"]]
    assert git(repo, "diff", "--name-only", "main^", accepted["branch"]) == "orders.py\ntests/test_orders.py\n"
    assert git(repo, "status", "--porcelain") == ""
    said = typed(bob, "task", "wait", first["id"], "--review").err
    assert "sent back 1 time, most recently with:\n  | echo '# tested'" in said
    assert f"alice accepted the change as branch {accepted['branch']}\n  | Thanks" in said
    assert "\x1b" not in said
    assert "no longer stored" in typed(alice, "review", "show", second["id"], "--patch", check=False).err


def test_suggested_commands_lead_from_review_to_merge(lent):
    alice, _, repo, ask = lent
    assert "no changes are awaiting" in typed(alice, "review", "show", check=False).err
    ask("echo '# currency' >> orders.py")
    (accept,) = re.findall("next, run `zenmesh (.*?)`", typed(alice, "review", "show").err)
    *_, pull_request, merge = typed(alice, *accept.split()).out.splitlines()
    assert pull_request.split() == ["zenmesh", *accept.split(), "--pr"]
    git(repo.parent, *shlex.split(merge)[1:])
    assert (repo / "orders.py").read_text().endswith("# currency\n")


def test_a_later_task_gets_the_accepted_turn_although_the_borrower_was_killed(lent):
    alice, bob, _, ask = lent
    first = ask("echo '# currency' >> orders.py; echo one")
    with zenmesh.Client(alice.directory) as owner, zenmesh.Client(bob.directory) as borrower:
        later = borrower.submit(first["type"], text='cat "$ZENMESH_AFTER"', after=first["id"])
        assert "alice to accept" in later.refresh()["reason"]
        bob.kill()
        owner.send_back(first["review"]["id"], "echo '# tested' >> orders.py; echo two")
        bob.run().wait_ready()
        alice.wait_until(lambda status: status["reviews"] == 1, "the second review")
        owner.accept_review(owner.reviews()[0]["id"], branch="currency")
        assert borrower.task(first["id"]).review(60).info["review"]["branch"] == "currency"
        (given,) = later.result(60)
        assert given["answer"] == "two\n"
        assert "+# currency\n+# tested\n" in given["diff"]


def test_follow_ups_see_an_accepted_change_until_it_conflicts_or_is_deleted(lent):
    alice, bob, repo, ask = lent
    typed(alice, "lend", ask("true")["type"], "--project", "follow-ups")
    bob.wait_until(lambda _: "follow-ups" in typed(bob, "agents").out, "the project's name")
    project = {"project": "follow-ups"}
    request = bob.call("project/request", project | {"text": "echo '# currency' >> orders.py", "approved": True})
    alice.wait_until(lambda status: status["reviews"] == 1, "the review")
    typed(alice, "review", "accept", request["task"], "--branch", "currency")
    git(repo, "checkout", "-q", "currency")
    (repo / "orders.py").write_text("# private\n")
    git(repo, "commit", "-qam", "The owner's own work")
    git(repo, "checkout", "-q", "main")

    def last_line(number):
        answer = bob.call("project/ask", project | {"text": f"tail -1 orders.py # {number}"})
        return answer["text"], bob.call("task/show", {"task": answer["task"]})["warning_codes"]

    assert last_line(1) == ("# currency", [])
    (repo / "orders.py").write_text("# rewritten\n")
    git(repo, "commit", "-qam", "A conflict")
    assert last_line(2) == ("# rewritten", ["lender_warning"])
    git(repo, "branch", "-qD", "currency")
    assert last_line(3) == ("# rewritten", [])


def test_a_later_task_starts_from_the_accepted_commits(lent):
    alice, bob, repo, ask = lent
    first = ask("echo '# draft' >> orders.py; git commit -qam 'Add a draft'; sed -i s/draft/currency/ orders.py")
    shown = typed(alice, "review", "show", first["review"]["id"]).out
    assert "commit 1 of 1:\n  | Add a draft\n" in shown
    assert "earlier versions of orders.py" in shown
    assert "+# draft" in typed(alice, "review", "show", first["review"]["id"], "--commits").out
    typed(alice, "review", "accept", first["review"]["id"], "--branch", "model")
    git(repo, "commit", "-qm", "The base moves", "--allow-empty")
    second = ask("cp orders.py docs; echo x > .env", "--after", first["id"])
    git(repo, "gc", "-q", "--prune=now")
    git(repo, "rm", "-q", "tests/test_orders.py")
    git(repo, "commit", "-qm", "The base moves again")
    shown = typed(alice, "review", "show", second["review"]["id"]).out
    assert re.search(r"builds on +model \(", shown)
    assert "+# currency" in shown
    assert "a/orders.py" not in shown
    assert re.search(r"(?m)^warning .*\.env", shown)
    assert "main has advanced" in typed(alice, "review", "accept", second["review"]["id"], "--branch", "docs").err
    assert git(repo, "rev-parse", "docs^^1", "docs^^2") == git(repo, "rev-parse", "main^", "model")
    typed(bob, "task", "wait", second["id"], "--review")
    assert "warning: main has advanced" in typed(bob, "task", "show", second["id"]).out


def test_owners_check_runs_even_if_the_agent_changes_it(lent):
    alice, bob, repo, ask = lent
    weaken = "echo 'check = \"true\"' > .zenmesh.toml"
    failed = ask(f"{weaken}; : > orders.py")
    assert (failed["state"], failed["review"], failed["check"]["status"]) == ("FAILED", None, "failed")
    assert ask("touch orders.py")["review"] is None
    assert (
        "accepts only text" in typed(bob, "task", "submit", "--type", failed["type"], "--repo", repo, check=False).err
    )
    task = ask(weaken)
    assert "modifies .zenmesh.toml" in typed(alice, "review", "show", task["review"]["id"]).out
    typed(alice, "review", "reject", task["review"]["id"], "--comment", "No.")
    waited = typed(bob, "task", "wait", task["id"], "--review", "--json", check=False)
    assert (waited.code, waited.json["review"]["comment"], branches(repo)) == (6, "No.", ["main"])


def test_a_change_outlives_a_lost_repository_and_a_killed_node(lent, tmp_path):
    alice, bob, repo, ask = lent
    task = ask("echo '# currency' >> orders.py")
    review = task["review"]["id"]
    repo.rename(tmp_path / "away")
    assert "does not exist" in typed(alice, "review", "accept", review, check=False).err
    assert "+# currency" in typed(alice, "review", "show", review, "--patch").out
    lost = ask("true", "--retries", "0")
    assert "failed to copy" in lost["error"]
    assert str(tmp_path) not in json.dumps(lost)
    assert "failed to copy your project" in typed(alice, "status").out
    (tmp_path / "away").rename(repo)

    alice.stop()
    killer = tmp_path / "bin" / "git"  # the node dies after creating the branch, but before recording that
    killer.parent.mkdir()
    killer.write_text(
        f'#!/bin/sh\n{shutil.which("git")} "$@" || exit\ncase "$*" in *update-ref*) kill -9 $PPID; esac\n'
    )
    killer.chmod(0o755)
    quick, path = alice.launch, f"{killer.parent}:{os.environ['PATH']}"
    alice.launch = lambda command, **how: quick(command, **{**how, "env": {**os.environ, "PATH": path}})
    alice.run().wait_ready()
    alice.launch = quick
    assert typed(alice, "review", "accept", review, "--branch", "currency", check=False).code != 0
    assert alice.process.wait(60) == -9
    assert branches(repo) == ["currency", "main"]
    alice.run().wait_ready()
    decided = typed(bob, "task", "wait", task["id"], "--review", "--json").json["review"]
    assert (decided["branch"], decided["commit"]) == ("currency", git(repo, "rev-parse", "currency").strip())
    assert branches(repo) == ["currency", "main"]


def test_a_chat_sends_no_files_and_its_turn_keeps_its_base_through_a_crash(nodes, tmp_path):
    (alice, bob), repo = nodes, repository(tmp_path / "api", PROJECT)
    agent = "--mode", "acp", "--", sys.executable, small_acp_agent.__file__
    typed(alice, "lend", "small", "--to", "bob", "--works-on", repo, *agent)
    bob.wait_until(lambda _: "small" in [row["type"] for row in bob.call("agents")["offers"]], "the offer")
    with Terminal(bob, repository(tmp_path / "his", {"his.py": ""}), "chat", "--type", "small") as chat:
        chat.shows("None of your files")
        chat.enter("$ test -e begun || { printf '\\0' > data; touch begun; sleep 600; }; echo '# two' >> orders.py")
        wait_for_file(alice, "begun")
        alice.kill()
        git(repo, "rm", "-q", "orders.py")
        git(repo, "commit", "-qm", "The base moves")
        alice.run().wait_ready()
        chat.shows("awaiting review by alice")
        chat.enter("/diff")
        chat.shows("● begun")
        (review,) = alice.call("review/list")["reviews"]
        shown = typed(alice, "review", review["id"]).out
        assert "binary contents\n" in shown
        assert "is binary, so its contents are not shown" in shown
        typed(alice, "review", "accept", review["id"], "--branch", "chatted")
        chat.shows("alice accepted the change as branch chatted")
        assert git(repo, "rev-parse", "chatted^") == git(repo, "rev-parse", "main^")
        git(repo, "reset", "-q", "--hard", "main^")
        chat.enter("$ echo '# three' >> orders.py")
        (later,) = next(rows for _ in patiently(60) if (rows := alice.call("review/list")["reviews"]))
        later = alice.call("review/accept", {"review": later["conversation"], "branch": "later"})
        chat.shows("alice accepted the change as branch later")
    assert (later["added"], later["removed"], "touch begun" in later["answer"]) == (1, 0, True)  # it has its history
    assert git(repo, "rev-parse", "later^") == git(repo, "rev-parse", "chatted")


def test_a_turn_in_plan_mode_leaves_the_review_as_it_is(nodes, tmp_path):
    (alice, bob), repo = nodes, repository(tmp_path / "api", PROJECT)
    agent = "--mode", "acp", "--", sys.executable, small_acp_agent.__file__
    typed(alice, "lend", "planner", "--to", "bob", "--works-on", repo, *agent)
    bob.wait_until(lambda _: "planner" in [row["type"] for row in bob.call("agents")["offers"]], "the offer")
    first = submit(bob, "$ echo '# two' >> orders.py", "--type", "planner", "--wait")
    assert submit(bob, "what next?", "--continue", first["id"], "--plan", "--wait")["state"] == "DONE"
    assert alice.call("review/reject", {"review": first["review"]["id"]})["state"] == "rejected"


@pytest.mark.parametrize(
    ("options", "why"),
    [
        ("--works-on {repo}/tests", "is not the root of a git repository"),
        ("--works-on {repo} --base nowhere", "has no branch nowhere"),
        ("--works-on {repo} --open", "need a closed sandbox"),
        ("--works-on {repo} --notify no-such-program", "not found or is not executable"),
        ("--base main", "works_on"),
        ("--about 'two\nlines'", "a single line"),
    ],
)
def test_lend_rejects_invalid_project_options(nodes, tmp_path, options, why):
    words = shlex.split(options.format(repo=repository(tmp_path / "api", PROJECT)))
    assert why in typed(nodes[0], "lend", "wrong", *words, "--", "sh", check=False).err
