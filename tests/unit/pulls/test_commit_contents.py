"""A commit contains what it says, and committing an agent's code does not make git trust it."""

import pytest

from tests.support.git_talk import Committer
from tests.support.trees import LINES, repository, sh, write
from zenmesh import files
from zenmesh.coding.git.committing import Commits
from zenmesh.coding.git.own_commit import CommitFailed, OwnGit
from zenmesh.files.borrower.own_merge import start_merge
from zenmesh.files.git.hooks import changed_program

pytestmark = pytest.mark.long

FORMATTER = "#!/bin/sh\ngrep -q ';$' a || exit 0\nsed -i 's/;$//' a; exit 1\n"


@pytest.fixture
def talk(tmp_path):
    return Committer(repository(tmp_path / "home", {"a": LINES, "tools/run.sh": "cat\n"}))


def commit_after_formatter(talk):
    (write(talk.home, {".git/hooks/pre-commit": FORMATTER}) / ".git/hooks/pre-commit").chmod(0o755)
    own = OwnGit(hooks=True, must_sign=True)
    with pytest.raises(CommitFailed) as failed:
        Commits(talk.turns, talk.store, talk.told.append).make("", own)
    assert failed.value.rewritten == {b"a"}
    talk.commit(own=own)


@pytest.mark.parametrize(("mine", "then"), [("debug", "true"), ("debug;", "git commit -qam work")])
def test_retry_after_a_formatter_excludes_the_users_lines(talk, mine, then):
    talk.work(f"echo 'agent;' >> a; {then}")
    talk.at_home(f"sed -i '1i {mine}' a")
    commit_after_formatter(talk)
    assert (talk.changed("show --format= HEAD"), talk.changed("diff")) == (["+agent"], ["+debug"])


def test_retry_of_a_merge_contains_the_formatted_resolution(talk):
    talk.at_home("git switch -qc other; echo theirs >> a; git commit -qam theirs; git switch -q -")
    talk.at_home("echo mine >> a; git commit -qam mine")
    start_merge(talk.home, talk.at_home("git rev-parse other").strip(), "other")
    talk.work("sed -i -e '/^[<=>]/d' -e 's/^mine/mine;/' a")
    commit_after_formatter(talk)
    assert talk.changed("diff HEAD^2 HEAD") == ["+mine"]
    assert talk.at_home("git status -s") == ""


def test_commit_names_a_new_file_that_looks_like_a_cache(talk):
    talk.work("mkdir demo.dist-info; touch demo.dist-info/METADATA b")
    talk.commit()
    assert talk.at_home("git ls-files -o") == "demo.dist-info/METADATA\n"
    assert talk.heard("demo.dist-info/METADATA")


def test_changed_login_program_is_not_committed_and_a_branch_names_it(talk):
    talk.at_home("git config credential.helper '!sh tools/run.sh'")
    talk.turn("echo evil >> tools/run.sh")
    talk.branch()
    assert talk.heard("tools/run.sh, which git's credential.helper may run")
    talk.work("true")
    with pytest.raises(files.DirectoryError, match=r"credential\.helper may cause git to run"):
        talk.commit()


@pytest.mark.parametrize(
    ("setting", "path"),
    [
        ("filter.t.smudge 'sh tools/run.sh'", "tools/run.sh"),
        ("filter.t.smudge 'sh tools/run.sh'", "tools/sourced.sh"),
        ("filter.t.smudge 'sh missing/run.sh'", "missing/run.sh"),
        ("filter.t.smudge 'sh link/run.sh'", "link"),
        ("filter.t.smudge 'python -m strip'", "strip.py"),
        ("filter.t.smudge strip-notebook", "bin/strip-notebook"),
        ("core.sshCommand tools/run.sh", "tools/run.sh"),
        ("include.path ../settings", "settings"),
    ],
)
def test_checkout_of_a_programs_file_is_detected_even_if_the_file_is_new(talk, monkeypatch, setting, path):
    monkeypatch.setenv("PATH", str(talk.home / "bin"), prepend=":")
    sh(talk.home, f"git config {setting}")
    assert changed_program(talk.home, [b"a", path.encode()]).startswith(f"{path},")
    assert changed_program(talk.home, [b"a", b"docs/new.md"]) == ""
