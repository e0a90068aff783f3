"""A branch is not written where `git branch -f` would refuse it."""

import pytest

from tests.support.outcomes import raises
from tests.support.trees import sh
from zenmesh import files
from zenmesh.files.git.commit_writer import CommitWriter

ELSEWHERE = "git worktree add -q ../other fix; cd ../other"
STOPPED = "GIT_SEQUENCE_EDITOR='sed -i 1ibreak' git rebase -qi"
IN_CONFLICT = "echo mine >> app.py; git commit -qam mine; git checkout -q fix; ! git rebase --apply -"


def make_branch(loan, name="fix"):
    return files.make_branch(loan.sent, loan.result, loan.store, loan.told.append, name, conversation="c")


@pytest.fixture
def second_turn(loan):
    loan.turn("echo one >> app.py")
    make_branch(loan)
    loan.turn("echo two >> app.py")
    return loan


@pytest.mark.long
@pytest.mark.parametrize(
    ("user", "why"),
    [
        (f"{ELSEWHERE}; {STOPPED} HEAD~", "is being rebased"),
        (IN_CONFLICT, "is being rebased"),
        (f"{ELSEWHERE}; git bisect start; git checkout -q --detach", "is being bisected"),
        ("touch .git/refs/heads/fix.lock", "cannot lock ref"),
        (
            "git branch -m fix real; git symbolic-ref refs/heads/fix refs/heads/real",
            "symbolic ref to refs/heads/real",
        ),
        ("git branch -D fix; git symbolic-ref refs/heads/fix refs/heads/none", "symbolic ref to refs/heads/none"),
    ],
    ids=["rebase", "rebase --apply", "bisect", "lock", "symbolic", "dangling"],
)
def test_branch_in_use_is_not_moved(second_turn, user, why):
    sh(second_turn.directory, user)
    before = sh(second_turn.directory, "git for-each-ref")
    with pytest.raises(files.DirectoryError, match=why):
        make_branch(second_turn)
    assert sh(second_turn.directory, "git for-each-ref") == before


@pytest.mark.long
def test_branch_being_rebased_is_not_moved(second_turn):
    if "update-refs" not in sh(second_turn.directory, "git rebase -h 2>&1 || true"):
        pytest.skip("it needs git 2.38")
    sh(
        second_turn.directory,
        f"git checkout -qb top fix; git commit -qm top --allow-empty; {STOPPED} --update-refs @~2",
    )
    with raises(files.DirectoryError, "a rebase", error_code="branch_taken"):
        make_branch(second_turn)


@pytest.mark.long
def test_branch_checked_out_while_its_commits_are_built_is_not_moved(second_turn, monkeypatch):
    commit, before = CommitWriter.commit, sh(second_turn.directory, "git rev-parse fix")
    monkeypatch.setattr(
        CommitWriter, "commit", lambda *all_: (sh(second_turn.directory, "git checkout -q fix"), commit(*all_))[1]
    )
    with pytest.raises(files.DirectoryError, match="is checked out"):
        make_branch(second_turn)
    assert sh(second_turn.directory, "git rev-parse fix") == before


def test_names_that_git_reads_as_something_else_are_refused(loan):
    for name in ("@", "HEAD", "@{-1}", "-f", "", "a.lock", "a//b"):
        with pytest.raises(files.DirectoryError, match="valid branch name"):
            files.check_branch(loan.directory, name)
