"""A merge or a rebase stays one through a commit. Git says what the history and the files must be."""

import pytest

from tests.support.git_talk import Committer
from tests.support.outcomes import raises
from tests.support.trees import LINES, repository, sh, write
from zenmesh import files
from zenmesh.coding.git import committing
from zenmesh.coding.git.own_commit import CommitFailed, OwnGit
from zenmesh.files.borrower.own_merge import start_merge

pytestmark = pytest.mark.long

GRAPH = "git log --graph --format='%s %T'"
RESOLVE = "printf 'mine\\ntheirs\\n' > b"
MERGE = f"git merge -q origin/main >&2; {RESOLVE}; git commit -qm 'Merge main' -i b"
REBASE = f"git rebase -q origin/main >&2; {RESOLVE}; git add b; GIT_EDITOR=true git rebase --continue >&2"
SIGNER = "#!/bin/sh\ncat >/dev/null; printf '\\n[GNUPG:] SIG_CREATED ' >&2; echo signed\n"
SUBMODULE = "git update-index --add --cacheinfo 160000,$(git rev-parse HEAD),sub; echo '# sub' > .gitmodules"


@pytest.fixture
def talk(tmp_path):
    """The user's branch conflicts with origin/main in b. Both have also changed a, and main has a new submodule."""
    main = repository(tmp_path / "main", {"a": LINES, "b": "b\n", "c": "c\n"})
    sh(
        main,
        "git branch -M main; git clone -q . ../home; sed -i '1i top' a; echo theirs > b; echo x > mate; git add -A",
    )
    sh(main, f"{SUBMODULE}; git add .gitmodules; git commit -qm teammate")
    talk = Committer(tmp_path / "home")
    talk.at_home("git fetch -q; git switch -qc topic; echo end >> a")
    talk.at_home("git commit -qam 'first\n\nSigned-off-by: Ann <ann@example.org>' --author 'Ann <ann@example.org>'")
    talk.at_home("echo mine > b; git commit -qam second")
    return talk


def work(talk, script):
    """Apply a turn with the history, and return the agent's graph."""
    return talk.work(f"set +e; {script}; {GRAPH}", history=True)


def status(talk):
    return talk.at_home("git status -s --ignore-submodules; ls .git | grep MERGE_ || true")


@pytest.mark.parametrize(
    "script",
    [
        f"echo 1 >> c; git commit -qam before; {MERGE}; git rm -q mate; git commit -qm after",
        f"{REBASE}; echo 1 >> c; git commit -qam after",
        "git switch -qc side; echo 1 > n; git add n; git commit -qm side; git switch -q -; git merge -q --no-ff side",
        pytest.param("git reset -q --soft HEAD~2; git commit -qm squashed", marks=pytest.mark.soak),
        pytest.param("git merge -q -s ours origin/main", marks=pytest.mark.soak),
    ],
    ids=["merge", "rebase", "own branch", "squash", "ours"],
)
def test_a_commit_and_a_branch_have_the_agents_graph(talk, script):
    graph = work(talk, script)
    talk.branch()
    assert talk.at_home(f"{GRAPH} fix") == graph
    talk.commit(strict=True)
    assert (talk.at_home(GRAPH), status(talk)) == (graph, "")
    assert not talk.heard("not committed")
    assert talk.commit() == []
    assert work(talk, "true") == graph
    assert talk.commit() == []


def test_user_changes_stay_out_of_a_merge_that_the_agent_has_not_concluded(talk):
    talk.at_home("echo draft >> c")
    work(talk, f"git merge -q origin/main >&2; {RESOLVE}")
    assert talk.commit() == ["Merge remote-tracking branch 'origin/main' into topic"]
    assert talk.at_home("git rev-parse HEAD^2; git show HEAD:b") == talk.at_home("git rev-parse origin/main; cat b")
    assert status(talk) == " M c\n"


@pytest.mark.parametrize("next_turn", [False, True])
def test_merge_follows_a_commit_of_the_user(talk, next_turn):
    work(talk, MERGE)
    talk.at_home("echo later >> c; git commit -qm later c")
    if next_turn:
        work(talk, "true")
    assert talk.commit() == ["Merge main"]
    assert talk.at_home("git log --no-walk=unsorted --format=%s HEAD^1 HEAD^2") == "later\nteammate\n"
    assert (status(talk), talk.at_home("git diff --name-only origin/main HEAD")) == ("", "a\nb\nc\n")


@pytest.mark.parametrize("script", [MERGE, REBASE], ids=["merge", "rebase"])
def test_changes_reverted_by_the_user_are_not_committed(talk, script):
    before = talk.at_home(GRAPH)
    work(talk, script)
    talk.at_home("git restore .; git clean -fdq")
    assert (talk.commit(), talk.at_home(GRAPH)) == ([], before)


@pytest.mark.parametrize(
    ("script", "then", "why"),
    [
        ("git merge -q origin/main >&2", "true", "resolve the conflict in b"),
        ("git rebase -q origin/main >&2", "true", "finish its rebase"),
        (REBASE, "git commit -qm later --allow-empty", "you have committed since"),
    ],
    ids=["markers", "unfinished", "moved"],
)
def test_a_history_that_cannot_be_kept_is_refused(talk, script, then, why):
    work(talk, script)
    before = talk.at_home(f"{then}; {GRAPH}")
    with pytest.raises(files.DirectoryError, match=why):
        talk.commit()
    assert talk.at_home(GRAPH) == before


