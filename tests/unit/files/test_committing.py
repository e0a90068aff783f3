"""The agent's work is committed on the user's branch, and the user's own changes are left untouched."""

import subprocess

import pytest

from tests.support.git_talk import Committer
from tests.support.outcomes import mentions, raises
from tests.support.trees import LINES, repository, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.coding.git import committing
from zenmesh.coding.git.own_commit import CommitFailed, OwnGit
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree


@pytest.fixture
def talk(tmp_path):
    return Committer(repository(tmp_path / "home", {"a": LINES, "b": "b\n", "lib/c": "c\n"}))


@pytest.mark.long
@pytest.mark.parametrize("history", [False, True])
def test_commits_keep_their_messages_and_user_changes_keep_their_staging(talk, history):
    talk.at_home("sed -i '1i staged' a; git add a; echo mine >> b; echo draft > draft")
    script = "echo 1 >> a; git commit -qm one a; git mv lib/c d; git commit -qm two lib/c d; echo rest > e"
    talk.work(f"{script}; mkdir __pycache__; touch __pycache__/a.pyc", history=history)
    talk.at_home("sed -i '5i later' a")
    assert talk.commit() == ["one", "two", "the prompt"]
    assert talk.at_home("git log -3 --reverse --format= --name-only").split() == ["a", "d", "e"]
    assert (talk.changed("diff --cached"), talk.changed("diff")) == (["+staged"], ["+later", "+mine"])
    assert talk.at_home("git ls-files -o") == "__pycache__/a.pyc\ndraft\n"
    assert talk.commit() == []


class Killed(BaseException):
    pass


@pytest.mark.long
@pytest.mark.parametrize("command", ["reset", "commit"])
def test_a_second_commit_finishes_one_that_was_killed_while_git_ran(talk, monkeypatch, command):
    talk.at_home("sed -i '1i staged' a; echo also >> b; git add a b; echo mine >> b")
    talk.work("echo 1 >> a; git commit -qm one a; git mv lib/c d")
    run = subprocess.run

    def dying(words, **options):
        if command not in words:
            return run(words, **options)
        run(words, **options)  # git lives on
        raise Killed

    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(subprocess, "run", dying)
        talk.commit()
    talk.commit()
    assert talk.at_home("git log -2 --format=%s --name-only --no-renames").split() == [
        "the",
        "prompt",
        "d",
        "lib/c",
        "one",
        "a",
    ]
    assert (talk.changed("diff --cached"), talk.changed("diff")) == (["+staged", "+also"], ["+mine"])


@pytest.mark.long
def test_applied_turns_are_committed_once_without_reverted_changes(talk):
    talk.work("echo 1 >> a; touch debug; git add debug; git commit -qm debug", "first")
    talk.at_home("rm debug; sed -i '1i mine' a")
    talk.work("sed -i '$s/1/2/' a", "second")
    assert (talk.commit(), talk.changed("show --format=")) == (["first"], ["+2"])
    talk.work("echo 3 >> a; git commit -qm third a", "third")
    assert (talk.commit(), talk.changed("diff")) == (["third"], ["+mine"])
    assert talk.turn("git log --format=%s | grep -c third || true") == "0\n"


@pytest.mark.long
@pytest.mark.parametrize("command", ["git restore a", "git commit -qam taken; git revert --no-edit HEAD"])
def test_line_removed_by_the_user_is_not_restored(talk, command):
    talk.work("echo 1 >> a; git commit -qam one")
    talk.at_home(f"{command}; sed -i '1i mine' a")
    talk.work("echo 2 >> b")
    assert (talk.commit(), talk.changed("diff")) == (["the prompt"], ["+mine"])


@pytest.mark.long
def test_user_edit_of_the_agents_lines_is_committed_and_reported(talk):
    talk.work("echo theirs >> a; git commit -qam one")
    talk.at_home("sed -i s/theirs/better/ a")
    assert (talk.commit(), talk.changed("show --format=")) == (["one"], ["+better"])
    (warning,) = talk.told
    assert warning.startswith("a ")
    assert mentions(warning, "your edits", "overlap")
    assert warning.endswith(": `+better`")


@pytest.mark.long
def test_the_commits_go_on_top_of_a_pull_and_run_no_hook(talk):
    talk.turn("echo theirs >> a; git commit -qam one; echo KEY=made-up > .env")
    talk.at_home("sed -i '1i pulled' a; git commit -qam pulled; git config commit.gpgSign true")
    talk.at_home("git config gpg.program false")
    for name in ("pre-commit", "post-index-change", "reference-transaction"):
        (write(talk.home, {f".git/hooks/{name}": "#!/bin/sh\ntouch hooked\n"}) / ".git/hooks" / name).chmod(0o755)
    talk.turns.append(committing.Turn(talk.sent, talk.result, ""))
    talk.apply()
    made = committing.Commits(talk.turns, talk.store, talk.told.append).make()
    assert not (talk.home / "hooked").exists()
    assert (len(made.commits), talk.changed("show --format=")) == (1, ["+theirs"])
    assert all(map(talk.heard, ("hooks did not run (pre-commit, post-", "not signed", ".env file: not committed")))


