"""What was shown and checked is what lands, with plain git as the oracle.

A real node runs random hostile results through applies, undos, branches, best-of, plans and reviews. Meanwhile the
user edits, commits, switches, stashes, rebases and restores. The project's check prints every file that it sees, so
any difference between the checked and the landed files shows in its output.

Then the user chats, mixing the chat's commands with git's. Each edit adds a unique word, and no word may get lost.
"""

from __future__ import annotations

import random
import re
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pytest

from bootstrap.home.home import Home
from tests.support.agents import bubblewrap
from tests.support.commands import Machine
from tests.support.processes import Federation
from tests.support.trees import repository, sh
from zenmesh import Client, Conversation, Task, UsageError, files

pytestmark = pytest.mark.processes

CHECK = r"""find . -name .git -prune -o -type l -printf 'link %p %l\n' -o -type f -exec cksum {} + | sort
find . -name .git -prune -o -type f -perm -u+x -printf 'program %p\n' | sort
"""
PROJECT = {
    **{f"src/{name}.py": "".join(f"{name} {line}\n" for line in range(30)) for name in ("cart", "order", "price")},
    "NEWS": "first\n",
    ".gitattributes": "NEWS merge=union\n",
    ".gitignore": "*.local\n",
    ".zenmesh.toml": 'check = "sh check.sh"\n',
    "check.sh": CHECK,
}
# In each script, $f is a source file, $n a line of it, and $w a word that no other script has.
EDITS = (
    'sed -i "${n}s/.*/$w/" $f',
    'sed -i "${n}s/.*/$w/" $f',
    "mv $f src/$w.py",
    "chmod +x $f",
    "echo $w >> NEWS",
    "echo $w > src/$w.py",
    "echo same > both",
    "echo $w > both",
)
HOSTILE = (
    "git add -A; git commit -qm $w --allow-empty",
    "echo $w > $w.local",
    "seq 3 > $w.local; git add -f $w.local; git commit -qm $w",
    "echo $w > $w; git add $w; git commit -qm $w; rm $w; ln -s ../../$w $w",
    r"printf '%s\n#\0\n' $w >> $f",
    "echo $w > .zenmeshignore",
    "echo '# '$w > .gitmodules",
    "ln -s $f $w.link",
)
NOT_CHECKED = ("check passed on files that differ", "check passed using files", "check ran")


class Oracle:
    """Answers questions about trees with plain git, in a second working tree of the user's objects."""

    def __init__(self, shop: Path, top: Path) -> None:
        self._shop, self._top = shop, top
        top.mkdir()
        sh(top, f"git init -q --template=; echo {shop}/.git/objects > .git/objects/info/alternates")

    def now(self) -> str:
        """Return the tree that the user would commit with `git add -A`."""
        copy = "cp .git/index .git/copy; export GIT_INDEX_FILE=.git/copy"
        return sh(self._shop, f"{copy}; git add -A; git write-tree").strip()

    def tree_of(self, name: str) -> str:
        return sh(self._shop, f"git rev-parse {name}^{{tree}}").strip()

    def patched(self, tree: str, patch: bytes) -> str:
        apply = "git apply --index" if patch else "true"  # git 2.34 has no --allow-empty
        script = f"{self._check_out(tree)}; {apply}; git write-tree"
        return sh(self._top, script, patch).strip()

    def merged(self, base: str, ours: str, theirs: str) -> str | None:
        """Return the tree of `git merge`, or None if it has a conflict."""
        script = f"""base=$(git commit-tree -m base {base}); {self._check_out(ours, "-p $base")}
            if git merge -q -m merge $(git commit-tree -m theirs -p $base {theirs}) >&2; then git write-tree; fi"""
        return sh(self._top, script).strip() or None

    def checked(self, tree: str) -> set[str]:
        """Return what the check prints in a fresh checkout."""
        return set(sh(self._top, f"{self._check_out(tree)}; sh check.sh").splitlines())

    def assert_same(self, found: str, expected: str | None) -> None:
        assert expected is not None, "git has a conflict"
        assert found == expected, sh(self._top, f"git diff --text {expected} {found}")

    def paths(self, old: str, new: str) -> list[str]:
        return sh(self._top, f"git diff --name-only --no-renames {old} {new}").split()

    def size(self, old: str, new: str) -> tuple[int, int]:
        """Return the lines that are added and removed, also in files with a NUL."""
        rows = [row[:1] for row in sh(self._top, f"git diff --text -M -U0 {old} {new}").split("\n")]
        headers = sh(self._top, f"git diff --text -M -U0 {old} {new} | grep -ac '^+++ ' || true")
        return rows.count("+") - int(headers), rows.count("-") - int(headers)

    @staticmethod
    def _check_out(tree: str, parent: str = "") -> str:
        return f"git reset -q --hard $(git commit-tree -m tree {parent} {tree}); git clean -qfdx"


