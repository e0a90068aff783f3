"""Random trees and random work on them: copies are exact, and patches agree with git."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.support.trees import LentDirectory, MemoryChunks, as_git_sees, exactly, repository, scramble, sh, write
from zenmesh import files

pytestmark = pytest.mark.parametrize(
    "seeds", [range(5), pytest.param(range(5, 200), marks=pytest.mark.soak)], ids=["some", "many"]
)


def places(seeds: range, top: Path):
    for seed in seeds:
        here = top / f"seed-{seed}"
        here.mkdir()
        yield here, random.Random(seed)
        files.remove(here)


@pytest.mark.long
def test_a_tree_is_exact_after_a_task_and_a_move(seeds, tmp_path):
    for here, draw in places(seeds, tmp_path):
        store, tree = MemoryChunks(), write(here / "tree", {"first": ""})
        scramble(tree, draw, 30, any_link=True)
        sent = files.send_directory(tree, store, pytest.fail, include=["*"])
        baseline = files.receive(sent, store, here / "task")
        assert exactly(here / "task") == exactly(tree)
        scramble(here / "task", draw, any_link=True)
        files.restore(files.snapshot({"task": here / "task"}, store, pytest.fail), store, here / "moved")
        assert exactly(here / "moved/task") == exactly(here / "task")
        moved = files.Baseline.load(baseline.dump(here / "task"), here / "moved/task")
        change = files.pack_changes(here / "moved/task", store, moved, pytest.fail)
        assert change == files.pack_changes(here / "task", store, baseline, pytest.fail)
        assert set(files.deleted(change, store)) == exactly(tree).keys() - exactly(here / "task").keys()


@pytest.mark.long
def test_a_conversation_ends_in_the_agents_tree_whichever_turns_were_applied(seeds, tmp_path):
    for here, draw in places(seeds, tmp_path):
        lent = LentDirectory(repository(here / "repo", {"first": ""}), here / "task")
        scramble(lent.directory, draw, 25)
        left = as_git_sees(lent.directory)
        for _ in range(3):

            def work(task, draw=draw, left=left):
                assert as_git_sees(task) == left
                assert sh(task, "git fsck --strict >&2; git diff-files; git status --porcelain") == ""
                scramble(task, draw, 8)

            lent.turn(work)
            left = as_git_sees(lent.task)
            if draw.random() < 0.4:
                lent.apply()
        lent.apply()
        assert as_git_sees(lent.directory) == left
        assert (lent.apply(), lent.told) == ([], [])


@pytest.mark.long
def test_git_applies_the_diff(seeds, tmp_path):
    for here, draw in places(seeds, tmp_path):
        lent = LentDirectory(repository(here / "repo", {"first": ""}), here / "task")
        scramble(lent.directory, draw, 25)
        lent.turn(lambda task, draw=draw: scramble(task, draw))
        sh(lent.directory, "git add -A; git clean -qfd; git apply --allow-empty", lent.diff())
        assert as_git_sees(lent.directory) == as_git_sees(lent.task)


@pytest.mark.long
def test_new_files_come_back_unless_git_ignores_them(seeds, tmp_path):
    parts = ["a", "b", "*", "**", "*.o", "x.?", "[ab]", "[^a]", r"\#", r"x.[[:digit:]]", "x*"]
    paths = [one + two + name for one in ("", "a/", "b/") for two in ("", "a/", "c/") for name in ("x.o", "x.1", "#")]
    for here, draw in places(seeds, tmp_path):

        def rules(draw=draw):
            middles = ("/".join(draw.choices(parts, k=draw.randint(1, 3))) for _ in range(4))
            return "".join(
                draw.choice(["", "", "!", "/"]) + one + draw.choice(["\n", "/\n", " \r\n"]) for one in middles
            )

        lent = LentDirectory(repository(here / "repo", {"a/sent": ""}), here / "task")
        lent.turn(
            lambda task: write(task, {".gitignore": rules(), "a/.gitignore": rules()} | dict.fromkeys(paths, ""))
        )
        assert set(lent.changes()) == set(sh(lent.task, "git ls-files --others --exclude-standard").split())
