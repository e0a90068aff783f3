"""Follow-ups see the right files after the owner squashes, reorders, amends or reverts a stack. Uses real git."""

import pytest

from tests.support.trees import sh
from tests.unit.files.test_proposals import Lent
from tests.unit.files.test_starting import MOVE, SQUASH, accepted, repo, start_of
from zenmesh.coding.change_requests import proposal
from zenmesh.coding.change_requests.starting import AcceptedChange

__all__ = ["repo"]

pytestmark = pytest.mark.long

EDIT_LONG = "sed -i s/^18$/owner/ long; git commit -qam owner"
DELETE = "git branch -qD one two"


def lines(repo, commit, path):
    return sh(repo, f"git show {commit}:{path}").split()


def names(repo, commit):
    return sh(repo, f"git ls-tree --name-only {commit}").split()


def tip(repo):
    return sh(repo, "git rev-parse main").strip()


def test_file_that_the_child_deleted_stays_deleted_after_the_parent_is_squashed(repo):
    first = accepted(repo, "one", "echo a > kept; echo b > dropped")
    second = accepted(repo, "two", "git rm -q dropped", "one")
    sh(repo, f"{MOVE}; {SQUASH.format('one')}; git branch -qD one")
    assert names(repo, start_of(repo, first, second)) == ["fields", "kept", "long", "other"]


@pytest.mark.parametrize("then", [":", SQUASH.format("one")])
def test_child_that_undoes_part_of_its_parent_is_not_mistaken_for_squashed(repo, then):
    first = accepted(repo, "one", "echo currency >> fields; sed -i s/^1$/debug/ long")
    second = accepted(repo, "two", "sed -i s/debug/1/ long", "one")
    sh(repo, f"{EDIT_LONG}; {then}")
    start = start_of(repo, first, second)
    assert (lines(repo, start, "fields"), lines(repo, start, "long")[1::17]) == (["id", "currency"], ["1", "owner"])


@pytest.mark.parametrize("undo", ["git rm -q dropped", "git rm -q dropped; sed -i /debug/d fields"])
def test_squashed_stack_is_recognized_if_the_child_only_undoes(repo, undo):
    first = accepted(repo, "one", "printf 'currency\\ndebug\\n' >> fields; echo b > dropped")
    second = accepted(repo, "two", undo, "one")
    sh(repo, f"{MOVE}; {SQUASH.format('two')}; {DELETE}; echo edited > fields; git commit -qam edited")
    assert start_of(repo, first, second) == tip(repo)


@pytest.mark.parametrize("message", [":", "git commit -q --amend -m picked"])
def test_parent_is_kept_if_only_its_child_is_cherry_picked(repo, message):
    first = accepted(repo, "one", "echo currency >> fields")
    second = accepted(repo, "two", "echo x > new", "one")
    sh(repo, f"git cherry-pick two; {message}")
    start = start_of(repo, first, second)
    assert lines(repo, start, "fields") + lines(repo, start, "new") == ["id", "currency", "x"]


def test_parent_that_its_squashed_child_replaced_stays_out(repo):
    first = accepted(repo, "one", "echo a > old")
    second = accepted(repo, "two", "git rm -q old; echo b > new", "one")
    sh(repo, SQUASH.format("two"))
    assert start_of(repo, first, second) == tip(repo)


@pytest.mark.parametrize("landing", ["git merge -q two", SQUASH.format("two")])
def test_reverted_stack_is_not_restored(repo, landing):
    first = accepted(repo, "one", "echo cur >> fields")
    second = accepted(repo, "two", "sed -i s/cur/currency/ fields", "one")
    sh(repo, f"{landing}; git checkout -q {first.start} fields; git commit -qm revert")
    assert start_of(repo, first, second) == tip(repo)


def test_squash_is_recognized_in_a_busy_file(repo):
    change = accepted(repo, "one", "sed -i s/^1$/one/ long")
    sh(repo, "for n in $(seq 25); do echo entry$n >> long; git commit -qam busy; done")
    sh(repo, f"{SQUASH.format('one')}; git revert --no-edit HEAD")
    assert start_of(repo, change) == tip(repo)


@pytest.mark.parametrize(
    "rewrite",
    [
        "git commit -q --amend -m 'A better subject'",
        "echo PRIVATE > notes; git add -A; git commit -q --amend -m 'With notes'",
        "echo PRIVATE >> fields; git commit -qa --amend --no-edit",
        "git rebase -q main",
        "git branch -m renamed",
    ],
)
def test_rewritten_branch_is_not_a_deleted_branch(repo, rewrite):
    change = accepted(repo, "one", "echo currency >> fields")
    sh(repo, f"{MOVE}; git checkout -q one; {rewrite}; git checkout -q main")
    start = start_of(repo, change)
    assert (lines(repo, start, "fields"), names(repo, start)) == (["id", "currency"], ["fields", "long", "other"])


def test_reused_branch_name_does_not_restore_a_deleted_change(repo):
    change = accepted(repo, "one", "echo currency >> fields")._replace(optional=True)
    sh(repo, "git checkout -qB one main; echo other >> fields; git commit -qam other; git checkout -q main")
    assert start_of(repo, change) == tip(repo)


def test_child_is_kept_if_the_branch_of_its_parent_is_deleted(repo):
    first = accepted(repo, "one", "echo cur >> fields")
    second = accepted(repo, "two", "sed -i s/cur/currency/ fields", "one")
    sh(repo, "git branch -qD one")
    assert start_of(repo, first, second) == second.commit


def test_rebased_change_survives_garbage_collection(repo, tmp_path):
    lent, start = Lent(repo, tmp_path / "task"), tip(repo)
    change = AcceptedChange("ab" * 16, *lent.accept(lent.propose("echo currency >> fields")), start, optional=True)
    sh(repo, f"{MOVE}; git rebase -q main change; git checkout -q main; rm -f .git/ORIG_HEAD")
    sh(repo, "git reflog expire --expire=now --all; git gc -q --prune=now")
    assert lines(repo, start_of(repo, change), "fields") == ["id", "currency"]
    sh(repo, "git branch -qD change")
    assert start_of(repo, change) == tip(repo)


def test_number_of_protected_commits_is_limited(repo, tmp_path, monkeypatch):
    monkeypatch.setattr(proposal, "MAX_PROTECTED", 2)
    change = Lent(repo, tmp_path / "task").propose("echo currency >> fields")
    for review in "abc":
        change.make_branch(repo, review, request="Add a field", asker="bob", review=review)
    kept = sh(repo, "git for-each-ref '--format=%(refname:lstrip=3)' refs/zenmesh/accepted").split()
    assert (len(kept), kept[-1]) == (2, "c")
