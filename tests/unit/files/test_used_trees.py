"""A repository built from an earlier task's tree is identical to one written from scratch."""

from __future__ import annotations

import mmap
import os
import random
import shutil
import tempfile
from pathlib import Path

import pytest

from tests.support.trees import MemoryChunks, exactly, repository, scramble, sh, write
from zenmesh import files
from zenmesh.files.borrower import stat_cache
from zenmesh.files.lender.inventory import await_tick, notes_mapped_writes, prune
from zenmesh.files.lender.lending import receive_repository
from zenmesh.files.lender.repository import UsedTree

TEXTS = {f"{one}/{two}/{name}": one + two + name for one in ("lib", "src") for two in "xy" for name in "fg"}


class Lender:
    """A lender that unpacks `source` for each task, and reuses the tree of the previous task."""

    def __init__(self, top, was_closed=False):
        self.by_ctime = was_closed and notes_mapped_writes(top)
        self.source, self.task, self.kept, self.fresh = (top / name for name in ("source", "task", "kept", "fresh"))
        self.store, self.used = MemoryChunks(), None
        repository(self.source, TEXTS)
        self.begin()

    def begin(self):
        self.sent = files.send_repository(self.source, self.store, pytest.fail)
        self.baseline, self.inventory = receive_repository(self.sent, self.store, self.task, used=self.used)
        assert await_tick(self.task)

    def end(self):
        files.remove(self.kept)
        self.used = UsedTree(self.task.rename(self.kept), self.inventory)
        prune(*self.used, files.remove, self.by_ctime)

    def next_task(self):
        self.end()
        self.begin()
        self.assert_as_new()

    def assert_as_new(self):
        files.remove(self.fresh)
        files.receive(self.sent, self.store, self.fresh, repo=True)
        assert seen(self.task) == seen(self.fresh)
        assert sh(self.task, "git diff-files --name-only; git diff-index --cached HEAD; git fsck --strict") == ""
        change = files.pack_changes(self.task, self.store, self.baseline, pytest.fail)
        assert (list(files.entries_of(change, self.store)), files.deleted(change, self.store)) == ([], [])


def seen(top):
    return {
        path: (mode, None if path.startswith(".git") else mtime, data, (top / path).lstat().st_nlink)
        for path, (mode, mtime, data) in exactly(top).items()
        if path != ".git/index"
    }


@pytest.fixture(params=[False, True], ids=["by contents", "by ctime"])
def lender(tmp_path, monkeypatch, request):
    monkeypatch.setattr(stat_cache, "SECTION_ENTRIES", 4)
    return Lender(tmp_path, request.param)


@pytest.mark.matrix
def test_only_what_changed_is_written(lender):
    write(lender.source, {"lib/x/f": "edited"})
    sh(lender.task, "git status; touch src/x/new")
    lender.next_task()
    left = [path for path in lender.kept.rglob("*") if path.is_file()]
    assert sorted(path.suffix or path.name for path in left) == [".idx", ".pack", "f"]


@pytest.mark.matrix
@pytest.mark.parametrize(
    "script",
    [
        "cp -p lib/x/f old; printf other > lib/x/f; touch -r old lib/x/f",
        "touch -r lib/x time; touch lib/x/.hidden; touch -r time lib/x",
        "chmod 4755 lib/x/f; chmod 500 src/x; chmod 0 src/y",
        "ln lib/x/f ../outside",
        "mv lib/x z; mv lib/y lib/x; mv z lib/y",
        "rm -r lib src/x/f .git/objects; ln -s ../decoy lib; mkfifo src/x/f; ln -s ../../decoy .git/objects",
        "mkdir .git/hooks; touch .git/hooks/pre-commit new; git config a.b c; git add -A; git commit -qm more",
        "cd .git/objects/pack; chmod u+w *; for f in *.idx; do echo >> $f; done; touch own.pack",
    ],
)
def test_files_left_by_an_agent_do_not_reach_the_next_task(lender, decoy, script):
    sh(lender.task, script)
    lender.next_task()


@pytest.mark.matrix
def test_extended_attributes_are_removed(lender):
    paths = [lender.task / "lib/x/f", lender.task / "src/y"]
    try:
        for path in paths:
            os.setxattr(path, "user.note", b"left")
    except (AttributeError, OSError):
        pytest.skip("this file system has no extended attributes")
    lender.next_task()
    assert not any("user.note" in os.listxattr(path) for path in paths)


@pytest.mark.long
@pytest.mark.parametrize("lender", [False], indirect=True)
def test_write_that_keeps_the_timestamps_is_detected(lender):
    for group in (*lender.inventory.pages.values(), *lender.inventory.packs.values()):
        for item in (item for item in group if item.digest):
            (path := lender.task / os.fsdecode(item.entry.path)).chmod(0o644)
            path.write_bytes(bytes(path.stat().st_size))
            item.note(path.stat())
    lender.next_task()


@pytest.mark.matrix
@pytest.mark.parametrize("disk", [None, "/dev/shm"])
def test_mmap_write_is_detected_on_any_file_system(disk):
    if disk and not os.path.isdir(disk):
        pytest.skip("this system has no tmpfs")
    with tempfile.TemporaryDirectory(dir=disk) as top:
        lender = Lender(Path(top), was_closed=True)
        with (lender.task / "lib/x/f").open("r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
            mapped[:] = mapped[:].upper()
        lender.next_task()


@pytest.mark.long
def test_a_file_that_is_no_longer_sent_is_not_in_git_either(lender):
    write(lender.source, {".zenmeshignore": "lib/x/f"})
    lender.next_task()
    assert not any(b"libxf" in data for _, _, data in exactly(lender.task).values())


@pytest.mark.matrix
def test_reused_tree_with_missing_files_is_skipped(lender):
    lender.end()
    shutil.rmtree(lender.kept / "src")
    lender.begin()
    lender.assert_as_new()


@pytest.mark.long
@pytest.mark.parametrize("turns", [12, pytest.param(400, marks=pytest.mark.soak)])
def test_reused_tree_is_correct_after_random_edits_on_both_sides(lender, turns):
    draw = random.Random(turns)
    for _ in range(turns):
        scramble(lender.source, draw, draw.randrange(6), any_link=True)
        scramble(lender.task, draw, draw.randrange(4), any_link=True)
        lender.next_task()
