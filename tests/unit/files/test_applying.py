"""Diff and apply: returned changes merge correctly, and the manual's guarantees hold against a dishonest lender."""

from __future__ import annotations

import errno
import itertools
import os

import pytest

from tests.support.outcomes import mentions
from tests.support.trees import LINES, as_git_sees, exactly, killed_at, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.common.manifest import CHUNK, Entry, Kind
from zenmesh.files.borrower import working_tree
from zenmesh.files.trees.packer import Packer

MIXED = r"""
echo more >> app.py; chmod +x app.py; git mv old.py new.py; rm -r lib; echo now a file > lib
mkdir -p a/b; printf '\0\1' > a/b/logo.png; touch .gitignore app.pyc; git commit -qam done
"""


def forge(loan, script):
    """Make the task's result a snapshot of what `script` creates in an empty directory, as a liar could."""
    loan.turn("true")
    files.empty(loan.task)
    sh(loan.task, script)
    loan.result = files.snapshot(loan.task, loan.store, pytest.fail)


@pytest.mark.long
def test_edits_renames_modes_and_binaries_are_applied(loan):
    loan.turn(MIXED)
    expected = {"app.py": "modified", "new.py": "renamed", "lib/util.py": "deleted"}
    assert loan.changes() == expected | {"lib": "added", "a/b/logo.png": "added"}
    assert all(text in loan.diff() for text in (b"rename from old.py", b"new mode 100755", b"GIT binary patch"))
    git = exactly(loan.directory / ".git")
    assert files.Change("new.py", "renamed", "old.py") in loan.apply()
    assert exactly(loan.directory / ".git") == git
    assert loan.apply() == []


def test_git_applies_a_directory_in_the_place_of_a_renamed_link(loan):
    sh(loan.directory, "ln -s lib link")
    loan.turn("mv link other; mkdir link; echo new > link/file")
    assert sh(loan.directory, "git apply; cat link/file other/util.py", loan.diff()) == "new\nutil\n"


@pytest.mark.long
def test_edits_made_meanwhile_are_merged_and_follow_a_rename(loan):
    loan.turn(MIXED)
    write(loan.directory, {"app.py": "mine\n" + LINES, "old.py": "mine\n" + LINES.upper()})
    (loan.directory / "app.py").chmod(0o640)
    loan.apply()
    assert sh(loan.directory, "cat app.py new.py; test ! -e old.py") == f"mine\n{LINES}more\nmine\n{LINES.upper()}"
    assert (loan.directory / "app.py").stat().st_mode & 0o777 == 0o750
    assert loan.apply() == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("user", "path", "why"),
    [
        ("echo other >> app.py", "app.py", "the same lines"),
        (r"printf '\0' >> app.py", "app.py", "binary"),
        ("rm app.py", "app.py", "you deleted it"),
        ("rm old.py", "new.py", "the agent renamed it"),
        ("echo mine > new.py", "new.py", "added different files"),
        ("echo mine >> lib/util.py", "lib/util.py", "the agent deleted it"),
        ("touch lib/mine", "lib", "you have a directory at this path"),
        ("ln -s ../decoy a", "a/b/logo.png", "file or symlink a"),
        ("ln -sf ../decoy/secret app.py", "app.py", "links cannot be merged"),
        ("rm -r lib; ln -s ../decoy lib", "lib", "added different files"),
        ("rm app.py; mkfifo app.py", "app.py", "not a regular file"),
    ],
)
def test_a_conflict_is_named_and_nothing_is_written(loan, decoy, user, path, why):
    loan.turn(MIXED)
    sh(loan.directory, user)
    before = exactly(loan.directory)
    with pytest.raises(files.Conflict, match=why) as caught:
        loan.apply()
    assert path in caught.value.paths
    assert exactly(loan.directory) == before


