"""An apply and a branch say how their files differ from those on which the check passed."""

import pytest

from tests.support.outcomes import mentions
from tests.support.trees import sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.coding.change_requests.proposal import Proposal
from zenmesh.files.borrower.measuring import measure
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree

OTHER_FILES = "warning: the check passed on files that differ from those in {}. It ran {}"


def tree_of(loan, changes=None):
    return tree_id(loan.sent, edits_of(SentTree(loan.sent, loan.store), changes or loan.result, loan.store))


def apply(loan, checked, *include):
    told = []
    files.apply(loan.sent, loan.result, loan.store, told.append, include=include, checked=checked)
    return told


def branch(loan, checked):
    told = []
    files.make_branch(loan.sent, loan.result, loan.store, told.append, "fix", conversation="c", checked=checked)
    return told


@pytest.mark.matrix
@pytest.mark.parametrize("land", [apply, branch])
def test_no_warning_if_the_applied_files_match_the_check(loan, land):
    write(loan.directory, {"untracked": "sent\n"})
    loan.turn("echo more >> app.py; mv old.py new.py; ln -s app.py link")
    sh(loan.directory, "touch lib/util.py; echo other > .env; git stash -qu; git stash pop -q")
    assert land(loan, tree_of(loan)) == []


@pytest.mark.long
def test_an_apply_names_the_edits_of_the_user_since_the_send(loan):
    loan.turn("echo more >> app.py")
    sh(loan.directory, "sed -i 1d app.py; chmod +x old.py; git rm -q lib/util.py; echo new > mine")
    causes = "with lib/util.py; without mine; with a different version of app.py, old.py"
    assert apply(loan, tree_of(loan)) == [OTHER_FILES.format("your directory", causes)]


@pytest.mark.matrix
@pytest.mark.parametrize(("land", "place"), [(apply, "your directory"), (branch, "the branch")])
def test_files_that_were_not_sent_or_are_left_out_are_named(loan, land, place):
    loan.turn("ln -s /etc/passwd link; echo more >> app.py", "old.py")
    assert land(loan, tree_of(loan))[-1] == OTHER_FILES.format(place, "with link; without old.py")


@pytest.mark.long
def test_a_branch_names_a_new_file_that_the_user_has_rejected(loan):
    loan.turn("echo new > helper.py; echo more >> app.py")
    apply(loan, tree_of(loan))
    (loan.directory / "helper.py").unlink()
    assert branch(loan, tree_of(loan))[-1] == OTHER_FILES.format("the branch", "with helper.py")


@pytest.mark.long
def test_a_branch_says_that_the_user_has_committed_since(loan):
    turn_with_git(loan, "echo more >> app.py")
    head = sh(loan.directory, "git commit -qm later --allow-empty; git rev-parse HEAD")
    (told,) = branch(loan, tree_of(loan))
    assert code_in(told) == "other_files"
    assert mentions(told, "warning: ", "current commit", head[:8])


@pytest.mark.matrix
@pytest.mark.parametrize("checked", ["", "0" * 64])
def test_check_of_unknown_files_does_not_count_for_the_applied_files(loan, checked):
    loan.turn("echo more >> app.py")
    assert "files that differ" in apply(loan, checked)[0]


@pytest.mark.long
def test_file_missing_from_the_local_check_is_applied_only_on_request(loan):
    loan.turn("echo more >> app.py; echo '# new' > .gitmodules")
    checked = tree_of(loan, measure(loan.sent, None, loan.result, "", loan.store).changes[0])
    (warning,) = apply(loan, checked)
    assert code_in(warning) == "left_out"
    assert mentions(warning, ".gitmodules", "the check", "`--include PATTERN`")
    assert apply(loan, checked, ".gitmodules") == [OTHER_FILES.format("your directory", "without .gitmodules")]


def turn_with_git(loan, script):
    loan.sent = files.add_git(files.send_repository(loan.directory, loan.store, print), loan.store, print)
    baseline = files.receive(loan.sent, loan.store, loan.task, repo=True)
    sh(loan.task, script)
    loan.result = files.pack_changes(loan.task, loan.store, baseline, print)


@pytest.mark.long
@pytest.mark.parametrize("change", ["", "echo b >> a", "echo b > b", "git commit -qm later --allow-empty"])
def test_a_branch_says_that_it_lacks_the_changes_in_a_submodule(loan, change):
    sh(loan.directory, "git init -q part; cd part; echo a > a; git add a; git commit -qm a")
    sh(loan.directory, "git submodule -q add ./part part; git commit -qm part")
    sh(loan.directory / "part", change)
    turn_with_git(loan, "echo more >> app.py")
    lacks = "warning: the check ran with your changes to submodule part, which are not on the branch"
    assert branch(loan, tree_of(loan)) == [lacks] * bool(change)


@pytest.mark.long
def test_a_branch_names_the_files_that_a_checkout_does_not_give_back(loan):
    rules = "*.lossy filter=lossy\n*.coded filter=coded\n*.sh text eol=lf\n*.bat text eol=crlf\n"
    write(loan.directory, {".gitattributes": rules})
    sh(loan.directory, "git config filter.lossy.clean 'sed 1d'")
    sh(loan.directory, "git config filter.coded.clean 'tr ab ba'; git config filter.coded.smudge 'tr ab ba'")
    loan.turn(r"printf 'a\r\nb\r\n' | tee a.lossy a.coded a.sh a.bat")
    causes = "with a different version of a.lossy, a.sh"
    assert branch(loan, tree_of(loan)) == [OTHER_FILES.format("the branch", causes)]


@pytest.mark.long
def test_a_best_of_and_a_review_give_a_change_the_same_size(loan):
    write(loan.directory, {"test_a.py": "".join(f"{line}\n" for line in range(20))})
    loan.turn(r"mv old.py new.py; mv test_a.py test_b.py; echo more >> test_b.py; printf '\0\1\2' > data")
    size, review = (
        measure(loan.sent, None, loan.result, "", loan.store),
        Proposal(loan.sent, loan.result, loan.store, print),
    )
    assert (size.files, size.added, size.removed) == (len(review.changes()), *review.lines()) == (3, 1, 0)
    assert (size.tests, size.deleted_tests, size.added_to_tests) == ([b"test_b.py"], 0, 1)
