"""Names that differ only in case or Unicode form are one on a Mac's disk. No file is lost there in silence."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.support.outcomes import mentions, raises
from tests.support.trees import exactly, sh, write
from zenmesh import files
from zenmesh.files.borrower import comparison
from zenmesh.files.borrower.spellings import folded
from zenmesh.files.git.commits import GitData, digest_of

COMPOSED, DECOMPOSED = "caf\u00e9", "cafe\u0301"


@pytest.fixture
def like_a_mac(monkeypatch):
    """Return a function after which names in an open directory match in any spelling, and keep their own."""

    def resolved(name, directory):
        if directory is None:
            return name
        twins = (other for other in os.listdir(directory) if folded(os.fsencode(other)) == folded(os.fsencode(name)))
        return next(twins, name)

    def one_name(call):
        return lambda name, *rest, **named: call(resolved(name, named.get("dir_fd")), *rest, **named)

    def two_names(call):
        return lambda old, new, **named: call(
            resolved(old, named.get("src_dir_fd")), resolved(new, named.get("dst_dir_fd")), **named
        )

    def begin():
        for name in ("open", "lstat", "mkdir", "rmdir", "unlink"):
            monkeypatch.setattr(os, name, one_name(getattr(os, name)))
        for name in ("rename", "link"):
            monkeypatch.setattr(os, name, two_names(getattr(os, name)))

    return begin


def listing(directory: Path) -> list[str]:
    return sorted(sh(directory, "find . -path ./.git -prune -o -type f -printf '%P\\n'").splitlines())


def test_tracked_file_is_sent_under_its_name_on_disk(loan):
    sh(loan.directory, "git config core.ignoreCase true; mv lib Lib; mv app.py App.py; touch Lib/new.py")
    assert loan.turn("ls App.py Lib/*; echo more >> Lib/util.py").split() == ["App.py", "Lib/new.py", "Lib/util.py"]
    assert (loan.told[0].code, mentions(loan.told[0], "app.py as App.py,", "lib as Lib,")) == ("other_files", True)
    assert loan.apply() == [files.Change("Lib/util.py", "modified")]


def test_decomposed_name_on_disk_matches_gits_composed_name(loan):
    write(loan.directory, {f"{COMPOSED}/menu": "tea\n", ".git/info/exclude": f"{DECOMPOSED}\n"})  # git lists one name
    sh(loan.directory, f"git add .; git config core.ignoreCase true; mv {COMPOSED} {DECOMPOSED}")
    assert loan.turn("cat caf*/menu") == "tea\n"


def test_two_tracked_names_of_one_file_are_named(loan):
    sh(loan.directory, "touch APP.py; git add APP.py; rm APP.py; git config core.ignoreCase true")
    loan.turn("true")
    assert "sending APP.py as app.py" in loan.told[0]


@pytest.mark.matrix
@pytest.mark.parametrize("mark", ["git update-index --skip-worktree lib/util.py", "echo util.py >> .gitignore"])
def test_a_file_with_a_rule_of_its_own_is_left_out_and_named(loan, mark):
    sh(loan.directory, f"{mark}; git config core.ignoreCase true; mv lib Lib")
    assert loan.turn("ls").split() == ["app.py", "old.py"]
    (warning,) = loan.told
    assert mentions(warning, "lib/util.py", "not sent", "differs in case")


def test_a_rename_that_git_does_not_see_is_an_uncommitted_change(loan, monkeypatch):
    sh(loan.directory, "git config core.ignoreCase true; mv lib Lib")
    monkeypatch.setattr(comparison, "_changed_files", lambda *_: {})  # as git answers on a Mac
    sent = files.send_repository(loan.directory, loan.store, loan.told.append)
    record = GitData(files.add_git(sent, loan.store, pytest.fail), loan.store).sent()
    assert record.dirty == {digest_of(b"lib/util.py")}


@pytest.mark.parametrize("pattern", ["lib", "Lib"])
def test_exclude_matches_either_spelling(loan, pattern):
    sh(loan.directory, "git config core.ignoreCase true; mv lib Lib")
    assert (loan.turn("ls", pattern).split(), loan.told) == (["app.py", "old.py"], [])


@pytest.mark.matrix
@pytest.mark.parametrize(("tracked", "private"), [("notes", "NOTES"), (COMPOSED, DECOMPOSED)])
def test_different_spellings_are_different_files_on_other_file_systems(loan, tracked, private):
    write(loan.directory, {tracked: "", private: "private", ".git/info/exclude": f"{private}\n"})
    sh(loan.directory, f"git add {tracked}; rm {tracked}")
    assert loan.turn("ls").split() == ["app.py", "lib", "old.py"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("agent", "twin"),
    [
        ("echo new > APP.py", "app.py"),
        ("echo 1 > NEW; echo 2 > new", "NEW"),
        (f"echo 1 > {COMPOSED}; echo 2 > {DECOMPOSED}", "caf"),
        ("mkdir Lib; echo new > Lib/other.py", "lib"),
        ("mv lib Lib; echo 1 > x; echo 2 > X", "X"),
    ],
)
def test_apply_reports_two_files_whose_names_would_collide(loan, like_a_mac, agent, twin):
    loan.turn(agent)
    before = listing(loan.directory), exactly(loan.directory).keys()
    like_a_mac()
    with raises(files.Conflict, f"same file as {twin}", error_code="conflict"):
        loan.apply()
    assert (listing(loan.directory), exactly(loan.directory).keys()) == before


@pytest.mark.long
def test_case_only_rename_is_applied_and_undone(loan, like_a_mac):
    write(loan.directory, {"\u00e4": "umlaut\n"})
    before = listing(loan.directory)
    loan.turn("mv app.py App.py; mv lib Lib; mv \u00e4 \u00c4")
    like_a_mac()
    loan.apply()
    assert listing(loan.directory) == [".env", ".gitignore", "App.py", "Lib/util.py", "old.py", "\u00c4"]
    files.undo(loan.directory, pytest.fail)
    assert listing(loan.directory) == before


def test_download_keeps_both_colliding_names(loan, like_a_mac, tmp_path):
    loan.turn("mkdir D d; echo 1 > D/x; echo 2 > d/x; echo 3 > NEW; echo 4 > new")
    like_a_mac()
    files.download(loan.result, loan.store, tmp_path / "out", loan.told.append)
    assert sh(tmp_path / "out", "cat D/x 'd (2)/x' NEW 'new (3)'").split() == ["1", "2", "3", "4"]
    assert mentions(loan.told[-1], "new ", "collides")
