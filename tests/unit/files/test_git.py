"""History goes to the agent, its commits stay between turns, and they come back as a branch."""

import os
import re
import shutil

import pytest

from tests.support.git_talk import Talk
from tests.support.outcomes import mentions, raises
from tests.support.trees import MemoryChunks, exactly, repository, sh, write
from zenmesh import files
from zenmesh.common.manifest import read_root
from zenmesh.files.borrower.history import pack_history
from zenmesh.files.lender.git_lending import receive_git, stamp_of_refs
from zenmesh.files.trees.node import GET, MISSING, NodeChunks

TWO_COMMITS = "echo 1 >> a; git commit -qam one; echo 2 > c; git add c; git commit -qm two -m why"


@pytest.fixture
def talk(tmp_path):
    home = repository(tmp_path / "home", {"a": "a\n", "b": "b\n", "lib/c": "c\n", ".gitignore": "dist/\n.env\n"})
    sh(home, "git branch -M main; git config user.name Bob; git config user.email bob@example.org")
    return Talk(home)


# the branch


@pytest.mark.long
def test_branch_contains_user_changes_agent_commits_and_the_rest_only(talk):
    talk.at_home("echo mine >> b; echo new > n; git rm -q lib/c; echo secret > .env; mkdir .git/hooks")
    hook = write(talk.home, {".git/hooks/reference-transaction": "#!/bin/sh\ntouch hooked\n"})
    (hook / ".git/hooks/reference-transaction").chmod(0o755)
    talk.turn(f"{TWO_COMMITS}; chmod +x a; ln -s a link", include=[".env"])

    def outside():
        return {
            path: one for path, one in exactly(talk.home).items() if not path.startswith(".git") or "index" in path
        }

    before = outside()
    assert talk.branch() == ["Add the uncommitted changes that were sent", "one", "two", "rest"]
    assert outside() == before
    log = talk.at_home("git log --reverse --format=%an --name-status main..fix").split()
    assert " ".join(log) == "Bob M b D lib/c A n Bob M a Bob A c Bob M a A link"
    assert talk.at_home("git log -1 --format=%b fix~") == "why\n\n"


@pytest.mark.long
def test_staged_ignored_file_counts_as_a_user_change(talk):
    talk.at_home("mkdir dist; echo x > dist/x; git add -f dist/x")
    talk.turn("echo 1 | tee -a a dist/x")
    talk.branch()
    assert talk.at_home("git show fix~:dist/x fix:dist/x") == "x\nx\n1\n"


@pytest.mark.long
@pytest.mark.parametrize("history", [False, True])
def test_untracked_secret_is_in_no_commit_until_staged(talk, history):
    write(talk.home, {"lib/prod.env": "A=1\n", "id": "-----BEGIN PRIVATE KEY-----\n" + "x" * 64, "new": "n\n"})
    script = "echo 1 | tee -a a id; git add -A; git commit -qm all; echo B=2 >> lib/prod.env"
    talk.turn(script, history=history, include=["prod.env", "id"])
    talk.branch()
    assert sorted(talk.at_home("git log --format= --name-only main..fix").split()) == ["a", "new"]
    assert any(mentions(one, "lib/prod.env", "private key", "left out", "branch") for one in talk.told)
    talk.at_home("git add lib/prod.env")
    talk.branch()
    assert talk.at_home("git show fix:lib/prod.env") == "A=1\nB=2\n"


@pytest.mark.long
@pytest.mark.parametrize(("mark", "history"), [("skip-worktree", True), ("assume-unchanged", False)])
def test_edit_hidden_from_git_is_in_no_commit(talk, mark, history):
    talk.at_home(f"git update-index --{mark} b; echo password >> b")
    assert (
        talk.turn("git status -s; echo 1 | tee -a a >> b; git commit -qam one", history=history, include=["b"]) == ""
    )
    assert talk.branch() == ["one"]
    assert talk.at_home("git diff --name-only main fix") == "a\n"
    assert talk.heard("b is marked skip-worktree or assume-unchanged")
    talk.apply()
    assert talk.at_home("cat b") == "b\npassword\n1\n"


