"""`pr fix --pr` starts from the pull request, whatever has happened locally or on the forge. Git is the oracle.

Each round varies the checked-out branch, the user's commits and edits, other conversations, and what a teammate does
to the branch. The agent must see the failing head, only its fix may be pushed, and no commit may be lost.
"""

from __future__ import annotations

import asyncio
import json
import random
from contextlib import nullcontext
from itertools import count
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from bootstrap.home.home import Home
from frontends.cli.console import say
from tests.support.cases import in_soak
from tests.support.commands import Machine
from tests.support.processes import Federation
from tests.support.small_forge import SmallForge
from tests.support.trees import repository, sh
from tests.support.users import typed
from zenmesh import Client, Conversation
from zenmesh.client import notes
from zenmesh.coding.conversation.feedback import request_fix

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

# It runs a prompt that begins with "true;". For any other, it prints every line of its files and adds one to `cart`.
AGENT = 't=$(cat); case "$t" in "true;"*) sh -c "$t";; *) grep -r . *; echo "fix$(wc -l < cart)" >> cart;; esac'
RED = {"checks": [{"name": "tests", "state": "failed"}], "comments": []}
OPENERS = ("agent", "user", "teammate")
REMOTE_CHANGES = ("none", "push", "revert", "amend", "drop")
ROUNDS = 3


class World:
    """A user with one pull request. `_unpushed` and `_edits` hold lines as `git grep` prints them."""

    def __init__(self, top: Path, cli: Machine, seed: int) -> None:
        self.cli, self._draw, self._numbers = cli, random.Random(seed), count(100)
        self.shop, self.origin = repository(top / "shop", {"cart": "cart\n", "notes": "notes\n"}), top / "origin"
        self.git("git config user.name bob; git config user.email bob; git branch -M main")
        self.git("git clone -q --bare . ../origin; git remote add origin ../origin; git fetch -q")
        self.forge = SmallForge(top)
        self._unpushed, self._edits = set[str](), set[str]()
        self._conversation = ""  # the one that last pushed to the pull request

    def open(self, opener: str) -> None:
        if opener == "agent":
            self._conversation = self.submit("echo work >> cart", "--pr", "--branch", "topic")
            return
        if opener == "user":
            self.git("git switch -qc topic; echo work >> cart; git commit -qam work; git push -qu origin topic")
        else:
            sh(self.origin, "git branch topic main")
            self.forge.teammate("echo work >> cart; git commit -qam work", "topic")
            self.git("git fetch -q; git switch -q topic")
        self.forge.add(repository="../origin", head_repository="../origin", branch="topic", base="main")

    def round(self) -> None:
        draw = self._draw
        if draw.random() < 0.5:
            self._experiment()
        if draw.random() < 0.4:
            name = f"mine{next(self._numbers)}"
            self.git(f"git switch -q topic; echo {name} > {name}; git add {name}; git commit -qm {name}")
            self._unpushed.add(f"{name}:{name}")
        change = draw.choice(REMOTE_CHANGES)
        self._change_remote(change)
        if draw.random() < 0.5:
            self.git("git fetch -q")
        branch = draw.choice(["topic", "main"]) if self._conversation else "topic"
        self.git(f"git switch -q {branch}")
        named = [self._conversation] if branch == "main" else []
        if draw.random() < 0.4:
            self.git("echo draft >> notes")
            self._edits = {"notes:draft"}
            if branch == "main" or (self._unpushed and change != "none"):
                self._expect_refusal(named)
        self._fix(named)

    def _experiment(self) -> None:
        """Leave unapplied work in another conversation, or in the pull request's own."""
        is_own = self._conversation and self._draw.random() < 0.4
        self.git(f"git switch -q {self._draw.choice(['topic', 'main'])}")
        self.submit("echo secret > experiment", "--wait", *(["--continue", self._conversation] if is_own else []))

    def _change_remote(self, change: str) -> None:
        name = f"eve{next(self._numbers)}"
        add = f"echo {name} > {name}; git add {name}"
        scripts = {
            "push": f"{add}; git commit -qm {name}",
            "revert": f"git revert -n HEAD; {add}; git commit -qm {name}",
            "amend": f"echo {name} >> cart; git commit -q --amend -am {name}",
            "drop": f"git reset -q --hard HEAD~; {add}; git commit -qm {name}",
        }
        if change in scripts:
            self.forge.teammate(f"{scripts[change]}; git push -qf origin topic", "topic")

    def _expect_refusal(self, named: list[str]) -> None:
        """Uncommitted edits can neither move to another branch nor be rebased. That must cost nothing."""

        def state() -> object:
            tasks = [task["id"] for task in self.cli.json("task", "list")["tasks"]]
            return tasks, self.git("git status -sb; git diff; git for-each-ref; git ls-remote origin")

        before = state()
        error = json.loads(self.run(named).out)["error"]
        assert (error["kind"], "notes" in error["message"]) == ("usage", True)
        assert state() == before
        self.git("git restore notes")
        self._edits = set()

    def _fix(self, named: list[str]) -> None:
        head, main = sh(self.origin, "git rev-parse topic main").split()
        expected = self.lines(head) | self._unpushed
        ran = self.run(named)
        assert ran.code == 0, ran.err
        task = json.loads(ran.out)
        assert set(task["result"].split()) == expected | self._edits
        fix = f"cart:fix{len(sh(self.origin, f'git show {head}:cart').split())}"
        assert self.lines("topic") == expected | {fix}
        assert sh(self.origin, f"git rev-list topic..{head}") == ""
        assert len(sh(self.origin, f"git rev-list {head}..topic").split()) == len(self._unpushed) + 1
        assert "secret" not in sh(self.origin, "git log -p --all") + json.dumps(self.forge.pulls)
        assert (len(self.forge.pulls), sh(self.origin, "git rev-parse main").strip()) == (1, main)
        assert self.git("git status -s; git restore notes") == " M notes\n" * len(self._edits)
        self._unpushed, self._edits, self._conversation = set(), set(), task.get("conversation") or task["id"]

    def run(self, named: list[str]):
        self.forge.update(**RED)
        return self.cli("pr", "fix", *named, "--type", "fixer", "--pr", "--pr-allow", "unpushed", "--json")

    def submit(self, script: str, *more: str) -> str:
        return self.cli.json("task", "submit", "--type", "fixer", "--repo", ".", "--text", f"true; {script}", *more)[
            "id"
        ]

    def lines(self, commit: str) -> set[str]:
        return {line.partition(":")[2] for line in sh(self.origin, f"git grep . {commit}").split()}

    def git(self, script: str) -> str:
        return sh(self.shop, script)


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("nodes")) as federation:
        home = (
            federation.home("bob").init().lend(type="fixer", command=["sh", "-c", AGENT], closed=True, runs_code=True)
        )
        home.create_federation()
        home.run().wait_ready()
        yield home


