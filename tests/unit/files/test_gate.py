"""What the diff does not show, or the user has removed, reaches neither a branch nor the next lender."""

import pytest

from tests.support.git_talk import Talk
from tests.support.trees import LINES, repository

pytestmark = pytest.mark.long

ALL_OBJECTS = "git cat-file --batch-all-objects --batch"
COMMIT = "git add -A; git commit -qm work"


@pytest.fixture
def talk(tmp_path):
    return Talk(repository(tmp_path / "home", {"a": LINES, "b": "b\n", ".gitignore": ".env\n"}))


def on_branch(talk, **options):
    talk.branch(**options)
    return talk.at_home("git log -p ..fix")


@pytest.mark.parametrize(
    ("turns_before", "adds", "removes"),
    [
        (0, "echo DECOY >> a", "git restore a"),
        (0, "echo DECOY > list", "rm list"),
        (1, "echo DECOY >> a", "git restore a"),
        (1, "echo DECOY > list", "echo list > .zenmeshignore"),
    ],
)
def test_content_removed_by_the_user_is_dropped_from_the_base_and_all_commits(talk, turns_before, adds, removes):
    for _ in range(turns_before):
        talk.turn("true")
    talk.at_home(adds)
    talk.turn(f"sed -i '1i wanted' a; {COMMIT}; sed -i '1i stashed' a; git stash -q")
    talk.at_home(removes)
    at_lender, branch = talk.turn(ALL_OBJECTS), on_branch(talk)
    assert "DECOY" not in at_lender + branch
    assert ("stashed" in at_lender, "+wanted" in branch) == (True, True)


def test_files_of_a_later_turn_are_checked_against_the_current_rules(talk):
    talk.turn("true")
    talk.at_home("echo DECOY | tee .env prod.env list")
    talk.turn(f"echo wanted >> a; {COMMIT}", include=[".env"])
    talk.at_home("echo list > .zenmeshignore")
    assert "DECOY" not in on_branch(talk)


def test_an_earlier_version_is_named_and_is_not_on_a_branch_for_a_push(talk):
    talk.turn(f"echo DECOY > copy; echo TYPO >> a; {COMMIT}; rm copy; sed -i s/TYPO/right/ a; git commit -qam tidy")
    assert "DECOY" not in on_branch(talk)
    assert talk.heard("earlier versions of a")
    assert "TYPO" not in on_branch(talk, inert=True)
    assert talk.at_home("git log --format=%s ..fix; git show fix:a | tail -n1") == "work\nright\n"


def test_user_line_removed_by_the_agent_is_in_no_commit(talk):
    talk.at_home("echo DECOY >> a")
    talk.turn("sed -i s/DECOY/variable/ a")
    talk.apply()
    assert "DECOY" not in on_branch(talk)


def test_unpushed_branch_drops_rejected_changes(talk):
    talk.turn("echo wanted >> a; echo DECOY >> b")
    talk.apply()
    talk.at_home("git restore b")
    assert "DECOY" not in on_branch(talk)
    assert talk.heard("changes to b are missing from your files")
    talk.turn("true")
    assert "DECOY" not in on_branch(talk)


def test_another_branch_of_the_agent_keeps_the_lines_of_a_pull(talk):
    talk.turn(f"git switch -qc side; echo wanted >> a; {COMMIT}; git switch -q -")
    talk.at_home("sed -i '1i pulled' a; git commit -qam pulled")
    talk.turn("true")
    talk.branch(source="side")
    assert talk.at_home("git show fix:a") == f"pulled\n{LINES}wanted\n"