@pytest.mark.long
def test_no_branch_is_created_without_changes(talk):
    talk.at_home("echo mine >> b")
    talk.turn("true")
    assert talk.branch() == []
    assert talk.at_home("git branch") == "* main\n"


def test_the_result_of_an_old_lender_is_one_commit(talk):
    talk.turn(TWO_COMMITS, collect=False)
    assert talk.branch() == ["rest"]
    assert talk.at_home("git diff --name-only main fix") == "a\nc\n"


@pytest.mark.long
def test_a_file_committed_under_an_ignore_rule_is_on_the_branch_and_stays_for_the_agent(talk):
    talk.turn("mkdir dist; echo x > dist/x; echo y > dist/y; git add -f dist/x; git commit -qm built")
    assert talk.apply() == []
    assert talk.heard("dist/x is ignored")
    assert talk.turn("git status -s; cat dist/x; echo more >> dist/x") == "x\n"
    assert talk.branch() == ["built", "rest"]
    assert talk.at_home("git diff --name-only main fix; git show fix:dist/x") == "dist/x\nx\nmore\n"


@pytest.mark.long
def test_a_commit_changes_no_file_that_was_not_sent(talk):
    talk.at_home("echo secret > .env")
    talk.turn("echo 1 | tee -a a b .env; git add -Af; git commit -qm all", exclude=["b"])
    assert talk.branch() == ["all"]
    assert talk.at_home("git diff --name-only main fix") == "a\n"
    assert talk.heard(".env was not sent")
    assert talk.heard("b is excluded")


@pytest.mark.long
@pytest.mark.parametrize(("script", "excluded"), [("mkdir b; echo > b/x", "b"), ("rm -rf lib; echo > lib", "lib/c")])
def test_commit_does_not_displace_a_file_that_was_not_sent(talk, script, excluded):
    talk.turn(f"{script}; echo 1 >> a; git add -A; git commit -qm all", exclude=[f"/{excluded}", "!/b/"])
    assert talk.branch() == ["all"]
    assert talk.at_home("git diff --name-only main fix") == "a\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("hers", "script"),
    [("dist/x", "echo > dist"), (".env", "mkdir .env; echo > .env/x"), ("lib/.env", "rm -r lib; echo > lib")],
)
def test_a_merge_of_the_branch_deletes_no_ignored_file(talk, hers, script):
    write(talk.home, {hers: "secret"})
    talk.turn(f"{script}; echo 1 >> a; git add -Af; git commit -qm all")
    assert talk.branch() == ["all"]
    assert talk.at_home(f"git merge -q fix; cat {hers}") == "secret"
    assert talk.heard("would replace a file")


@pytest.mark.long
def test_other_peoples_branches_are_never_moved(talk):
    talk.turn(TWO_COMMITS)
    talk.branch()
    talk.at_home("git branch hers; git worktree add -q ../linked -b linked")
    refusals = {
        "hers": "exists",
        "main": "checked out",
        "linked": "checked out",
        "fix/x": "conflicts with branch fix",
        "a..b": "valid",
    }
    for name, why in refusals.items():
        with pytest.raises(files.DirectoryError, match=why):
            talk.branch(name)
    with pytest.raises(files.DirectoryError, match="exists"):
        talk.branch(conversation="second")
    talk.at_home("git checkout -q fix; git commit -q --allow-empty -m mine; git checkout -q main")
    with pytest.raises(files.DirectoryError, match="exists"):
        talk.branch()


@pytest.mark.long
def test_users_filters_and_line_endings_apply(talk):
    write(talk.home, {".gitattributes": "*.up filter=up\n*.txt text=auto\n"})
    talk.at_home(
        "printf 'old\\r\\n' > old.txt; git -c core.attributesFile= update-index --add --cacheinfo"
        " 100644,$(git hash-object -w --no-filters old.txt),old.txt; git add .gitattributes; git commit -qm rules"
    )
    talk.at_home("git config filter.up.clean 'tr a-z A-Z'")
    talk.turn("echo small > x.up; printf 'x\\r\\n' | tee -a x.txt old.txt x.bin; git add -A; git commit -qm x")
    assert talk.branch() == ["x"]
    assert talk.at_home("git show fix:x.up fix:x.txt fix:old.txt fix:x.bin") == "SMALL\nx\nold\r\nx\r\nx\r\n"


