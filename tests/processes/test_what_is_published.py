"""A pull request has what the user has kept, and no decoy. Plain git is the oracle.

The user chats, rejects, corrects, excludes and rewinds, switches branches and pushes with git, while a teammate
pushes and squashes. Each line is a unique word. After each push, every object of the remote and every text that the
forge has received is searched.
"""

from __future__ import annotations

import random
import re
import shlex
import sys
from contextlib import chdir, suppress
from itertools import count
from pathlib import Path

import pytest

from bootstrap.home.home import Home
from tests.support.commands import Machine
from tests.support.processes import Federation
from tests.support.trees import repository, sh, write
from zenmesh import Client, Conversation

pytestmark = [pytest.mark.processes, pytest.mark.sandbox]

FORGE = """import json, sys
asked = json.load(sys.stdin)
if asked["action"] == "save":
    print(asked, file=open(sys.argv[1], "a"))
    print(json.dumps(asked | {"number": 1, "url": "http://localhost/1", "state": "open"}))
elif asked["branch"] == "by-hand":
    red = {"base": "main", "title": "", "body": "", "checks": [{"name": "tests", "state": "failed"}], "comments": []}
    print(json.dumps(red | {"number": 2, "url": "http://localhost/2", "state": "open"}))
"""
FILES = ("cart", "order", "price")
COMMIT = "git add -A; git commit -qm work"
ALL_OBJECTS = "git cat-file --batch-all-objects --batch | grep -aoE '(word|DECOY)[0-9]+' || true"
STEPS = ("work", "reject", "correct", "exclude", "remove", "rewind", "hide", "pull", "clash")