@dataclass
class Result:
    task: Task
    sent: str  # the user's tree at that time
    applied: tuple[str, str] | None = None  # the user's trees before and after it was applied
    was_applied: bool = False


class World:
    """A user with a repository and a node. Each public method is a step."""

    def __init__(self, shop: Path, client: Client, cli: Machine, told: list[str], draw: random.Random) -> None:
        self._shop, self._client, self._cli, self._told, self._draw = shop, client, cli, told, draw
        self._git = Oracle(shop, shop.with_name("oracle"))
        self._numbers = count()
        self._results: list[Result] = []
        self.submit()

    # the user

    def edit(self) -> None:
        sh(self._shop, self._script(EDITS, 1))

    def use_git(self) -> None:
        commit = f"git add -A; git commit -qm {self._word()} --allow-empty"
        scripts = (
            commit,
            f"{commit}; git switch -qc {self._word()}",
            f"{commit}; git switch -q main",
            f"{commit}; git rebase -q main || git rebase --abort",
            "git stash -qu",
            "git stash pop -q || git reset -q --hard",
            "git restore .; git clean -qfd",
        )
        sh(self._shop, self._draw.choice(scripts))

    # one task

    def submit(self) -> None:
        self._run(self._client.submit("shell", text=self._agent(), repo=self._shop))

    def apply(self) -> None:
        result, before = self._result(), self._git.now()
        shown = self._git.patched(result.sent, result.task.diff())
        expected = self._git.merged(result.sent, before, shown)
        try:
            result.task.apply()
        except files.Conflict:
            assert (expected, self._git.now()) == (None, before)
            return
        result.was_applied = True
        self._git.assert_same(self._git.now(), expected)
        self._assert_checked(result.task, expected)
        if expected != before:
            result.applied = before, expected

    def undo(self) -> None:
        self.apply()
        self._draw.choice([self.edit, self.use_git])()
        for result in [result for result in self._results if result.applied][-1:]:
            (before, after), now = result.applied, self._git.now()
            expected = self._git.merged(after, now, before)
            try:
                result.task.undo()
            except files.Conflict:
                is_renamed = any(not (self._shop / path).exists() for path in self._git.paths(after, now))
                assert expected is None or is_renamed, "an undo follows no rename, but merges all else"
                assert self._git.now() == now
            else:
                self._git.assert_same(self._git.now(), expected)
                result.applied = None

    def branch(self) -> None:
        result = self._result()
        shown = self._git.patched(result.sent, result.task.diff())
        tree = self._branch(result)
        for path in self._git.paths(shown, tree):
            is_left_out = any(line.startswith(path) and "left out" in line for line in self._told)
            assert is_left_out or (result.was_applied and _is_rejected(path, self._told)), "it differs unnamed"
        if tree != result.sent:  # else no branch was made
            self._assert_checked(result.task, tree)

    # several tasks

    def best_of(self) -> None:
        text = f'if [ "$SECOND" ]; then {self._agent()}; else {self._agent()}; fi'
        result = self._run(self._client.submit(["shell", "second"], best_of=2, text=text, repo=self._shop))
        if result.task.info["state"] == "DONE":
            table, tree = result.task.info["comparison"], self._branch(result)
            (row,) = (row for row in table["candidates"] if row["task"] == table["winner"])
            self._git.assert_same(tree, self._git.patched(result.sent, result.task.diff()))
            assert (row["added"], row["removed"]) == self._git.size(result.sent, tree)
            assert self._git.checked(tree) == set(result.task.info["check"]["output"].splitlines())

    def parallel_steps(self) -> None:
        file, sent = self._shop.with_name(f"{self._word()}.toml"), self._git.now()
        step = "[steps.{}]\ntype = 'shell'\nrepo = 'shop'\ntext = '''{} '''\n"
        file.write_text(step.format("left", self._agent()) + step.format("right", self._agent()))
        plan = self._client.run_plan(file)
        plan.wait(120)
        sides = [self._branch(Result(plan.task(name), sent)) for name in ("left", "right")]
        expected = self._git.merged(sent, *sides)
        assert (plan.info["state"] == "DONE") == (expected is not None), "no agent resolves a conflict here"
        if expected is not None:
            plan.branches()
            self._git.assert_same(self._git.tree_of(plan.name), expected)
            assert self._git.checked(expected) == set(plan.task("merge-1").info["check"]["output"].splitlines())

    def review(self) -> None:
        base, name = self._git.tree_of("main"), self._word()
        task = self._client.submit("project", text=self._agent())
        if review := task.wait(120)["review"]:
            patch = self._cli.json("review", "show", review["id"])["diff"].encode()
            shown = self._cli("review", "show", review["id"])
            self._client.accept_review(review["id"], branch=name)
            self._git.assert_same(self._git.tree_of(name), self._git.patched(base, patch))
            lines = sh(self._shop, f"git diff --text main {name} | grep -ax '+word[0-9]*' || true").split()
            assert set(lines) <= set(shown.out.split())
            self._told[:] = [shown.out, shown.err]
            self._assert_checked(task, self._git.tree_of(name))

    def _assert_checked(self, task: Task, tree: str) -> None:
        """The check has seen exactly the files of `tree`, or the user was told that it has not."""
        if (check := task.info["check"])["status"] == "passed":
            differing = self._git.checked(tree) ^ set(check["output"].splitlines())
            assert not differing or any(words in line for line in self._told for words in NOT_CHECKED), "\n".join(
                self._told
            )

    def _run(self, task: Task) -> Result:
        self._results.append(result := Result(task, self._git.now()))
        if task.wait(120)["state"] != "DONE":
            assert task.info.get("comparison"), task.info["error"]  # both attempts may have changed nothing
            self._results.pop()
        return result

    def _result(self) -> Result:
        """Return a recent result with a new handle, which has told nothing yet."""
        result = self._draw.choice(self._results[-3:])
        result.task = self._client.task(result.task.id)
        self._told.clear()
        return result

    def _branch(self, result: Result) -> str:
        branch = result.task.branch(self._word())
        return self._git.tree_of(branch.name) if branch.commits else result.sent

    def _agent(self) -> str:
        return self._script(EDITS + HOSTILE, self._draw.randint(2, 4))

    def _script(self, actions: tuple[str, ...], length: int) -> str:
        draw = self._draw
        choose = "f=$(ls src/*.py | sed -n {}p); n={}; w={}; {}"
        return "; ".join(
            choose.format(draw.randint(1, 3), draw.choice([1, 15, 30]), self._word(), draw.choice(actions))
            for _ in range(length)
        )

    def _word(self) -> str:
        return f"word{next(self._numbers)}"


