"""An edit that was applied, and is now missing from the user's files, returns only if the user applies it again."""

from __future__ import annotations

import pytest

from tests.support.git_talk import Talk
from tests.support.trees import LINES, repository
from zenmesh import files

COMMIT = "git commit -qam work"


@pytest.fixture
def talk(tmp_path):
    return Talk(repository(tmp_path / "shop", {"a": LINES, "b": LINES}))


def apply(talk, task, roots=None):
    return [
        one.path for one in files.apply(*roots or (talk.sent, talk.result), talk.store, talk.told.append, task=task)
    ]


def on_branch(talk, task):
    talk.branch(task=task)
    return talk.at_home("git log -p fix")


@pytest.mark.matrix
@pytest.mark.parametrize(
    "then",
    [
        "git switch -qc topic",
        f"git switch -qc topic; {COMMIT}; git switch -q -",
        "git stash -q; git switch -q --detach",
        f"sed -i '1i mine' b; {COMMIT}",
    ],
)
def test_no_git_command_brings_a_rejected_edit_back(talk, then):
    talk.turn(f"echo wanted >> a; echo DECOY >> b; {COMMIT}")
    first = talk.sent, talk.result
    apply(talk, "one")
    talk.at_home(f"git restore b; {then}")
    assert "DECOY" not in talk.turn("git log -p; cat a b", task="one")
    assert talk.heard("b are missing from your files, so they are left out")
    assert talk.heard("run `zenmesh task apply one`")
    assert "b" in apply(talk, "one", first)
    assert talk.at_home("tail -n1 b") == "DECOY\n"


@pytest.mark.long
@pytest.mark.parametrize("commit", ["true", COMMIT])
def test_a_branch_lacks_the_rejected_edits_of_several_turns(talk, commit):
    for task in ("one", "two"):
        talk.turn(f"echo {task} >> a; echo DECOY{task} >> b; {commit}")
        apply(talk, task)
    talk.turn("echo three >> a")
    talk.at_home("git restore b")
    assert "DECOY" not in on_branch(talk, "three")
    assert talk.at_home("git show fix:a") == f"{LINES}one\ntwo\nthree\n"
    assert talk.heard("run `zenmesh task apply one`, then `zenmesh task apply two`")


@pytest.mark.long
def test_an_edit_that_is_rejected_during_a_turn_is_not_kept_as_a_conflict(talk):
    talk.turn("echo DECOY >> b")
    apply(talk, "one")
    talk.turn("echo more >> b")
    talk.at_home("git restore b")
    assert "DECOY" not in talk.turn("cat b", task="two")
    assert talk.heard("run `zenmesh task apply one`")


@pytest.mark.long
@pytest.mark.parametrize("is_checkpoint", [False, True])
def test_a_later_result_that_contains_a_rejected_edit_restores_it_only_on_request(talk, is_checkpoint):
    talk.turn("echo wanted >> a; echo DECOY >> b")
    first, task = (talk.sent, talk.result), "one" if is_checkpoint else "two"
    if is_checkpoint:
        talk.sent = None
        talk.turn("echo wanted >> a; echo DECOY >> b; touch c")
    else:
        talk.turn("touch c")
    apply(talk, "one", first)
    talk.at_home("git restore b")
    assert "DECOY" not in on_branch(talk, task)
    assert apply(talk, task) == ["c"]
    assert talk.heard("b has changes that you reverted")
    assert apply(talk, task) == ["b"]


@pytest.mark.long
def test_the_same_edit_from_a_later_turn_is_new_work(talk):
    talk.turn("echo again >> b")
    apply(talk, "one")
    talk.at_home("git restore b")
    talk.turn("echo again >> b", task="one")
    assert "+again" in on_branch(talk, "two")
    assert apply(talk, "two") == ["b"]