@pytest.mark.long
@pytest.mark.parametrize(
    "prepare",
    [
        "git checkout -q --detach",
        "rm -rf .git; git init -q",
        "rm -rf .git; git init -q --object-format=sha256; git add -A; git commit -qm first",
        "git commit -q --allow-empty -m 2; git clone -q --depth 1 file://$PWD ../x; rm -rf .git; mv ../x/.git .",
        "mv ../home ../first; git -C ../first worktree add -q ../home",
    ],
    ids=["detached", "unborn", "sha256", "shallow", "linked"],
)
def test_other_kinds_of_repositories_are_supported(talk, prepare):
    talk.at_home(prepare)
    if "sha256" in prepare:
        with pytest.raises(files.DirectoryError, match="SHA-256"):
            talk.send(history=True)
    assert talk.turn(f"git fsck --no-dangling; git status -s; {TWO_COMMITS}", history="sha256" not in prepare) == ""
    assert talk.branch()[-2:] == ["one", "two"]
    assert talk.at_home("git show fix:a fix:b fix:c") == "a\n1\nb\n2\n"


@pytest.mark.long
def test_subdirectory_of_a_repository_is_supported(talk):
    talk.at_home("echo mine >> a")
    inner = Talk(talk.home / "lib")
    inner.task = talk.task
    with pytest.raises(files.DirectoryError, match="whole repository"):
        inner.send(history=True)
    inner.turn("echo 1 >> c; git commit -qam one")
    assert inner.heard("not the repository root")
    assert inner.branch() == ["one"]
    assert talk.at_home("git diff --name-only main fix") == "lib/c\n"


@pytest.mark.long
@pytest.mark.parametrize("history", [False, True])
def test_changes_in_a_submodule_are_named(talk, history):
    repository(talk.home.parent / "inner", {"s": "s\n"})
    talk.at_home("for to in sub off; do git submodule -q add ../inner $to; done; git commit -qm sub")
    talk.at_home("git submodule -q deinit off")
    assert talk.turn("git status -s; echo 1 | tee -a a >> sub/s; git commit -qam one", history=history) == ""
    assert talk.branch() == ["one"]
    assert talk.at_home("git diff --name-only main fix") == "a\n"
    assert talk.heard("sub/s is in a submodule")


HOSTILE_PATHS = [
    ".git/config",
    "x/.GIT/y",
    "git~1/x",
    ".gitmodules",
    "GITMOD~1",
    ".gitattributes/x",
    "x\\.gitmodules",
]


@pytest.mark.long
def test_malicious_lender_cannot_corrupt_the_repository(talk):
    def forge(work):
        commit = work["commits"][0]
        file = commit["changes"][0][2]
        commit["changes"] += [[path, "100644", file] for path in HOSTILE_PATHS]
        commit["changes"] += [[path, "120000", file] for path in (".mailmap", "lib/.gitignore")]
        commit |= {"author": "<>>\n", "message": "\x1b[2J\0bad \xff\n"}

    talk.turn(TWO_COMMITS, forge=forge)
    assert talk.branch() == ["[2Jbad \ufffd", "two"]
    assert talk.at_home("git log --format= --name-only main..fix") == "c\na\n"


@pytest.mark.long
@pytest.mark.parametrize(
    "lie",
    [
        lambda work, hers: work["commits"][0].update(parents=[hers]),
        lambda work, hers: work["commits"][0].update(parents=[work["commits"][1]["id"]]),
        lambda work, hers: work["commits"][0]["changes"].append(["../x", "000000", ""]),
        lambda work, hers: work["commits"][0]["changes"].append(["x", "100644", ""]),
        lambda work, hers: work.update(head="--all"),
    ],
)
def test_invalid_commits_are_squashed(talk, lie):
    hers = talk.at_home("git commit-tree -m private HEAD^{tree}").strip()
    talk.turn(TWO_COMMITS, history=True, forge=lambda work: lie(work, hers))
    assert talk.branch() == ["rest"]
    assert talk.heard("commits cannot be used")
    assert talk.turn("cat a c") == "a\n1\n2\n"