@pytest.fixture
def world(home, tmp_path, monkeypatch, seed):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    world = World(tmp_path, Machine(Home(home.directory)), seed)
    monkeypatch.chdir(world.shop)
    return world


@pytest.mark.parametrize("seed", [0, *in_soak(*range(1, 30))])
def test_a_fix_starts_from_the_head_and_pushes_nothing_else(world, seed):
    world.open(OPENERS[seed % len(OPENERS)])
    for _ in range(ROUNDS):
        world.round()


@pytest.mark.parametrize("seed", [0])
def test_a_fix_is_rebased_onto_a_push_during_the_turn(world, monkeypatch):
    def commit(self):
        world.forge.teammate("echo late > late; git add late; git commit -q --amend -m late; git push -qf", "topic")
        return original(self)

    world.open("agent")
    (first,) = world.cli.json("conversation", "list")["conversations"][:1]
    original = Conversation.commit
    monkeypatch.setattr(Conversation, "commit", commit)
    task = json.loads(world.run([]).out)
    assert task["conversation"] == first["id"]
    assert sh(world.origin, "git log --format=%s main..topic~").split() == ["late"]
    assert task["branch"]["commits"][0]["id"] == sh(world.origin, "git rev-parse topic").strip()


@pytest.mark.parametrize("seed", [0])
def test_applied_work_of_an_earlier_turn_is_not_pushed_with_a_fix(world):
    world.open("agent")
    (first,) = world.cli.json("conversation", "list")["conversations"][:1]
    world.git("git switch -q topic")
    world.submit("echo secret > experiment", "--continue", first["id"], "--apply")
    ran = world.run([])
    assert ran.code == 0, ran.err
    assert world.lines("topic") == {"cart:cart", "cart:work", "cart:fix2", "notes:notes"}
    assert world.git("git status -s") == "?? experiment\n"


