"""A later send walks only where git or a status shows a change, and has the root that a full read gives."""

from __future__ import annotations

import mmap
import os
import random
import re
from functools import partial

import pytest

from lending.storage.chunks import ChunkStore, missing
from lending.storage.file_routes import carry_out
from tests.support.processes import patiently
from tests.support.trees import MemoryChunks, repository, scramble, sh
from zenmesh import files
from zenmesh.files.borrower import borrowing, index_entries, stat_cache
from zenmesh.files.lender.inventory import await_tick
from zenmesh.files.trees.disk import walk
from zenmesh.files.trees.memo import remembering

pytestmark = pytest.mark.long

FILES = {f"part{number % 10}/{number}": "text" for number in range(100)}
SAME_SIZE_AND_TIME = "cp -p {0} ../old; printf edit > {0}; touch -r ../old {0}".format


class Sender:
    def __init__(self, tmp_path, monkeypatch):
        self.source, self.chunks = repository(tmp_path / "source", FILES), ChunkStore(tmp_path / "chunks")
        self.told, self._walked = [], []
        monkeypatch.setattr(stat_cache, "SECTION_ENTRIES", 4)
        monkeypatch.setattr(index_entries, "GROUP", 2)
        monkeypatch.setattr(stat_cache, "RACY_NS", 0)
        monkeypatch.setattr(borrowing, "walk", lambda top: (self._walked.append(one) or one for one in walk(top)))

    def begin(self, script="true"):
        """Send for the first time, a second after the last change: git may compare whole seconds only."""
        sh(self.source, f"touch -t 200101010000 */*; git status; {script}")
        second = self._second()
        assert any(self._second() > second for _ in patiently(60, 0.05))
        self.send()

    def _second(self):
        os.utime(self.source.parent)
        return int(self.source.parent.stat().st_ctime)

    def send(self, script="true", **options):
        """Run a script, send, and check the root. Return True if the walk passed over some files."""
        sh(self.source, script)
        assert await_tick(self.source.parent)
        self.told, self._walked[:] = [], []
        store = files.NodeChunks(partial(carry_out, self.chunks))
        with remembering():
            root = files.send_repository(self.source, store, self.told.append, **options)
        walked, told = len(self._walked), []
        assert root == files.send_repository(self.source, MemoryChunks(), told.append, **options), script
        assert (missing(root, self.chunks), self.told) == ([], told)
        return 2 * walked < len(self._walked)


@pytest.fixture
def sender(tmp_path, monkeypatch):
    return Sender(tmp_path, monkeypatch)


def test_edits_that_git_status_misses_are_sent_without_a_full_scan(sender):
    sender.begin(
        "git init -q sub; echo text > sub/file; git -C sub add .; git -C sub commit -qm first; git add sub;"
        "git update-index --assume-unchanged part1/11; git update-index --skip-worktree part2/22;"
        "ln part3/33 ../outside; git status"
    )
    for script in (
        "echo edit > part1/11",
        "echo edit > part2/22",
        "echo edit > ../outside",
        "echo edit > sub/file",
        "chmod 600 part4/44",
        "touch part5/55",
        SAME_SIZE_AND_TIME("part6/66"),
        "echo again > part6/66",
        "chmod 700 part7",
        "mkdir -p a/b; echo new | tee a/b/c part5/new zz",
        "mv part8 ../away",
        "mv ../away part8; rm -r a zz part9/99",
        "echo KEY=1 > part0/.env",
        "true",
    ):
        assert sender.send(script), script
    assert ".env" in sender.told[0]
    with open(sender.source / "part0/50", "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:
        mapped[:] = b"edit"
        assert sender.send()


def test_a_deletion_that_a_sparse_checkout_hides_from_git_is_sent(sender):
    sender.begin("git config core.sparseCheckout true; git update-index --skip-worktree part6/66")
    assert sender.send("rm part6/66")


def test_edits_absorbed_by_a_new_index_are_sent_without_a_full_scan(sender):
    sender.begin("echo old > part7/ignored; echo ignored > .gitignore")
    for script in (
        "chmod 600 part4/44; git status",
        "echo edit > part5/55; git commit -qam edit",
        "echo edit > part1/11; git stash -q",
        "git update-index --assume-unchanged part2/22",
        "echo edit > part2/22",
        "echo new > 'part3/a\n  ctime: 1'; git add -A; git commit -qm new",
    ):
        assert sender.send(script), script
    sender.send("git rm -q part0/10; git add -f part7/ignored; git commit -qm 'as many files'")
    sender.send("git mv part8 other; git mv part9 part8; git commit -qm 'the same inodes and times'")


@pytest.mark.parametrize("count", range(4))
def test_committed_deletions_are_sent_beside_added_files_that_are_gone(sender, monkeypatch, count):
    monkeypatch.setattr(stat_cache, "SECTION_ENTRIES", 1)
    sender.begin()
    gone = "".join(f"; touch new{one}; git add new{one}; rm new{one}" for one in range(count))
    sender.send(f"git rm -q part5/[2-4]5; git commit -qm less {gone}")


def test_commit_in_a_sent_subdirectory_needs_no_full_scan(sender):
    sh(sender.source, "mkdir inner; git mv part* inner; git commit -qm inner")
    sender.source /= "inner"
    sender.begin()
    assert sender.send("echo edit > part5/55; git rm -q part2/22; git commit -qam edit")


def test_unknown_index_format_causes_a_full_scan(sender, monkeypatch):
    sender.begin()
    monkeypatch.setattr(index_entries, "_ENTRY", re.compile(rb"ctime"))
    assert not sender.send("echo edit > part5/55; git commit -qam edit")


@pytest.mark.parametrize("seed", range(2))
def test_incremental_scan_is_correct_after_random_commits(sender, seed):
    sender.begin()
    draw, short = random.Random(seed), 0
    paths = draw.sample(sorted(FILES), len(FILES))  # each changes once: here no time passes between two sends
    edits = "rm {0}", "echo edit > {0}", "mv {0} {0}.moved", "chmod 600 {0}", "rm {0}; mkdir {0}; touch {0}/inner"
    steps = "git status", "git add -A", "git add -A; git commit -qm edits --allow-empty"
    for _ in range(15):
        script = [draw.choice(edits).format(paths.pop()) for _ in range(draw.randint(1, 4))]
        short += sender.send("; ".join([*script, draw.choice(steps)]))
    assert short > 5


def test_new_rules_or_lost_chunks_cause_one_full_scan(sender):
    sender.begin()
    assert [sender.send(exclude=["66"]), sender.send()] == [False, False]
    sender.chunks.drop((), 0)
    assert [sender.send(), sender.send()] == [False, True]


@pytest.mark.parametrize("setting", ["core.trustctime false", "core.checkStat minimal"])
def test_git_that_ignores_ctime_is_not_trusted(sender, setting):
    sender.begin()
    assert not sender.send(f"git config {setting}; {SAME_SIZE_AND_TIME('part6/66')}")


def test_incremental_scan_is_correct_after_random_edits(sender):
    sender.begin()
    draw, short = random.Random(1), 0
    for _ in range(20):
        scramble(sender.source, draw, 2, any_link=True)
        short += sender.send()
    assert short > 10