@pytest.mark.long
@pytest.mark.parametrize(
    ("command", "why"),
    [
        ("git switch -q --detach", "HEAD is detached"),
        ("git stash -q; git commit -qm x --allow-empty; git rebase -q --exec false HEAD~ || true", "your rebase"),
        ("git stash -q; echo mine >> a; git commit -qam x; git stash pop || true", "that `git status` shows"),
        ("echo '<<<<<<< yours' >> a", "resolve the conflict in a"),
        ("echo '<<<<<<< Updated upstream' >> a; git add a", "resolve the conflict in a"),
    ],
)
def test_nothing_is_committed_while_something_is_unfinished(talk, command, why):
    talk.work("echo theirs >> a")
    head = talk.at_home(f"({command}) >&2; git rev-parse HEAD")
    with pytest.raises(files.DirectoryError, match=why):
        talk.commit()
    assert talk.at_home("git rev-parse HEAD") == head


@pytest.mark.long
@pytest.mark.parametrize(
    ("setting", "end"),
    [("git config core.autocrlf true", ""), ("echo '* text=auto' > .gitattributes; sed -i 's/$/\\r/' a", "\r")],
)
def test_user_edits_stay_uncommitted_if_line_endings_differ_from_a_checkout(talk, setting, end):
    talk.at_home(f"{setting}; sed -i '1i mine{end}' a")
    talk.work(f"echo 'theirs{end}' >> a")
    talk.commit()
    assert (talk.changed("show --format="), talk.changed("diff")) == (["+theirs"], ["+mine"])


@pytest.mark.long
def test_file_moved_by_the_user_is_not_committed_as_deleted(talk):
    talk.work("echo theirs >> a")
    talk.at_home("git mv a z")
    assert talk.commit() == []
    (warning,) = talk.told
    assert warning.startswith("a ")
    assert mentions(warning, "moved or deleted", "not committed")


@pytest.mark.long
def test_version_that_was_only_in_the_index_stays_recoverable(talk):
    talk.at_home("echo staged >> a; git add a; git show HEAD:a > a")
    talk.work("echo theirs >> a")
    talk.commit()
    assert talk.at_home(f"{talk.told[0].split('`')[1].replace('FILE', 'a')} | tail -n1") == "staged\n"


@pytest.mark.long
def test_uncommittable_files_are_reported_even_if_changed_in_an_earlier_turn(talk, tmp_path):
    repository(tmp_path / "inner", {"s": "s\n"})
    talk.at_home("git submodule -q add ../inner sub; git commit -qm sub; git update-index --skip-worktree b")
    talk.work("echo theirs | tee -a a b sub/s sub/new")
    talk.work("true")
    talk.commit()
    assert talk.at_home("git show --format= --name-only") == "a\n"
    assert [line.split()[0] for line in talk.told if line.endswith("not committed")] == ["b", "sub/new", "sub/s"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("before", "after", "cause"),
    [
        ("true", "echo later >> b; touch draft", ""),
        ("echo mine >> b; touch draft", "true", "with draft; with a different version of b"),
        ("true", "echo pulled >> b; git commit -qm pulled b", "with a different version of b"),
    ],
)
def test_a_warning_says_how_the_commit_differs_from_what_was_checked(talk, before, after, cause):
    talk.at_home(before)
    talk.work("echo theirs >> a; touch new")
    talk.at_home(after)
    talk.commit(checked=tree_id(talk.sent, edits_of(SentTree(talk.sent, talk.store), talk.result, talk.store)))
    assert [code_in(warning) for warning in talk.told] == ["unchecked"] * bool(cause)
    assert all("the commit" in warning and warning.endswith(f"ran {cause}") for warning in talk.told)


@pytest.mark.long
def test_commit_interrupted_before_moving_the_branch_is_redone(talk):
    talk.at_home("sed -i '1i staged' a; git add a; touch .git/$(git symbolic-ref HEAD).lock")
    talk.work("echo theirs >> a; git commit -qm one a")
    with pytest.raises(files.DirectoryError, match="cannot lock ref"):
        talk.commit()
    talk.at_home("rm .git/refs/heads/*.lock")
    assert talk.commit(message="unused") == ["one"]
    assert (talk.changed("show --format="), talk.changed("diff --cached")) == (["+theirs"], ["+staged"])
    assert talk.heard("your message was not used")


@pytest.mark.long
def test_the_first_commit_is_made_of_a_directory_in_a_worktree(talk, tmp_path):
    talk.at_home(
        "git worktree add -q --detach ../other; cd ../other; git checkout -q --orphan new; git rm -qr --cached ."
    )
    talk.home = tmp_path / "other/lib"
    talk.work("echo new > n")
    assert (talk.commit(), talk.at_home("git ls-tree -r --full-tree --name-only new")) == (["the prompt"], "lib/n\n")