@pytest.mark.long
@pytest.mark.parametrize("failure", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()], ids=["full", "ctrl-c"])
def test_failure_at_any_step_is_rolled_back(loan, monkeypatch, failure):
    loan.turn(MIXED)
    before = as_git_sees(loan.directory), exactly(loan.directory).keys()
    rename, left = os.rename, 0

    def failing(*arguments, **options):
        nonlocal left
        left -= 1
        if left == 0:
            raise failure
        rename(*arguments, **options)

    monkeypatch.setattr(os, "rename", failing)
    for step in itertools.count(1):
        left = step
        try:
            loan.apply()
            break
        except (files.DirectoryError, KeyboardInterrupt):
            assert (as_git_sees(loan.directory), exactly(loan.directory).keys()) == before
    assert step > 6


@pytest.mark.long
@pytest.mark.parametrize("step", range(7))
def test_a_second_run_finishes_what_a_killed_one_began(loan, step):
    loan.turn(MIXED + "rm app.pyc")
    assert killed_at(step, loan.apply)
    loan.apply()
    sh(loan.directory, "rm .env")
    assert as_git_sees(loan.directory) == as_git_sees(loan.task)


@pytest.mark.long
def test_a_file_that_is_saved_during_the_merge_is_not_overwritten(loan, monkeypatch):
    loan.turn(MIXED)
    change = working_tree.WorkingTree.change
    monkeypatch.setattr(
        working_tree.WorkingTree, "change", lambda *all_: (write(loan.directory, {"app.py": "saved"}), change(*all_))
    )
    with pytest.raises(files.Conflict, match="modified during the operation"):
        loan.apply()
    assert (loan.directory / "app.py").read_text() == "saved"


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "why"),
    [
        ("mkdir -p .git/hooks; touch .git/config .git/hooks/pre-commit", "is inside a .git"),
        (
            "mkdir .GIT '.git. ' git~1 .g\u200cit; for d in .??* git~1; do touch \"$d/config\"; done",
            "is inside a .git",
        ),
        ("mkdir lib; echo gitdir: x > lib/.git", "is inside a .git"),
        ("mkdir lib; echo ref: refs/heads/main > lib/HEAD", "treat its directory as a .git"),
        ("ln -s .git/hooks hooks", "a symlink into a .git"),
        ("ln -s ../decoy out; ln -s /etc etc", "points outside"),
        ("mkdir .venv; touch .venv/start.pth .venv/.gitignore", "ignored by git"),
        ("touch .env", "your own file at that path"),
        ("touch .zenmeshignore", "controls which files you send"),
    ],
)
def test_unsafe_changes_are_skipped_and_reported(loan, script, why):
    forge(loan, script)
    before = exactly(loan.directory)
    assert loan.apply() == []
    assert exactly(loan.directory) == before
    assert {why in line for line in loan.told} == {True}


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("script", "path", "written"),
    [
        ("mkdir new; echo '*' > new/.gitignore; touch new/conftest.py", "new/conftest.py", True),
        ("mkdir old.py; touch old.py/start.pyc", "old.py/start.pyc", False),
        ("mkdir link; touch link/start.pyc", "link/start.pyc", False),
    ],
)
def test_no_new_file_hides_from_git_status_without_a_warning(loan, script, path, written):
    sh(loan.directory, "ln -s lib link")
    forge(loan, script)
    loan.apply()
    assert any(line.startswith(path) and "ignore" in line for line in loan.told)
    assert (loan.directory / path).exists() == written


def test_result_can_change_only_the_executable_bit_of_a_mode(loan):
    sh(loan.directory, "chmod 600 app.py; touch usual")
    loan.turn("chmod 777 app.py; touch new; chmod 606 new")
    loan.apply()
    app, new, usual = ((loan.directory / name).stat().st_mode & 0o7777 for name in ("app.py", "new", "usual"))
    assert (app, new) == (0o700, usual)


@pytest.mark.long
def test_git_directory_with_another_name_is_not_written(loan):
    sh(loan.directory, "git init -q --separate-git-dir=meta")
    forge(loan, "mkdir -p meta/hooks; touch meta/hooks/pre-commit")
    assert loan.apply() == []


