"""The files say what is applied, each apply is undone by itself, and no command of git drops unapplied work."""

from __future__ import annotations

import pytest

from tests.support.trees import LINES, as_git_sees, sh, write
from zenmesh import files
from zenmesh.files.borrower import origins, switching
from zenmesh.files.borrower.pending import lacking, seems_applied

WORK = "echo theirs >> app.py; echo new > lib/new.py; mv old.py renamed.py"
ALL = ["app.py", "lib/new.py", "renamed.py"]


def pending(loan):
    return [one.path for one in files.changes(loan.sent, loan.result, loan.store, loan.told.append, choose=lacking)]


def apply(loan, *paths, **options):
    done = files.apply(loan.sent, loan.result, loan.store, loan.told.append, paths=paths, lacking=True, **options)
    return [one.path for one in done]


def undo(loan):
    return [one.path for one in files.undo(loan.directory, loan.told.append)]


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("command", "lacks"),
    [
        ("git add -A; git commit -qm work", []),
        ("sed -i s/theirs/better/ app.py; echo mine >> lib/new.py", []),
        ("git restore app.py", ["app.py"]),
        ("git stash -qu", ALL),
        ("git switch -qc other; git add -A; git commit -qm work; git switch -q -", ALL),
    ],
)
def test_pending_changes_are_derived_from_the_files(loan, command, lacks):
    loan.turn(WORK)
    apply(loan)
    sh(loan.directory, command)
    before = as_git_sees(loan.directory)
    assert (pending(loan), seems_applied(loan.sent, loan.result, loan.store)) == (lacks, not lacks)
    assert (apply(loan), pending(loan)) == (lacks, [])
    if lacks:
        assert (undo(loan), as_git_sees(loan.directory)) == (
            [{"renamed.py": "old.py"}.get(p, p) for p in lacks],
            before,
        )


@pytest.mark.long
def test_individual_paths_can_be_applied_and_undone(loan):
    loan.turn(WORK)
    with pytest.raises(files.DirectoryError, match=r"has not changed new\.py"):
        apply(loan, "app.py", "new.py")
    assert (apply(loan, "./lib/"), apply(loan, "re*.py"), pending(loan)) == (ALL[1:2], ALL[2:], ["app.py"])
    assert (undo(loan), pending(loan)) == (["old.py"], ["app.py", "renamed.py"])
    sh(loan.directory, "echo better > lib/new.py; git add -A; git commit -qm part")
    assert loan.turn("cat lib/new.py; tail -n1 app.py; ls renamed.py") == "better\ntheirs\nrenamed.py\n"
    assert loan.told == []


@pytest.mark.long
def test_a_new_file_is_applied_again_after_it_was_staged_and_undone(loan):
    loan.turn(WORK)
    apply(loan)
    sh(loan.directory, "git add -A")
    undo(loan)
    assert (apply(loan), loan.told) == (ALL, [])


@pytest.mark.long
def test_an_apply_that_writes_nothing_is_undone_before_an_earlier_one(loan):
    loan.turn("echo one >> app.py")
    apply(loan)
    loan.turn(r"printf 'theirs\0' > binary")
    write(loan.directory, {"binary": "mine\0"})
    assert (apply(loan, conflicts=True), undo(loan), pending(loan)) == (["binary"], [], ["binary"])
    assert (loan.directory / "app.py").read_text() == LINES + "one\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("leave", "back"),
    [
        ("git switch -q other", "git switch -q -"),
        ("git switch -q --detach other", "git switch -q -"),
        ("git merge -q other", "git reset -q --hard ORIG_HEAD"),
    ],
)
def test_work_in_conflict_outlives_turns_on_other_commits(loan, leave, back):
    sh(
        loan.directory,
        "git switch -qc other; git rm -q old.py; echo other >> app.py; git commit -qam o; git switch -q -",
    )
    loan.turn("echo theirs | tee -a old.py app.py lib/util.py")
    sh(loan.directory, leave)
    for _ in range(2):
        assert loan.turn("tail -qn1 old.py app.py") == "theirs\ntheirs\n"
    with pytest.raises(files.Conflict, match=r"app\.py.*old\.py"):
        apply(loan)
    sh(loan.directory, back)
    apply(loan)
    assert sh(loan.directory, "git diff --numstat") == "1\t0\tapp.py\n1\t0\tlib/util.py\n1\t0\told.py\n"


@pytest.mark.long
def test_work_on_a_draft_outlives_its_stash(loan):
    write(loan.directory, {"draft": "mine\n"})
    loan.turn("echo theirs >> draft")
    sh(loan.directory, "git stash -qu")
    loan.turn("true")
    sh(loan.directory, "git stash pop -q")
    assert (apply(loan), (loan.directory / "draft").read_text()) == (["draft"], "mine\ntheirs\n")


@pytest.mark.long
def test_a_file_that_has_become_private_is_not_kept(loan):
    loan.turn("echo theirs >> old.py")
    sh(loan.directory, "git switch -qc other")
    assert "old.py" not in loan.turn("ls", "old.py")


@pytest.mark.long
def test_apply_and_undo_do_not_duplicate_a_file_that_was_renamed_since(loan):
    loan.turn(WORK)
    apply(loan)
    sh(loan.directory, "mv renamed.py mine.py")
    with pytest.raises(files.Conflict, match="renamed it differently"):
        files.apply(loan.sent, loan.result, loan.store, loan.told.append)
    with pytest.raises(files.Conflict, match=r"renamed\.py"):
        undo(loan)
    assert sh(loan.directory, "ls *.py").split() == ["app.py", "mine.py"]
    files.undo(loan.directory, loan.told.append, conflicts=True)
    assert (loan.directory / "old.py").read_text() == LINES.upper()


@pytest.mark.long
def test_a_conversation_keeps_its_branch(loan):
    sh(loan.directory, "git switch -qc fix")
    loan.turn("true")
    origins.note_branch("task", loan.sent)

    def switch(command):
        sh(loan.directory, command)
        return switching.switch_since("task", loan.sent, loan.directory)

    assert switch("git switch -qc twin") == ("fix", "twin")
    assert files.send_repository(loan.directory, loan.store, pytest.fail) == loan.sent
    assert switch("git switch -q fix; git branch -m mend; git branch -m repair") is None
    assert switch("git commit -qm x --allow-empty; git rebase -q --exec false HEAD~ || true") is None
    assert switching.unfinished_command(loan.directory) == "rebase"
    assert switch("git rebase --abort; git switch -q --detach; git branch -qD repair") == ("fix", "")


@pytest.mark.long
def test_undo_ignores_a_rename_that_the_user_made_before_the_apply(loan):
    loan.turn(WORK)
    sh(loan.directory, "mv old.py renamed.py")
    apply(loan)
    sh(loan.directory, "mv renamed.py mine.py")
    assert undo(loan) == ["app.py", "lib/new.py"]