def test_a_rebase_keeps_authors_is_signed_and_needs_consent_for_pushed_commits(talk):
    authors = "git log -2 --format='%an %ae %ad %B'"
    before = talk.at_home(f"git push -q origin HEAD~:refs/heads/topic; {authors}")
    work(talk, REBASE)
    signer = write(talk.home.parent, {"sign": SIGNER}) / "sign"
    signer.chmod(0o755)
    talk.at_home(f"git config gpg.program '{signer}'; git config commit.gpgSign true")
    assert committing.Commits(talk.turns, talk.store, talk.told.append).planned().rewrite == (2, 1)
    with raises(files.DirectoryError, "1 commit", "pushed"):
        talk.commit()
    assert talk.commit(rewrites_pushed=True) == ["first", "second"]
    assert talk.at_home(authors) == before
    assert talk.at_home("git log -2 --format=raw").count("gpgsig signed") == 2


def test_branch_is_fast_forwarded_to_match_the_agents(talk):
    talk.at_home("git reset -q --hard HEAD~2")
    graph = work(talk, "git merge -q origin/main")
    assert (talk.commit(), talk.at_home(GRAPH), status(talk)) == ([], graph, "")


def test_merge_refused_by_a_hook_is_rolled_back_and_can_be_retried(talk):
    graph = work(talk, MERGE)
    before = talk.at_home("mkdir -p .git/hooks; ln -s /bin/false .git/hooks/pre-commit") + status(talk)
    with pytest.raises(CommitFailed):
        talk.commit(own=OwnGit(hooks=True, must_sign=True))
    assert status(talk) == before
    assert (talk.commit(), talk.at_home(GRAPH)) == (["Merge main"], graph)


def test_users_merge_is_concluded_with_the_agents_resolution(talk):
    theirs = talk.at_home("echo draft >> c; git rev-parse origin/main").strip()
    assert start_merge(talk.home, theirs, "origin/main") == start_merge(talk.home, theirs, "origin/main") == ["b"]
    talk.work("echo new > n")
    with raises(files.DirectoryError, "conflict in b,", "`git add`"):
        talk.commit()
    talk.work("echo more >> b")
    with pytest.raises(files.DirectoryError, match=r"resolve the conflict in b$"):
        talk.commit()
    talk.work(f"{RESOLVE}; echo y >> mate; git commit -qam resolved")
    assert talk.commit("Follow the review") == ["Merge origin/main into topic", "Follow the review"]
    assert talk.at_home("git rev-parse HEAD~^2; git diff --name-only HEAD~^2 HEAD~").split() == [theirs, "a", "b"]
    assert talk.changed("show --format= HEAD") == ["+y", "+new"]
    assert (status(talk), talk.commit()) == (" M c\n", [])
    talk.work("echo 2 >> n")
    assert (talk.commit(), status(talk)) == (["the prompt"], " M c\n")


def test_merge_does_not_start_over_uncommitted_edits(talk):
    talk.at_home("echo draft >> b")
    with pytest.raises(files.DirectoryError, match=r"origin/main was not merged.*overwritten"):
        start_merge(talk.home, talk.at_home("git rev-parse origin/main").strip(), "origin/main")
    assert status(talk) == " M b\n"


def with_hook(talk, script):
    (write(talk.home, {".git/hooks/pre-commit": f"#!/bin/sh\n{script}\n"}) / ".git/hooks/pre-commit").chmod(0o755)
    return OwnGit(hooks=True, must_sign=True)


def test_a_hook_that_stages_whole_files_moves_no_line_into_an_earlier_commit(talk):
    before = "sed -i '5a one;' a; git commit -qam before"
    work(talk, f"{before}; {MERGE}; sed -i '15a two;' a; echo new > n; git add n; git commit -qam after")
    talk.at_home("echo draft >> c")
    own = with_hook(talk, "sed -i 's/;$//' a; git add a n")
    made = committing.Commits(talk.turns, talk.store, talk.told.append).make("", own)
    assert [subject for _, subject in made.commits] == ["before", "Merge main", "after"]
    assert talk.changed("show --format= HEAD~2") == ["+one"]
    assert talk.changed("diff HEAD~2:a HEAD~:a") == ["+top"]
    assert talk.changed("show --format= HEAD") == ["+two", "+new"]
    assert status(talk) == " M c\n"


def test_users_merge_survives_a_hook_that_stashes(talk):
    theirs = talk.at_home("git rev-parse origin/main").strip()
    start_merge(talk.home, theirs, "origin/main")
    talk.work(RESOLVE)
    with pytest.raises(CommitFailed):
        talk.commit(own=with_hook(talk, "git stash -q --keep-index; git stash pop -q; exit 1"))
    assert talk.commit() == ["Merge origin/main into topic"]
    assert (talk.at_home("git rev-parse HEAD^2").strip(), status(talk)) == (theirs, "")