class Team:
    """A user, an agent and a teammate. Each public method is a step."""

    def __init__(self, top: Path, client: Client, cli: Machine, draw: random.Random) -> None:
        self._top, self._cli, self._draw, self._numbers = top, cli, draw, count(100_000)
        files = {name: "".join(f"{name} {line}\n" for line in range(90)) for name in FILES}
        self._shop = repository(top / "shop", files | {".gitignore": ".env\n.zenmeshignore\n"})
        sh(self._shop, "git branch -M main; git clone -q --bare . ../origin; git remote add origin ../origin")
        sh(top, "git clone -q origin mate")
        self._places = draw.sample([(name, line) for name in FILES for line in range(0, 90, 4)], 60)
        self._kept, self._decoys = set[str](), set[str]()
        self._chat = Conversation(client, type="shell", repo=self._shop, include=[".env"])
        self.work()

    def work(self) -> None:
        self._turn(f": password={self._decoy()}; {self._edit(self._word())}")

    def reject(self) -> None:
        self._turn(f"echo {self._decoy()} > extra")
        self._chat.apply()
        sh(self._shop, "rm extra")
        self._switch()

    def _switch(self) -> None:
        """A new branch must not bring a rejected file back."""
        sh(self._shop, f"git switch -qc side{next(self._numbers)}")

    def correct(self) -> None:
        self._turn(self._edit(wrong := self._decoy()))
        self._chat.apply()
        sh(self._shop, f"sed -i s/{wrong}/{self._word()}/ {' '.join(FILES)}")

    def exclude(self) -> None:
        sh(self._shop, f"echo {self._decoy()} > customers")
        self.work()
        sh(self._shop, "echo customers > .zenmeshignore")

    def remove(self) -> None:
        sh(self._shop, self._edit(hers := self._decoy()))
        self.work()
        sh(self._shop, f"sed -i /{hers}/d {' '.join(FILES)}")

    def rewind(self) -> None:
        self.work()
        self._turn(self._edit(self._decoy()))
        self._chat.rewind()

    def hide(self) -> None:
        sh(self._shop, f"echo KEY=DECOY{next(self._numbers)} > .env")
        self._turn(f"cat .env; cp cart /tmp/cart; tee copy < .env >> cart; {COMMIT}; rm copy; cp /tmp/cart cart")

    def pull(self, script: str = "true") -> None:
        sh(self._top / "mate", f"{script}; {self._edit(self._word())}; {COMMIT}; git push -q")
        sh(self._shop, "git pull -q --rebase --autostash origin main")

    def clash(self) -> None:
        """The teammate adds a line where the agent has. No push may settle that, so the user keeps both lines."""
        place = self._places.pop()
        self._turn(self._edit(self._word(), place))
        self.pull(self._edit(self._word(), place))
        if sh(self._shop, f"git status -s {place[0]}") == "":  # otherwise the user's file would win in the next turn
            self._turn("true")
            assert self._push("clash").code
        self._chat.apply(conflicts=True)
        sh(self._shop, f"sed -i '/^[<=>]/d' {place[0]}")
        self._turn("true")

    def publish(self, by_chat: bool) -> None:
        """Open a pull request, which the teammate squashes."""
        name = f"topic{next(self._numbers)}"
        self.reject()
        if by_chat:
            from tests.support.users import typed

            typed(self._chat, "pr", name, "Commit it first", "Commit them too", "Yes")
        else:
            self._push(name)  # a refusal is right too
            self._search()
            at_lender = set(str(self._chat.send(ALL_OBJECTS).result(120)).split())
            assert not at_lender & self._decoys
            assert (ran := self._push(name)).code == 0, ran.err
        self._search()
        assert not re.findall(r"(?m)^-\w.*", sh(self._top / "origin", f"git diff main...{name}")), "it reverts lines"
        squash = f"git fetch -q; git merge -q --squash origin/{name}; git commit -qm squash; git push -q; cat *"
        assert set(re.findall(r"word\d+", sh(self._top / "mate", squash))) == self._kept
        sh(self._shop, "git reset -q --hard; git switch -q main; git pull -q --ff-only origin main")

    def publish_by_hand(self) -> None:
        """Push a branch with git and open its pull request on the forge. The fix copies every file that it sees."""
        self._chat = Conversation(self._chat._client, type="shell", repo=self._shop, exclude="salaries")
        sh(self._shop, f"rm -f .env; echo {self._decoy()} > salaries; git switch -q main")
        self.work()
        self.reject()
        self._chat.commit("Work")
        sh(self._shop, "git switch -qc by-hand; git push -qu origin by-hand")
        self._search()
        with chdir(self._shop):
            ran = self._cli("pr", "fix", "--type", "copier", "--pr", "--pr-allow", "uncommitted")
        assert ran.code == 0, ran.err
        assert self._kept <= set(sh(self._top / "origin", "git show by-hand:seen").split())
        self._search()

    def _push(self, name: str):
        return self._cli("task", "apply", self._chat.task.id, "--pr", "--branch", name, "--pr-allow", "uncommitted")

    def _search(self) -> None:
        assert "DECOY" not in sh(self._top / "origin", ALL_OBJECTS)
        with suppress(FileNotFoundError):
            assert not re.search("DECOY|sed -i", (self._top / "texts").read_text())

    def _turn(self, script: str) -> None:
        self._chat.send(script + self._draw.choice(["", f"; {COMMIT} || true"])).result(120)

    def _edit(self, word: str, place: tuple[str, int] | None = None) -> str:
        name, line = place or self._places.pop()
        return f"sed -i '/^{name} {line}$/a {word}' {name}"

    def _word(self) -> str:
        self._kept.add(word := f"word{next(self._numbers)}")
        return word

    def _decoy(self) -> str:
        self._decoys.add(word := f"DECOY{next(self._numbers)}")
        return word


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 21))])
def test_pull_request_contains_the_kept_changes_and_no_excluded_data(tmp_path, monkeypatch, seed):
    command = shlex.join([sys.executable, str(tmp_path / "forge.py"), str(tmp_path / "texts")])
    write(tmp_path, {"forge.py": FORGE, "zenmesh/settings.toml": f'forges.localhost = "{command}"'})
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    draw = random.Random(seed)
    with Federation(tmp_path / "nodes") as federation:
        home = federation.home("bob").init().lend(type="shell", command=["sh"], closed=True, runs_code=True)
        home.lend(
            type="copier", command=["sh", "-c", "cat * > /tmp/seen; cp /tmp/seen ."], closed=True, runs_code=True
        )
        home.create_federation()
        home.run().wait_ready()
        with Client(home.directory, on_warning=print) as client:
            team = Team(tmp_path, client, Machine(Home(home.directory)), draw)
            for by_chat in (False, True) if seed % 2 else (True, False):
                for step in draw.sample(STEPS, len(STEPS)):
                    getattr(team, step)()
                team.publish(by_chat)
            team.publish_by_hand()