# between turns


@pytest.mark.long
@pytest.mark.parametrize(("history", "applied"), [(False, True), (True, False)])
def test_commits_branches_and_stashes_keep_their_ids(talk, history, applied):
    look = "git log --branches --tags --format='%H %D'; git stash list --format='%H %gs'; git status -s"
    work = f"git checkout -qb work; {TWO_COMMITS}; git tag v1; echo s | tee s >> b; git stash -qu; echo 3 >> c"
    first = talk.turn(f"{work}; {look}", history=history)
    if applied:
        talk.apply()
    talk.at_home("echo mine >> lib/c")
    assert talk.turn(look) == first + " M lib/c\n"
    assert talk.turn("git stash pop -q; cat s b") == "s\nb\ns\n"
    assert talk.branch() == ["one", "two", "rest"]


@pytest.mark.long
def test_a_branch_grows_with_each_turn(talk):
    talk.turn("echo 1 >> a; git commit -qam one")
    tips = []
    for script in ("echo 2 >> a; git commit -qam two", "echo 3 >> a", "echo 4 >> a", "true"):
        talk.branch()
        tips.append(talk.at_home("git rev-parse fix").strip())
        talk.turn(script)
    assert talk.branch() == ["one", "two", "rest", "rest"]
    assert talk.at_home("git rev-list --reverse main..fix").split() == tips
    talk.turn("git commit -qam three")
    assert talk.branch() == ["one", "two", "three"]
    assert talk.heard(f"its previous tip was {tips[-1][:12]}")


@pytest.mark.long
@pytest.mark.parametrize("history", [pytest.param(False, marks=pytest.mark.soak), True])
@pytest.mark.parametrize("how", ["applies", "checks out", "commits something else"])
def test_base_follows_the_users_commits(talk, history, how):
    talk.turn(TWO_COMMITS, history=history)
    if how == "applies":
        talk.apply()
        talk.at_home("git add -A; git commit -qm taken")
    elif how == "checks out":
        talk.branch()
        talk.at_home("git checkout -q fix")
    else:
        talk.at_home("echo mine >> b; git commit -qam mine")
    assert talk.turn("git status -s; cat a; echo 3 >> c; git commit -qam three") == "a\n1\n"
    assert talk.branch("next") == ["one", "two"] * (how == "commits something else") + ["three"]
    talk.at_home("git merge-base --is-ancestor HEAD next")


@pytest.mark.long
def test_file_excluded_later_is_dropped_from_the_base_and_the_commits(talk):
    talk.turn("echo 1 | tee -a a b; git commit -qam one")
    assert talk.turn("git log --all --format=%s -- b; git log -1 --format=%s", exclude=["b"]) == "one\n"
    assert talk.branch() == ["one"]
    assert talk.at_home("git diff --name-only main fix") == "a\n"


@pytest.mark.long
def test_the_next_attempt_gets_the_commits_of_a_checkpoint(talk):
    head = talk.turn(f"{TWO_COMMITS}; git rev-parse HEAD")
    files.remove(talk.task)
    files.receive(talk.sent, talk.store, talk.task, repo=True)
    assert receive_git(talk.sent, talk.result, talk.store, talk.task)
    talk.step("restore")
    assert sh(talk.task, "git rev-parse HEAD") == head


def test_turn_without_commits_needs_no_git_transfer(talk):
    talk.send()
    files.receive(talk.sent, talk.store, talk.task, repo=True)
    assert not receive_git(talk.sent, None, talk.store, talk.task)
    stamp = stamp_of_refs(talk.task)
    sh(talk.task, "echo 1 >> a; git status; git diff; git add a")
    assert stamp_of_refs(talk.task) == stamp is not None
    sh(talk.task, "git commit -qm one")
    assert stamp_of_refs(talk.task) != stamp


# other branches


