"""An apply can be resumed after a kill, can be undone, and can write conflict markers."""

from __future__ import annotations

import itertools

import pytest

from tests.support.outcomes import mentions
from tests.support.trees import LINES, as_git_sees, exactly, killed_at, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.files.borrower import journal, origins

WORK = "echo more >> app.py; chmod +x app.py; mv old.py new.py; rm -r lib; mkdir a; echo new > a/b; ln -s a link"


def undo(loan, **options):
    return files.undo(loan.directory, loan.told.append, **options)


def test_undo_reverts_everything_and_keeps_later_edits(loan):
    (loan.directory / "lib/util.py").chmod(0o640)
    loan.turn(WORK)
    before = as_git_sees(loan.directory)
    loan.apply()
    sh(loan.directory, "sed -i '1i mine' app.py new.py")
    assert files.Change("old.py", "renamed", "new.py") in undo(loan)
    assert sh(loan.directory, "head -qn1 app.py old.py; stat -c %a lib/util.py") == "mine\nmine\n640\n"
    sh(loan.directory, "sed -i 1d app.py old.py; test ! -e a")
    assert as_git_sees(loan.directory) == before
    assert loan.turn("cat a/b") == "new\n"  # the work is unapplied again
    with pytest.raises(files.DirectoryError, match="no apply to undo"):
        undo(loan)


@pytest.mark.long
@pytest.mark.parametrize("conversation", ["same", "new"])
def test_file_stays_excluded_when_an_undo_reverts_its_rule(loan, conversation):
    loan.turn("echo token >> .gitignore")
    loan.apply()
    write(loan.directory, {"token": "made-up"})
    undo(loan)
    if conversation == "same":
        sh(loan.directory, "git add -A")
    else:
        loan.sent = b""
    assert "token" not in loan.turn("ls")


@pytest.mark.long
def test_undo_goes_back_one_apply_at_a_time(loan):
    for word in ("one", "two"):
        loan.turn(f"echo {word} >> app.py")
        loan.apply()
    for rest in ("one\n", ""):
        files.undo(loan.directory / "lib", pytest.fail)
        assert (loan.directory / "app.py").read_text() == LINES + rest


@pytest.mark.long
def test_undo_does_not_lose_an_edit_of_the_agents_lines(loan):
    loan.turn(WORK)
    loan.apply()
    sh(loan.directory, "echo mine >> a/b")
    before = exactly(loan.directory)
    with pytest.raises(files.Conflict, match=r"nothing was undone.*a/b"):
        undo(loan)
    assert exactly(loan.directory) == before
    assert files.Change("a/b", "conflict") in undo(loan, conflicts=True)
    assert sh(loan.directory, "cat a/b app.py") == f"new\nmine\n{LINES}"


@pytest.mark.long
@pytest.mark.parametrize("command", ["apply", "undo"])
def test_a_kill_at_any_step_loses_no_edit_of_a_renamed_file(loan, command):
    loan.turn("mv old.py new.py; touch z")
    write(loan.directory, {"old.py": "mine\n" + LINES.upper()})
    before = as_git_sees(loan.directory)
    loan.apply()
    after = as_git_sees(loan.directory)
    run, back, goal = loan.apply, lambda: undo(loan), after
    if command == "undo":
        run, back, goal = back, run, before
    else:
        back()
    for step in itertools.count():
        if not killed_at(step, run):
            break
        run()
        assert as_git_sees(loan.directory) == goal
        back()
    assert step == 3


@pytest.mark.long
def test_conflicts_get_markers_and_the_rest_is_applied(loan):
    loan.turn("echo theirs >> app.py; echo theirs > new.py; touch fine")
    write(loan.directory, {"app.py": LINES + "mine\n", "new.py": "mine\n"})
    before = as_git_sees(loan.directory)
    done = files.apply(loan.sent, loan.result, loan.store, loan.told.append, conflicts=True)
    assert {one.path: one.status for one in done} == {"app.py": "conflict", "new.py": "conflict", "fine": "added"}
    marked = f"{'<' * 7} yours\nmine\n{'=' * 7}\ntheirs\n{'>' * 7} the agent's\n"
    assert sh(loan.directory, "cat app.py new.py") == f"{LINES}{marked}{marked}"
    undo(loan)
    assert as_git_sees(loan.directory) == before


@pytest.mark.long
@pytest.mark.parametrize("then", ["apply", "continue"])
def test_a_result_may_grow_after_its_checkpoint_was_applied(loan, then):
    loan.turn("echo half >> app.py; echo half > new.py")
    files.apply(loan.sent, loan.result, loan.store, pytest.fail, task="t")
    sh(loan.directory, "sed -i '1i mine' app.py")
    baseline = files.receive(loan.sent, loan.store, again := loan.task.with_name("again"), repo=True)
    sh(again, "echo whole >> app.py; echo whole > new.py")
    grown, place = files.pack_changes(again, loan.store, baseline, pytest.fail), loan.directory
    if then == "apply":
        files.apply(loan.sent, grown, loan.store, pytest.fail, task="t")
    else:
        sent = files.send_next_turn(loan.sent, grown, loan.store, pytest.fail, task="t")
        files.receive(sent, loan.store, place := loan.task.with_name("next"))
    assert sh(place, "cat app.py new.py") == f"mine\n{LINES}whole\nwhole\n"


def test_applying_on_a_different_branch_warns(loan):
    sh(loan.directory, "git checkout -qb fix")
    loan.turn("touch new.py")
    sh(loan.directory, "git checkout -qb other")
    loan.apply()
    (warning,) = loan.told
    assert code_in(warning) == "other_files"
    assert mentions(warning, "warning: ", "branch fix", "branch other")


@pytest.mark.long
def test_a_directory_is_forgotten_once_its_journals_have_expired(loan):
    old = origins.state_directory() / "applied" / ("0" * 32)
    write(old, {"abc": "a journal"})
    (old / "place").symlink_to("/a/worktree/that/is/gone")
    sh(old, "touch -h -d '100 days ago' abc place")
    loan.turn(WORK)
    loan.apply()
    assert not old.exists()
    assert loan.directory in journal.places()