class Day:
    """A user who chats about a repository and uses git in between. Each public method is a step."""

    def __init__(self, shop: Path, client: Client, told: list[str], draw: random.Random) -> None:
        self._shop, self._client, self._told, self._draw = shop, client, told, draw
        self._git = Oracle(shop, shop.with_name("second oracle"))
        self._numbers = count()
        self._chat = Conversation(client, type="shell", repo=shop)
        self._turns: list[set[str]] = []  # the words of each turn
        self._owed = set[str]()  # the agent's marker words that the user has not rejected
        self._applies = 0  # since the last turn, and not undone
        self.turn()

    def take(self, step: str) -> None:
        self._told.clear()
        getattr(self, step)()
        stored = sh(self._shop, "git log --all --reflog -p -m --text --format=")
        if missing := self._owed - _words(stored) - self._on_disk():
            assert missing <= _words(self._chat.diff().decode()), f"{step} has lost work: {self._told}"

    # git

    def edit(self) -> None:
        sh(self._shop, self._addition("mine") + self._draw.choice(["", "; git add -A"]))

    def use_git(self) -> None:
        commit, name = "git add -A; git commit -qm mine --allow-empty", f"b{next(self._numbers)}"
        scripts = (
            commit,
            f"git switch -qc {name}",
            f"{commit}; git switch -q main",
            f"{commit}; git switch -q --detach main",
            f"{commit}; git switch -qc {name} main; {self._addition('mine')}; {commit}",
            f"{commit}; git rebase -q main || git rebase --abort",
            f"git branch -m {name} || true; git branch -q main || true",
            "git stash -qu",
            "git stash -qu; git stash pop -q stash@{1} || git reset -q --hard",
        )
        sh(self._shop, self._draw.choice(scripts))

    def restore(self) -> None:
        before = self._on_disk()
        sh(self._shop, "git reset -q --hard; git clean -qfd")
        self._owed -= before - self._on_disk()

    # the chat

    def turn(self) -> None:
        script = "; ".join(self._addition("word") + self._draw.choice(GIT_OF_THE_AGENT) for _ in range(2))
        waiting, edited = self._chat.diff().decode(), sh(self._shop, "git status --porcelain")
        task = self._chat.send(script)
        assert task.wait(120)["state"] == "DONE", task.info["error"]
        for part in waiting.split("diff --git a/")[1:]:  # an uncommitted edit rejects the lines that conflict with it
            if _is_rejected(path := part.split()[0], self._told):  # `task apply` restores it
                self._owed -= _words(part)
            elif any(line.startswith(f"{path} has a conflict, so the agent") for line in self._told):
                assert path in edited
                self._owed -= _words(part)
        self._turns.append(_words(script))
        self._owed |= self._turns[-1]
        self._applies = 0

    def apply(self) -> None:
        paths = [change.path for change in self._chat.changes()]
        chosen = self._draw.sample(paths, min(len(paths), self._draw.choice([0, 0, 1])))
        before = self._git.now()
        if self._write(lambda: self._chat.apply(paths=chosen)):
            assert [change.path for change in self._chat.changes()] == [
                one for one in paths if chosen and one not in chosen
            ]
            if self._draw.random() < 0.3:
                self._chat.undo()
                self._git.assert_same(self._git.now(), before)
            else:
                self._applies += 1

    def undo(self) -> None:
        before = self._on_disk()
        with suppress(UsageError):
            if self._write(self._chat.undo) is not None:
                self._owed -= set() if self._applies else before - self._on_disk()
                self._applies = max(0, self._applies - 1)

    def commit(self) -> None:
        def committed() -> set[str]:
            return _words(sh(self._shop, "git grep -h . HEAD"), "mine")

        before, files_before = committed(), self._git.now()
        if not sh(self._shop, "git branch --show-current"):
            sh(self._shop, f"git switch -qc b{next(self._numbers)}")
        if self._write(self._chat.commit) is not None:
            self._applies += self._git.now() != files_before
            named = any("with your edits" in line for line in self._told)
            swept = any("git add" in turn["prompt"] for turn in self._chat.lineage())
            assert before <= committed()
            assert before == committed() or named or swept, "the user's edits were committed"
            left = _words(sh(self._shop, "git grep -h . HEAD"))
            assert self._on_disk() & self._turns[-1] <= left or any("uncommitted" in line for line in self._told)

    def rewind(self) -> None:
        if len(self._turns) > 1 and self._write(self._chat.rewind) is not None:
            gone = self._turns.pop()
            self._owed -= gone
            self._applies = 0
            assert gone.isdisjoint(_words(self._chat.diff().decode()))

    def _write(self, command: Callable[[], object]) -> object:
        """Run a command that changes the user's files. All edits must survive, and a conflict must change nothing."""
        before, mine = self._git.now(), self._on_disk("mine")
        try:
            done = command()
        except files.Conflict:
            self._git.assert_same(self._git.now(), before)
            return None
        assert mine <= self._on_disk("mine")
        return done

    def _on_disk(self, kind: str = "word") -> set[str]:
        return _words("".join(file.read_text() for file in self._shop.glob("src/*")), kind)

    def _addition(self, kind: str) -> str:
        word, draw = f"{kind}{next(self._numbers)}", self._draw
        line = f"sed -i '{draw.choice([1, 10, 20, 30])}i {word}' $(ls src/* | sed -n {draw.randint(1, 3)}p)"
        return draw.choice([line, line, line, f"echo {word} > src/z{next(self._numbers)}.py"])


