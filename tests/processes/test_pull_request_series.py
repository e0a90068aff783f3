"""Each pull request of a long conversation has exactly the work that is not merged yet. Plain git is the oracle.

A teammate pushes, and merges, squashes or rebases each pull request. The agent merges the base or rebases onto it,
and a hook formats its lines. The branch goes to a fork, or the base is a shared `develop`. Each line is a word of its
own. `test_what_is_published.py` does the same for what must not be published.
"""

from __future__ import annotations

import random
import re
from itertools import count
from pathlib import Path

import pytest

from bootstrap.home.home import Home
from tests.support.commands import Machine
from tests.support.processes import Federation
from tests.support.small_forge import WAYS, SmallForge
from tests.support.trees import repository, sh, write
from tests.support.users import typed
from zenmesh import Client, Conversation, UsageError

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

FILES = ("cart", "order", "price")
COMMIT = "git add -A; git commit -qm work"
FORMATTER = """#!/bin/sh
for file in $(git diff --cached --name-only); do sed -i 's/;$//' "$file"; git add "$file"; done
"""
STEPS = ("work", "rework", "teammate", "update")


class Series:
    """A user, an agent and a teammate. `words` is what the base must receive, and `merged` what it has received."""

    def __init__(self, top: Path, client: Client, cli: Machine, seed: int) -> None:
        self._top = top
        self._cli = cli
        self._draw = random.Random(seed)
        self._numbers = count(100)
        self._by_chat = seed % 2 == 1
        self._has_fork = seed % 4 in (0, 1)
        self._base = "main" if self._has_fork else "develop"
        files = {name: "".join(f"{name} {line}\n" for line in range(90)) for name in FILES}
        self._places = self._draw.sample([(name, line) for name in FILES for line in range(4, 90, 4)], 60)
        self._shop = repository(top / "shop", files | {".env": "KEY=\n"})
        sh(self._shop, "git config user.name bob; git config user.email bob; git branch -M main")
        sh(self._shop, "git clone -q --bare . ../origin; git remote add origin ../origin; git fetch -q")
        self._forge = SmallForge(top)
        if self._has_fork:
            sh(self._shop, "git clone -q --bare . ../fork; git remote add fork ../fork")
            sh(self._shop, "git config remote.pushDefault fork")
        else:
            sh(top / "origin", "git branch develop main")
            self.teammate()
            sh(self._shop, "git fetch -q; git switch -q develop")
        write(self._shop, {".git/hooks/pre-commit": FORMATTER})
        (self._shop / ".git/hooks/pre-commit").chmod(0o755)
        self._words = set[str]()
        self._merged = set[str]()
        self._name = ""
        self._chat = Conversation(client, type="shell", repo=self._shop, history=True)

    def round(self, way: str) -> None:
        """Work, open a pull request, and have it merged."""
        self._name = f"topic{next(self._numbers)}"
        self._number = len(self._forge.pulls) + 1
        self.work()
        for step in self._draw.sample(STEPS, 2):
            getattr(self, step)()
        self.update()
        self._forge.merge(way, delete=self._draw.random() < 0.5)
        self._merged = set(re.findall(r"word\d+", self._forge.teammate("cat *", self._base)))
        assert self._merged == self._words
        if self._by_chat and way == "squash":
            with pytest.raises(UsageError, match=f"/{self._number} is merged"):
                typed(self._chat, "pr", "")

    def work(self) -> None:
        self._turn(self._insert(f"{self._word()};"))

    def rework(self) -> None:
        """The agent replaces a line, which may be merged already."""
        old = self._draw.choice(sorted(self._words))
        self._words.remove(old)
        self._turn(f"sed -i s/{old}/{self._word()}/ {' '.join(FILES)}")

    def teammate(self) -> None:
        self._forge.teammate(f"{self._insert(f'eve{next(self._numbers)}')}; {COMMIT}", self._base)

    def update(self) -> None:
        """Open or update the pull request, and judge it."""
        before = sh(self._top / "origin", f"git rev-parse main {self._base}")
        if self._by_chat:
            typed(self._chat, "commit", "--hooks Work", "Yes")
            sh(self._shop, f"sed -i '1i unfinished' {' '.join(FILES)}")
            told = typed(self._chat, "pr", "", "Continue without it", "Yes")
            assert sh(self._shop, "git diff | grep '^[-+][a-z]'; git restore .").split() == ["+unfinished"] * len(
                FILES
            )
        else:
            ran = self._cli("task", "apply", self._chat.task.id, "--pr", "--branch", self._name)
            assert ran.code == 0, ran.err
            told = ran.err
        assert "efore the push" not in told
        assert sh(self._top / "origin", f"git rev-parse main {self._base}") == before
        assert (len(self._forge.pulls), self._forge.pulls[-1]["base"]) == (self._number, self._base)
        if self._has_fork:
            assert sh(self._top / "origin", "git branch --format='%(refname:short)'").split() == ["main"]
        diff = self._forge.reviewer("git diff base...pull")
        assert set(re.findall(r"(?m)^\+(\w+)", diff)) == self._words - self._merged
        assert set(re.findall(r"(?m)^-(\w+)", diff)) == self._merged - self._words
        added = re.findall(r"(?m)^\+(\w+)", self._forge.reviewer("git log -p --no-merges --format= base..pull"))
        assert not [word for word in added if word in self._merged or word.startswith("eve")]

    def catch_up(self, command: str) -> None:
        """The agent merges a teammate's commit or rebases onto it, and the pull request keeps that shape."""
        self._number = len(self._forge.pulls) + 1
        self._name = f"topic{next(self._numbers)}"
        sh(self._shop, f"git fetch -q origin; git switch -qc {self._name} --no-track origin/{self._base}")
        self._chat = Conversation(self._chat._client, type="shell", repo=self._shop, history=True)
        self._forge.teammate(f"{self._insert('eve')}; {COMMIT}; git push -q origin HEAD:main", self._base)
        self._base = "main"
        sh(self._shop, "git fetch -q origin")
        self._name += "-agent"
        self._chat.send(f"{self._insert(self._word())}; {COMMIT}; git {command} origin/main").result(120)
        self.update()
        assert self._forge.reviewer("git rev-list pull..base") == ""
        assert len(self._forge.reviewer("git rev-list --merges base..pull").split()) == (command != "rebase")

    def key(self) -> None:
        """The user's key is next to an agent's line, so the commit includes it. Pushing it requires confirmation."""
        sh(self._shop, "echo KEY=DECOY > .env")
        self._turn("echo FLAG=1 >> .env")
        if self._by_chat:
            typed(self._chat, "commit", "--hooks Flag", "Yes")
            told = typed(self._chat, "pr", "")
        else:
            told = self._cli("task", "apply", self._chat.task.id, "--pr").error(1)
        if self._by_chat and "DECOY" not in sh(self._shop, "git log -p"):
            return
        assert re.search(r"efore the push: it contains your own changes[^:]*: \.env", told)

    def _turn(self, script: str) -> None:
        self._chat.send(script + self._draw.choice(["", f"; {COMMIT}"])).result(120)

    def _insert(self, word: str) -> str:
        name, line = self._places.pop()
        return f"sed -i '/^{name} {line}$/a {word}' {name}"

    def _word(self) -> str:
        self._words.add(word := f"word{next(self._numbers)}")
        return word


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    with Federation(tmp_path_factory.mktemp("nodes")) as federation:
        home = federation.home("bob").init().lend(type="shell", command=["sh"], closed=True, runs_code=True)
        home.create_federation()
        home.run().wait_ready()
        yield home


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 25))])
def test_each_pull_request_has_only_the_new_work(home, tmp_path, monkeypatch, seed):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    draw = random.Random(seed)
    with Client(home.directory, on_warning=print) as client:
        series = Series(tmp_path, client, Machine(Home(home.directory)), seed)
        for way in draw.sample(sorted(WAYS), len(WAYS)):
            series.round(way)
        series.catch_up(draw.choice(["merge --no-edit", "rebase"]))
        series.key()