@pytest.mark.long
def test_work_in_a_worktree_is_named_kept_and_delivered(talk):
    talk.turn("git worktree add -q trees/x -b x; cd trees/x; echo 1 >> a; git commit -qam one; echo 2 > n")
    assert talk.apply() == []
    assert talk.heard("worktree: x")
    assert talk.turn("cd trees/x; git status -s; git log -1 --format=%s") == "?? n\none\n"
    assert talk.branch()[0] == "one"
    assert talk.at_home("git diff --name-only main fix") == "a\nn\n"


@pytest.mark.long
def test_another_branch_is_named_and_can_be_taken(talk):
    talk.turn(f"git checkout -qb side; {TWO_COMMITS}; git checkout -q main; echo 1 >> b")
    assert talk.branch() == ["rest"]
    assert talk.heard("worktree: side")
    assert talk.branch("side", source="side") == ["one", "two"]
    with pytest.raises(files.DirectoryError, match="other branches: side"):
        talk.branch("x", source="typo")


# history


@pytest.fixture
def cloned(talk):
    talk.at_home("git tag -am v1 v1; git clone -q . ../clone; git -C ../clone checkout -qb topic")
    talk.at_home("echo up >> b; git commit -qam upstream; git -C ../clone fetch -q")
    clone = Talk(talk.home.parent / "clone")
    clone.at_home("echo t >> a; git commit -qam topic; git tag secret $(git commit-tree -m secret HEAD^{tree})")
    return clone


@pytest.mark.long
def test_git_behaves_as_in_the_local_repository(cloned):
    cloned.at_home("echo mine >> a; echo n > n; git add n; rm lib/c; echo u > u")
    look = "git log --format=%H; git blame -s a; git describe; git diff HEAD; git diff origin/main; git branch -a"
    assert cloned.turn(f"{look}; git tag; git fsck --no-dangling", history=True) == cloned.at_home(look) + "v1\n"


@pytest.mark.long
@pytest.mark.parametrize("command", ["merge -q --no-edit", "rebase -q"])
def test_the_agent_can_merge_and_rebase(cloned, command):
    graph = cloned.turn(f"git {command} origin/main; git log --graph --format='%s %T'", history=True)
    cloned.branch()
    assert cloned.at_home("git log --graph --format='%s %T' fix") == graph


@pytest.mark.long
def test_agent_can_commit_the_users_changes(talk):
    talk.at_home("echo mine | tee -a a b")
    talk.turn("git commit -qm hers a", history=True)
    assert talk.branch() == ["Add the uncommitted changes that were sent", "hers"]
    assert talk.at_home("git log --format= --name-only main..fix") == "a\nb\n"


@pytest.mark.long
def test_files_that_git_converts_or_leaves_out_do_not_look_changed(talk):
    write(talk.home, {".gitattributes": "b filter=up\na text eol=crlf\n", "a": "a\r\n"})
    talk.at_home(
        "git config filter.up.clean 'tr a-z A-Z'; git add -A --renormalize; git add -A; git commit -qm rules"
    )
    talk.at_home("git sparse-checkout set --cone nothing")
    assert talk.turn("git status -s; echo 1 > n; git add -A; git commit -qm one", history=True) == ""
    assert talk.branch() == ["one"]
    assert talk.at_home("git diff --name-only main fix") == "n\n"


@pytest.mark.long
def test_history_refuses_an_exclusion_that_it_would_defeat(talk):
    talk.at_home("git mv lib/c c; git commit -qm moved")
    with raises(files.DirectoryError, "lib/c", "have excluded"):
        talk.send(history=True, exclude=["lib"])
    talk.send(history=True, exclude=["*.log"])


@pytest.mark.long
@pytest.mark.parametrize("from_the_start", [True, False])
def test_history_does_not_carry_a_file_that_the_agent_stopped_ignoring(talk, from_the_start):
    talk.at_home("echo secret > .env")
    talk.turn("echo > .gitignore", history=from_the_start)
    talk.apply()
    talk.at_home("git add -A; git commit -qm taken")
    if not from_the_start:
        talk.turn("true")
    with raises(files.DirectoryError, ".env,", "has not sent"):
        talk.send(history=not from_the_start)