def _is_rejected(path: str, told: list[str]) -> bool:
    return any(path in line and "are missing from your files" in line for line in told)


def _words(text: str, kind: str = "word") -> set[str]:
    return set(re.findall(rf"{kind}\d+", text))


GIT_OF_THE_AGENT = ("", "", "", "; git add -A; git commit -qm agent")
CHAT_STEPS = {"edit": 2, "use_git": 3, "restore": 1, "turn": 3, "apply": 2, "undo": 1, "commit": 1, "rewind": 1}
STEPS = {"edit": 4, "use_git": 5, "submit": 3, "apply": 4, "undo": 2, "branch": 3}
STEPS |= {"best_of": 1, "parallel_steps": 2, "review": 2}


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 31))])
def test_applied_changes_match_what_was_shown_and_checked(tmp_path, seed):
    bubblewrap()
    shop, draw, told = repository(tmp_path / "shop", PROJECT), random.Random(seed), []
    sh(shop, "git branch -M main")
    with Federation(tmp_path / "nodes") as federation:
        home = federation.home("bob").init()
        home.lend(type="shell", command=["sh"], closed=True, runs_code=True, count=2)
        home.lend(type="second", command=["sh", "-c", "SECOND=1 sh"], closed=True, runs_code=True)
        home.lend(type="project", command=["sh"], closed=True, runs_code=True, works_on=str(shop))
        home.create_federation()
        home.run().wait_ready()
        with Client(home.directory, on_warning=told.append) as client:
            world = World(shop, client, Machine(Home(home.directory)), told, draw)
            steps = [step for step, times in STEPS.items() for _ in range(times)]
            for step in draw.sample(steps, len(steps)):
                getattr(world, step)()
            notes = repository(tmp_path / "notes", {path: PROJECT[path] for path in PROJECT if "src/" in path})
            sh(notes, "git branch -M main")
            day = Day(notes, client, told, draw)
            steps = [step for step, times in CHAT_STEPS.items() for _ in range(times if seed == 1 else 3 * times)]
            for step in draw.sample(steps, len(steps)):
                day.take(step)
    assert subprocess.run(["git", "fsck", "--strict"], cwd=shop, capture_output=True).returncode == 0