@pytest.mark.matrix
@pytest.mark.parametrize(
    "entries",
    [
        [Entry(b"../decoy/secret", Kind.DELETED)],
        [Entry(b"../decoy/new", Kind.FILE)],
        [Entry(b"x", Kind.LINK, target=b"../decoy"), Entry(b"x/new", Kind.FILE)],
        [Entry(b"x", Kind.LINK, target=b"../decoy"), Entry(b"x", Kind.DIRECTORY), Entry(b"x/new", Kind.FILE)],
        [Entry(b"x", Kind.PROGRAM, mode=0o4755)],
        [Entry(b"a", Kind.FILE), Entry(b"b", Kind.FILE, 1, 0, bytes(32))],
        [Entry(b"a", Kind.FILE), Entry(b"x" * 300, Kind.FILE)],
    ],
)
def test_malformed_result_writes_no_files(loan, decoy, entries, tmp_path):
    loan.turn("true")
    packer = Packer(loan.store)
    for entry in entries:
        packer.add(entry)
    loan.result, before = packer.finish(), as_git_sees(loan.directory)
    with pytest.raises(files.DirectoryError):
        loan.apply()
    with pytest.raises(files.DirectoryError):
        files.restore(loan.result, loan.store, tmp_path / "restored")
    assert as_git_sees(loan.directory) == before
    assert not (tmp_path / "restored").exists()


@pytest.mark.long
def test_a_file_that_was_not_sent_is_neither_deleted_nor_replaced(loan):
    loan.turn("echo theirs > app.py", "app.py")
    assert (loan.diff(), loan.apply()) == (b"", [])
    (warning,) = set(loan.told)
    assert code_in(warning) == "left_out"
    assert mentions(warning, "app.py", "--exclude", ".zenmeshignore")
    packer = Packer(loan.store)
    packer.add(Entry(b".env", Kind.DELETED))
    loan.result = packer.finish()
    assert loan.apply() == []


def test_changes_do_not_escape_through_hard_links(loan, decoy):
    sh(loan.directory, "ln -f ../decoy/util.py lib/util.py")
    loan.turn("echo changed > lib/util.py")
    assert loan.apply() == [files.Change("lib/util.py", "modified")]


@pytest.mark.long
def test_a_huge_change_is_not_given_to_git(loan):
    loan.turn("true")
    packer = Packer(loan.store)
    packer.add(Entry(b"huge", Kind.FILE, 2048 * CHUNK, 0, loan.store.put(bytes(CHUNK)) * 2048))
    loan.result = packer.finish()
    with pytest.raises(files.DirectoryError, match="limit for a diff"):
        loan.diff()


@pytest.mark.long
def test_out_option_reports_deletions_links_and_git_data(loan, tmp_path):
    loan.turn("rm old.py; ln -s /etc '\x1b[2J'")
    files.download(loan.result, loan.store, tmp_path / "one", loan.told.append)
    link, deleted = loan.told
    assert code_in(link) == "left_out"
    assert mentions(link, r"\x1b[2J", "symlink", "outside")
    assert mentions(deleted, "old.py", "deleted")
    forge(loan, "git init -q --template=; git init -q --bare --template= bare")
    told = []
    files.download(loan.result, loan.store, tmp_path / "two", told.append)
    assert [line.split()[0] for line in told if "Warning" in line] == [".git", "bare/HEAD"]


@pytest.mark.long
def test_the_start_of_a_diff_needs_only_the_first_files(loan, monkeypatch):
    monkeypatch.setattr("zenmesh.files.git.diffing._BATCH", 1)
    write(loan.directory, {"zeros": ""})
    loan.turn("echo more >> app.py; mv old.py b.py; head -c 300000 /dev/zero > zeros")
    whole, told = loan.diff(), []
    assert files.diff(loan.sent, loan.result, loan.store, told.append, len(whole) + 1) == whole
    del loan.store.chunks[loan.store.put(bytes(300000))]
    assert files.diff(loan.sent, loan.result, loan.store, told.append, 200) == whole[:200]
    binary, truncated = told
    assert mentions(binary, "warning: zeros", "binary")
    assert mentions(truncated, "truncated", "of b.py, old.py, zeros")