@pytest.mark.long
def test_work_merged_from_a_branch_and_fixed_is_not_offered_again(talk):
    talk.turn("echo theirs >> a")
    talk.branch()
    talk.at_home("git merge -q fix; sed -i s/theirs/better/ a; git commit -qam mend")
    assert (talk.turn("tail -n1 a"), talk.told) == ("better\n", [])


@pytest.mark.long
def test_a_branch_merges_the_file_that_the_agent_has_kept_or_is_refused(talk):
    talk.turn("echo theirs >> a")
    talk.at_home("echo pulled >> a; git commit -qam pulled")
    talk.turn("true")
    with raises(files.DirectoryError, "conflict", "your commits in a"):
        talk.branch()
    talk.turn("sed -i -e '$d' -e '1i theirs' a; git commit -qam moved")
    talk.branch()
    assert talk.changed("log --format= -p ..fix") == ["+theirs"]


def hook(talk, script):
    (write(talk.home, {".git/hooks/pre-commit": f"#!/bin/sh\n{script}\n"}) / ".git/hooks/pre-commit").chmod(0o755)
    return OwnGit(hooks=True, must_sign=True)


@pytest.mark.long
def test_a_hook_sees_only_the_commit_and_its_failure_changes_nothing(talk):
    talk.at_home("sed -i '1i staged' a; echo mine >> b; git add a b")
    talk.work("echo theirs >> a; touch new")
    before = talk.at_home("git status -s; git diff --cached; git log")
    with pytest.raises(CommitFailed) as failed:
        talk.commit(own=hook(talk, "git diff --cached --name-only; exit 1"))
    assert (failed.value.output, failed.value.rewritten) == ("a\nnew", set())
    assert talk.at_home("git status -s; git diff --cached; git log") == before


@pytest.mark.long
def test_files_staged_by_a_hook_are_committed_and_a_hash_is_not_a_comment(talk):
    talk.at_home("git config commit.cleanup strip")
    talk.work("echo theirs >> a")
    own = hook(talk, "echo formatted | tee -a a >> b; git add a b")
    committing.Commits(talk.turns, talk.store, talk.told.append).make("#12 `größe` $(x)", own)
    assert talk.at_home("git status -s; git log -1 --format=%s") == "#12 `größe` $(x)\n"


@pytest.mark.long
def test_commit_is_not_created_unsigned_if_signing_is_required(talk):
    talk.work("echo theirs >> a")
    talk.at_home("git config commit.gpgSign true; git config gpg.program false")
    with pytest.raises(CommitFailed):
        talk.commit(own=OwnGit(must_sign=True))
    assert talk.at_home("git status -s") == " M a\n"


@pytest.mark.long
def test_a_commit_counts_if_git_is_stopped_in_its_last_hook(talk):
    talk.work("echo theirs >> a")
    own = hook(talk, "kill $PPID")
    with pytest.raises(CommitFailed, match="git was interrupted"):
        talk.commit(own=own)
    talk.at_home("mv .git/hooks/pre-commit .git/hooks/post-commit")
    assert (talk.commit(own=own), talk.at_home("git status -s")) == (["the prompt"], "")


@pytest.mark.long
def test_users_commit_message_is_not_masked(talk):
    talk.work("echo 1 >> a; git commit -qam 'Use postgres'; echo 2 >> b")
    subjects = talk.commit("Upgrade postgres", mask=lambda text: text.replace("postgres", "[masked]"))
    assert subjects == ["Use [masked]", "Upgrade postgres"]
    assert talk.heard("appears to contain a secret")


@pytest.mark.long
def test_user_lines_staged_by_a_hook_are_reported(talk):
    talk.at_home("sed -i -e '1i debug' -e 3d a; echo mine >> b")
    gone = LINES.splitlines()[2]
    talk.work("echo theirs >> a; echo new > n")
    talk.commit(own=hook(talk, "git add a b; git rm -q --cached n"))
    assert [warning.split()[0] for warning in talk.told] == ["a", "b", "n", "n"]
    assert mentions(talk.told[0], "staged", "hook", f": `+debug`, `-{gone}`")
    assert mentions(talk.told[1], "staged", "hook", ": `+mine`")
    assert mentions(talk.told[2], "removed", "hook", "not committed")
    assert "uncommitted changes" in talk.told[3]


@pytest.mark.long
def test_user_lines_and_restored_files_are_reported_after_a_retry(talk):
    talk.at_home("sed -i '1i debug' a")
    talk.work("echo theirs | tee -a a >> b")
    talk.at_home("git restore b")
    talk.commit(whole={b"a"})
    assert [warning.split()[0] for warning in talk.told] == ["b", "a"]
    assert mentions(talk.told[0], "your copy", "not committed")
    assert mentions(talk.told[1], "working tree", ": `+debug`")
