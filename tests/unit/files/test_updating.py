"""Updating a task directory in place gives the same files as unpacking the next turn from scratch."""

from __future__ import annotations

import random

import pytest

from tests.support.cases import in_soak
from tests.support.trees import MemoryChunks, as_git_sees, exactly, repository, scramble, sh, write
from zenmesh import files
from zenmesh.files.lender.git_lending import receive_git
from zenmesh.files.lender.updating import update


class Turns:
    """A borrower's repository, and the one directory of its agent."""

    def __init__(self, tmp_path, texts):
        self.source, self.task, self.store = repository(tmp_path / "source", texts), tmp_path / "task", MemoryChunks()
        self.sent = files.add_git(files.send_repository(self.source, self.store, print), self.store, print)
        self.baseline = files.receive(self.sent, self.store, self.task, repo=True)
        receive_git(self.sent, None, self.store, self.task)

    def changes(self):
        return files.pack_changes(self.task, self.store, self.baseline, print)

    def next(self, meanwhile=lambda: None, **rules):
        last = self.sent, self.changes()
        root = files.send_next_turn(*last, self.store, print, **rules)
        self.sent = files.add_git(root, self.store, print, last_turn=last)
        meanwhile()
        update(self.task, self.store, self.baseline, *last, self.sent)


FURTHER_SEED = pytest.mark.covered_by(
    "tests/unit/files/test_updating.py::test_random_edits_of_both_sides_give_the_files_that_were_sent"
)


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=FURTHER_SEED) for seed in (1, 2)), *in_soak(*range(3, 8))]
)
def test_random_edits_of_both_sides_give_the_files_that_were_sent(tmp_path, seed):
    draw, turns = random.Random(seed), Turns(tmp_path, {"a/a": "a\n", "b": "b\n"})
    for number in range(3):
        scramble(turns.task, draw, any_link=True)
        scramble(turns.source, draw, 6)
        turns.next()
        files.receive(turns.sent, turns.store, new := tmp_path / str(number), repo=True)
        assert as_git_sees(turns.task) == as_git_sees(new)
        assert not list(files.entries_of(changes := turns.changes(), turns.store))
        assert not files.deleted(changes, turns.store)


def test_only_a_file_that_the_borrower_edited_gets_a_new_time(tmp_path):
    turns = Turns(tmp_path, {".gitignore": "*.o\n", "src/hers": "1", "src/its": "1", "src/neither": "1"})
    sh(turns.task, "echo 2 > src/its; touch -d '1 minute ago' src/its src/out.o")
    sh(turns.source, "echo 2 > src/hers; touch -d '1 hour ago' src/hers")
    before = exactly(turns.task / "src")
    turns.next()
    after = exactly(turns.task / "src")
    assert [name for name in before if before[name] != after[name]] == ["hers"]
    assert after["hers"][1] > after["out.o"][1]


@pytest.mark.matrix
@pytest.mark.parametrize("link", ["rm -r src; ln -s ../decoy src", "ln -sf ../../decoy/file src/file"])
def test_symlinks_created_by_the_agent_after_its_turn_are_not_followed(tmp_path, link):
    turns, decoy = (
        Turns(tmp_path, {"src/file": "1", "src/gone": "1"}),
        write(tmp_path / "decoy", {"file": "", "gone": ""}),
    )
    sh(turns.source, "echo 2 > src/file; rm src/gone")
    before = exactly(decoy)
    try:
        turns.next(lambda: sh(turns.task, link))
    except files.DirectoryError:
        assert (turns.task / "src").is_symlink()
    assert exactly(decoy) == before


@pytest.mark.long
def test_file_excluded_later_requires_a_new_repository(tmp_path):
    turns = Turns(tmp_path, {"a": "1", "secret": "1"})
    with pytest.raises(files.DirectoryError, match="may exclude a file"):
        turns.next(exclude=["secret"])