@pytest.mark.long
def test_history_carries_only_the_agents_versions_of_an_ignored_file(talk):
    talk.turn("for n in 1 2; do echo $n > .env; git add -f .env; git commit -qm $n; done", history=True)
    talk.branch()
    talk.at_home("git merge -q --no-ff --no-edit fix")
    talk.turn("true")
    talk.at_home("echo secret > .env; git commit -qam mistake; git revert --no-edit HEAD")
    with raises(files.DirectoryError, ".env,", "has not sent"):
        talk.send()


@pytest.mark.long
def test_a_partial_clone_is_refused_and_fetches_nothing(talk):
    talk.at_home("echo 1 >> a; git commit -qam second; git config uploadpack.allowFilter true")
    talk.at_home("git clone -q --filter=blob:none file://$PWD ../partial")
    partial = Talk(talk.home.parent / "partial")
    with pytest.raises(files.DirectoryError, match="partial clone"):
        partial.send(history=True)
    partial.turn(TWO_COMMITS)
    assert partial.branch() == ["one", "two"]
    assert "?" in partial.at_home("git rev-list --objects --missing=print HEAD")


@pytest.mark.long
def test_the_remedy_for_a_partial_clone_works_with_the_git_that_it_names(talk):
    talk.at_home("echo 1 >> a; git commit -qam second; git config uploadpack.allowFilter true")
    talk.at_home("git clone -q -c maintenance.auto=false --filter=blob:none file://$PWD ../partial")
    partial = Talk(talk.home.parent / "partial")
    with raises(files.DirectoryError, "full clone", "`git fetch --refetch --no-filter`", "git 2.36") as refusal:
        partial.send(history=True)
    if "--refetch" not in partial.at_home("git fetch -h 2>&1 | sed 's/\\[no-\\]//'"):
        pytest.skip("git 2.36 or newer")
    partial.at_home(re.findall("`(.*)`", str(refusal.value))[0])
    assert partial.turn("git show HEAD~:a", history=True) == "a\n"


@pytest.mark.long
def test_history_is_sent_by_a_git_whose_default_hash_is_sha256(talk, tmp_path, monkeypatch):
    default = '[ "$word" != index-pack ] || set -- "$@" --object-format=sha256'
    script = f'for word do shift; set -- "$@" "$word"; {default}; done; exec {shutil.which("git")} "$@"'
    (write(tmp_path / "bin", {"git": f"#!/bin/sh\n{script}\n"}) / "git").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    assert talk.turn("git rev-parse HEAD", history=True) == talk.at_home("git rev-parse HEAD")


def node_of(memory):
    def call(operation, body):
        if operation == MISSING:
            return b"".join(
                name for at in range(0, len(body), 32) if (name := body[at : at + 32]) not in memory.chunks
            )
        return memory.get(body) if operation == GET else memory.put(body)

    return NodeChunks(call)


@pytest.mark.long
def test_a_later_send_reuses_the_packs_and_brings_no_commit_that_is_gone(cloned):
    memory = MemoryChunks()

    def send():
        talk = Talk(cloned.home, node_of(memory))
        subjects = talk.turn("git cat-file --batch-all-objects --batch | grep -a topic", history=True).split()
        return subjects, read_root(memory.get(talk.sent)).git.pages

    _, first = send()
    cloned.at_home("git commit -q --allow-empty -m topic2")
    assert send()[1][:64] == first[:64]
    cloned.at_home("git reset -q HEAD~; git commit -q --amend -m topic3")
    subjects, third = send()
    assert (subjects, third[:32]) == (["topic3"], first[:32])


@pytest.mark.long
def test_large_packs_are_built_once_despite_amends_and_commits_without_a_remote(talk, monkeypatch):
    monkeypatch.setattr("zenmesh.files.borrower.history.MAX_LAYERS", 6)
    store = node_of(MemoryChunks())

    def after(script):
        return pack_history(talk.home, talk.at_home(f"{script}; git rev-parse HEAD").strip(), store)[1]

    first, _ = after("git commit -q --allow-empty -m second")
    kept = after("seq 100000 > large; git add large; git commit -q --amend -m large")
    later = [after("git commit -q --allow-empty -m small") for _ in range(5)]
    assert kept[0] == first
    assert all(layers[:2] == kept for layers in later)
    assert [len(layers) for layers in later] == [3, 4, 5, 6, 3]
