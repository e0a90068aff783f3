"""A repository that follows the borrower's commits in place ends up like a new one for the same turn."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from tests.support.git_talk import Talk
from tests.support.trees import as_git_sees, repository, scramble, sh
from zenmesh import files
from zenmesh.files.lender.git_lending import LentRepository, receive_git
from zenmesh.files.lender.inventory import await_tick, prune
from zenmesh.files.lender.lending import receive_repository
from zenmesh.files.lender.repository import UsedTree
from zenmesh.files.lender.updating import update

LOOK = """
cat .git/HEAD .git/config .git/info/*; git for-each-ref; git stash list --format='%H %gs'
git ls-files -v --stage; git status --porcelain=2 --branch; git rev-list --objects --all >/dev/null
"""
COMMIT = "git add -A; git commit -q --allow-empty -m"
HERS = (
    f"{COMMIT} work",
    f"{COMMIT} again --amend",
    "git commit -qam tracked || true",
    "git stash -qu || true",
    "git checkout -q --detach",
    f"{COMMIT} work; git checkout -q main",
    f"{COMMIT} work; git checkout -q topic",
    f"{COMMIT} work; git rebase -q main || git rebase --abort",
    f"{COMMIT} work; git merge -q --no-edit topic || git reset -q --hard",
    "git reset -q --hard topic",
    "git add -A; git tag -f v1",
    "true",
)
ITS = (
    f"{COMMIT} mine",
    f"git checkout -qB side; {COMMIT} mine; git tag -f mark",
    "git stash -qu || true",
    "git add -A",
    "git add -N .",
    "mkdir -p dist; echo >> dist/built; git add -f dist/built; git commit -q --allow-empty -m built",
    "true",
)


class Following(Talk):
    """A conversation whose one directory is updated in place."""

    def __init__(self, tmp_path, history):
        texts = {"a/a": "a\n", "b": "b\n", "lib/c": "c\n", ".gitignore": "dist/\n"}
        super().__init__(repository(tmp_path / "home", texts))
        self.at_home(f"git branch -M main; git checkout -qb topic; echo t > t; {COMMIT} topic; git checkout -q main")
        self.send(history)
        self.baseline, self.inventory = receive_repository(self.sent, self.store, self.task)
        needed = receive_git(self.sent, None, self.store, self.task)
        self.repository = LentRepository(self.task, self.sent, self.store, ())
        if needed:
            self.step("restore")

    def work(self, script):
        sh(self.task, script)
        self.step("collect")
        self.result = files.pack_changes(self.task, self.store, self.baseline, self.told.append)

    def follow(self, **options):
        """Send the next turn, and return whether the repository had to follow."""
        last = self.sent, self.result
        self.send(**options)
        difference = update(self.task, self.store, self.baseline, *last, self.sent)
        self.repository.stale |= difference.kinds
        if difference.in_git:
            self.repository.receive(self.sent, self.baseline.made)
            self.step("update")
            self.repository.note_update()
        await_tick(self.home.parent)
        return difference.in_git

    def anew(self, used=None):
        """Return a new directory for the turn that was sent last."""
        other = Talk(self.home, self.store)
        other.task = self.task.with_name("new")
        files.remove(other.task)
        receive_repository(self.sent, self.store, other.task, used=used)
        if receive_git(self.sent, None, self.store, other.task):
            other.step("restore")
        return other.task


def seen(task):
    return {path: one for path, one in as_git_sees(task).items() if not path.startswith("dist/")}, sh(task, LOOK)


@pytest.mark.long
@pytest.mark.parametrize("seed", [0, 13, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(14, 44))])
def test_random_edits_on_both_sides_match_a_fresh_start(tmp_path, seed):
    draw, talk = random.Random(seed), Following(tmp_path, history=seed % 2 == 1)
    for _ in range(3):
        scramble(talk.task, draw, 3)
        talk.work(draw.choice(ITS))
        if draw.random() < 0.5:
            with suppress(files.Conflict):
                talk.apply()
        scramble(talk.home, draw, 3)
        talk.at_home(draw.choice(HERS))
        if talk.follow():
            assert seen(talk.task) == seen(talk.anew())
    fresh = seen(talk.anew())
    prune(talk.task, talk.inventory, files.remove)
    assert seen(talk.anew(UsedTree(talk.task, talk.inventory))) == fresh


@pytest.mark.long
@pytest.mark.parametrize("history", [False, True])
def test_git_settings_changed_by_the_agent_are_ignored(tmp_path, history):
    talk = Following(tmp_path, history)
    talk.work(
        f"git checkout -qb side; echo 1 > b; {COMMIT} one; git checkout -q main; echo 2 > b; {COMMIT} two;"
        "git merge -q side || true; git gc -q; git update-index --skip-worktree a/a;"
        "git update-index --assume-unchanged lib/c; touch empty; git add -N empty; echo new >> .git/info/exclude;"
        "git update-ref refs/remotes/other/main HEAD; git config core.sparseCheckout true; touch .git/index.lock"
    )
    talk.at_home("touch empty; git add empty; git commit -qm empty; echo 1 | tee -a a/a lib/c new")
    assert talk.follow()
    assert seen(talk.task) == seen(talk.anew())


@pytest.mark.long
def test_later_turn_can_add_the_history_and_an_amended_commit_is_dropped(tmp_path):
    talk = Following(tmp_path, history=False)
    talk.work("true")
    talk.at_home(f"git checkout -q topic; echo 1 > b; {COMMIT} mistake")
    mistake = talk.at_home("git rev-parse HEAD").strip()
    assert talk.follow(history=True)
    assert seen(talk.task) == seen(talk.anew())
    talk.work("true")
    talk.at_home("git commit -q --amend -m mended")
    kept = {path: path.stat().st_ino for path in talk.task.glob(".git/objects/pack/*.pack")}
    assert talk.follow()
    assert sh(talk.task, f"git log -1 --format=%s; git cat-file -e {mistake} || echo gone") == "mended\ngone\n"
    assert sum(not path.exists() or path.stat().st_ino != inode for path, inode in kept.items()) == 1


@pytest.mark.long
def test_a_worktree_of_the_agent_needs_another_repository(tmp_path):
    talk = Following(tmp_path, history=False)
    talk.work("git worktree add -q dist/tree")
    assert not talk.follow()
    talk.work("true")
    talk.at_home(f"echo 1 > b; {COMMIT} hers")
    with pytest.raises(files.DirectoryError, match="worktrees"):
        talk.follow()