@pytest.mark.parametrize("seed", [0])
def test_a_fix_obeys_each_conversation_whose_work_was_pushed_with_git(world):
    world.git("mkdir sub; touch sub/.keep; git add sub; git commit -qm sub; git push -q origin main")
    world.git("echo private > excluded; echo private > sub/excluded")
    world.submit("echo one >> notes", "--apply", "--exclude", "/excluded", "--max-tokens", "5000", "--to", "bob")
    world.git("git worktree add -q --detach ../worktree")
    limits = "--max-tokens", "9000", "--max-usd", "2"
    world.submit("echo two > two", "--apply", "--repo", "../worktree", "--exclude", "sub/excluded", *limits)
    world.git("mv ../worktree/two .; git worktree remove ../worktree")
    world.submit("echo unrelated >> cart", "--wait", "--exclude", "notes", "--max-usd", "1")
    world.git("git add two")
    world.open("user")
    task = json.loads(world.run([]).out)
    assert set(task["result"].split()) == {"cart:cart", "cart:work", "notes:notes", "notes:one", "two:two"}
    assert (task["limits"], notes.recall(task).to) == ({"max_tokens": 5000, "max_usd": 2}, ["bob"])


@pytest.mark.parametrize("seed", [0])
def test_an_interrupted_fix_is_finished_on_its_branch(world, monkeypatch):
    world.open("agent")
    with monkeypatch.context() as patch:
        patch.setattr("frontends.cli.work.tasks.deliver", lambda turn, **_: say(turn.id) or 0)
        turn = world.run([]).out.strip()
    for _ in range(2):
        assert world.cli.json("task", "wait", turn, "--pr")["pull_request"]["number"] == 1
    assert world.lines("topic") == {"cart:cart", "cart:work", "cart:fix2", "notes:notes"}
    assert world.git("git branch; git status -s").split() == ["main", "*", "topic"]
    assert world.git("git rev-parse HEAD") == sh(world.origin, "git rev-parse topic")


@pytest.mark.parametrize("seed", [0])
def test_a_number_selects_a_pull_request_before_a_task(world, monkeypatch):
    def shown(name):
        result = json.loads(world.cli("pr", "show", name, "--json").out)
        return result.get("branch") or result["error"]["message"]

    world.open("agent")
    other, real = world.submit("echo more >> notes", "--pr", "--branch", "other"), Client.conversation
    prefixes = dict.fromkeys(("1", "7"), other)  # as if its random ID began with these
    monkeypatch.setattr(Client, "conversation", lambda self, id, **more: real(self, prefixes.get(id, id), **more))
    assert [shown(name) for name in ("1", "#2", "7")] == ["topic", "other", "other"]
    sh(world.origin, "git update-ref refs/pull/7/head topic")
    assert all("check out its branch" in shown(name) for name in ("7", "#8"))


@pytest.mark.parametrize("seed", [0])
def test_a_push_that_would_fail_is_reported_before_the_turn(world):
    world.open("user")
    before = len(world.cli.json("task", "list")["tasks"])
    world.git("git config remote.origin.receivepack false")
    assert "cannot push" in json.loads(world.run([]).out)["error"]["message"]
    world.git("git config --unset remote.origin.receivepack; git commit -qm mine --allow-empty")
    assert "--pr-allow unpushed" in world.cli("pr", "fix", "--type", "fixer", "--pr").error(1)
    assert len(world.cli.json("task", "list")["tasks"]) == before


@pytest.mark.parametrize("seed", [0])
def test_the_chat_leaves_an_unrelated_conversation_and_updates_a_teammates_pull_request(world, home):
    world.open("teammate")
    world.forge.update(**RED)
    world.git("echo private > excluded")
    with Client(home.directory) as client:
        chat = Conversation(client, type="fixer", repo=world.shop, exclude="excluded")
        experiment = chat.send("true; echo secret > experiment")
        experiment.wait()
        user = Mock(choose=AsyncMock(return_value=0), busy=nullcontext)
        seen = asyncio.run(request_fix(user, chat, again=False)).send(chat).result(120)
        assert set(seen.split()) == world.lines("topic")
        typed(chat, "commit", "Fix it")
        typed(chat, "pr", "", "Yes")
        assert [change.path for change in Conversation(client, experiment.id).changes()] == ["experiment"]
    assert sh(world.origin, "git log --format=%s main..topic").splitlines() == ["Fix it", "work"]
    assert len(world.forge.pulls) == 1
