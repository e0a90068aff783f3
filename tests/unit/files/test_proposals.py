"""A commit of the lender's project goes to an agent, and its change comes back as one new branch. With real git."""

import os
from types import SimpleNamespace

import msgspec
import pytest

from lending.coding.projects.works_on import change_of
from tests.support.coding import repository
from tests.support.outcomes import mentions, raises
from tests.support.trees import MemoryChunks, exactly, sh, write
from zenmesh import files
from zenmesh.codes import code_in
from zenmesh.coding.change_requests.commit_packing import CommitPacker, packed_file
from zenmesh.coding.change_requests.kept_commits import MAX_KEPT
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.proposal import Proposal
from zenmesh.common.manifest import Kind
from zenmesh.files.borrower.combining import pack_writes
from zenmesh.files.git.base_tree import BaseTree
from zenmesh.files.git.commits import BASE, WORK, Commit, Version, Work, write_files
from zenmesh.files.git.returned import edits_of, tree_id
from zenmesh.files.git.sent_tree import SentTree
from zenmesh.files.trees.blobs import Blob
from zenmesh.files.trees.packer import Packer

FILES = {"app.py": "one\n", "lib/util.py": "util\n", "lib.txt": "beside\n", ".gitignore": ".env\n"}


class Store(MemoryChunks):
    puts = 0

    def __contains__(self, name):
        return name in self.chunks

    def put(self, chunk):
        self.puts += len(chunk)
        return super().put(chunk)


class Lent:
    """The branch `main` of a repository, unpacked into an agent's task directory."""

    def __init__(self, repo, task, hidden=()):
        self.repo, self.task, self.store, self.told = repo, task, Store(), []
        self.base = CommitPacker(repo, self.store, hidden).pack("main")
        self.baseline = files.receive(self.base, self.store, task, repo=True)

    def propose(self, script, checked=False):
        sh(self.task, script)
        result = files.pack_changes(self.task, self.store, self.baseline, self.told.append)
        tree = tree_id(self.base, edits_of(SentTree(self.base, self.store), result, self.store))
        return Proposal(self.base, result, self.store, self.told.append, tree if checked else None)

    def accept(self, proposal, name="change", request="Add two", **more):
        return proposal.make_branch(self.repo, name, request=request, asker="bob", review="ab" * 16, **more)


@pytest.fixture
def repo(tmp_path):
    return repository(tmp_path / "her repo", FILES)


def branches(repo):
    return sh(repo, "git for-each-ref '--format=%(refname:short)' refs/heads").split()


def test_agent_receives_only_the_commit_from_the_owners_repository(repo, tmp_path):
    write(repo, {"gone": "PRIVATE", "key": "PRIVATE", "notes/a": "PRIVATE", ".zenmeshignore": "notes/\n"})
    sh(repo, "ln -s app.py link; ln -s /etc/passwd out; chmod +x app.py; git add -A; git commit -qm PRIVATE")
    sh(repo, "git rm -q gone; git commit -qm PRIVATE; git remote add origin https://PRIVATE@example.org/x")
    sh(
        repo,
        "echo PRIVATE > app.py; git stash -q; git checkout -qb PRIVATE; echo PRIVATE >> lib.txt; git commit -qam x",
    )
    sh(repo, "echo PRIVATE | tee .env new app.py .git/hooks/pre-commit .git/info/exclude; git add new")
    lent = Lent(repo, tmp_path / "task", [repo / "key"])
    everything = b"".join(lent.store.chunks.values())
    assert b"PRIVATE" not in everything
    assert os.fsencode(tmp_path) not in everything
    wanted = [row for row in sh(repo, "git ls-tree -r main").splitlines() if not row.endswith(("\tkey", "\tnotes/a"))]
    assert sh(lent.task, "git ls-tree -r HEAD").splitlines() == wanted
    assert sh(lent.task, "git status --porcelain; git rev-list --all --count") == "1\n"


@pytest.mark.long
@pytest.mark.parametrize(("inert", "subject"), [(False, "Fix #1"), (True, "Fix #\u200b1")])
def test_messages_get_invisible_characters_only_for_a_pull_request(repo, tmp_path, inert, subject):
    lent = Lent(repo, tmp_path / "task")
    lent.accept(with_commits(lent, [("Fix #1", {"a": "a"})], {"a": "b"}), request="Fix #1", inert=inert)
    assert sh(repo, "git log --format=%s main..change").splitlines() == ["Update a" if inert else subject, subject]


@pytest.mark.long
def test_only_the_changed_part_of_a_later_commit_is_read(tmp_path):
    repo = repository(tmp_path / "large", {f"d{n % 40}/f{n}": f"{n}\n" * 200 for n in range(3000)})
    sh(repo, "ln -s /etc d0/out; git add -A; git commit -qm link")
    packer = CommitPacker(repo, store := Store())
    first, whole = packer.pack("main"), store.puts
    assert (packer.pack("main"), store.puts) == (first, whole)
    sh(repo, "echo more >> d7/f7; git commit -qam more")
    second = packer.pack("main")
    assert store.puts < 1.6 * whole
    assert second == CommitPacker(repo, Store()).pack("main")
    store.chunks.clear()  # as the node does with chunks that nobody has used
    assert packed_file(packer.pack("main"), store, "d7/f7").endswith(b"7\nmore\n")


@pytest.mark.long
def test_the_branch_is_the_diff_and_nothing_else_changes_or_runs(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    proposal = lent.propose(
        "echo hidden > between; git add -A; git commit -qm first; rm between; git mv lib/util.py lib/moved.py;"
        r"printf 'one\r\ntwo\r\n' > app.py; chmod +x app.py; printf '\0\1' > data; ln -s data link;"
        "echo '* filter=mark' > .gitattributes; echo x > .gitmodules; ln -s /etc out;"
        ": > .gitignore; echo x > .env"
    )
    mark = f"touch '{tmp_path}/ran'"
    start = sh(repo, "git rev-parse main").strip()
    sh(
        repo,
        "echo later > later; git add -A; git commit -qm later; echo staged > app.py; git add -A; echo x > app.py",
    )
    write(repo, {".gitattributes": "* filter=mark\n"})
    for hook in ("reference-transaction", "post-index-change", "post-commit"):
        write(repo, {f".git/hooks/{hook}": f"#!/bin/sh\n{mark}\n"})
    sh(repo, f'chmod +x .git/hooks/*; git config filter.mark.clean "{mark}; cat"; git config core.autocrlf true')
    before = exactly(repo)
    name, commit = lent.accept(proposal, request="Add two\x1b[2J\nSigned-off-by: alice")
    after = exactly(repo)
    assert not (tmp_path / "ran").exists()
    assert all(after[path][::2] == was[::2] for path, was in before.items())
    written = ".git/objects", ".git/refs/heads/change", ".git/refs/zenmesh", ".git/logs"
    assert all(path.startswith(written) for path in after.keys() - before)
    assert sh(repo, "git for-each-ref '--format=%(objectname)' refs/zenmesh").split() == [commit]
    assert sh(repo, f"git rev-parse {name} {name}^").split() == [commit, start]
    assert sh(repo, "git diff-tree -r -p --binary -M change^ change").encode() == proposal.diff()
    assert sh(repo, "git cat-file -s change:app.py") == "10\n"
    assert sorted(proposal.paths()) == [
        ".gitattributes",
        ".gitignore",
        "app.py",
        "data",
        "lib/moved.py",
        "lib/util.py",
        "link",
    ]
    assert {sentence.split()[0] for sentence in lent.told[:-1]} == {".env", ".gitmodules", "out"}
    assert lent.told[-1].startswith(".gitattributes converts")
    assert "--include" not in str(lent.told), "a review has no such option"
    assert proposal.lines() == (4, 2)
    shown = sh(repo, "git fsck --strict --no-dangling; git log -1 '--format=%an|%s|%(trailers)' change")
    assert shown == f"bob|Add two[2J|Requested-by: bob\nZenmesh-Review: {'ab' * 16}\n\n"


@pytest.mark.long
def test_line_endings_are_stored_as_git_add_would(repo, tmp_path):
    sh(repo, r"printf 'a\r\n' > old.txt; git add -A; git commit -qm old")
    write(
        repo, {".gitattributes": "* text=auto\n*.bat text eol=crlf\n*.raw -text\n", "a.bat": "a\n", "same.bat": "a\n"}
    )
    sh(repo, "git add -A; git commit -qm rules")
    lent = Lent(repo, tmp_path / "task")
    proposal = lent.propose(
        r"printf 'a\r\nb\r\n' | tee a.bat new.txt old.txt a.raw lib/a.cmd lib/a.txt; printf 'a\r\n' > same.bat;"
        r"printf '\0\r\n' > data; printf '*.cmd !text eol=crlf\n*.txt binary\n' > lib/.gitattributes"
    )
    lent.accept(proposal)
    assert sh(repo, "git diff-tree -r -p --binary -M main change").encode() == proposal.diff()
    assert "same.bat" not in proposal.paths()
    assert sh(repo, "git grep -l '\r' change").replace("change:", "").split() == [
        "a.raw",
        "data",
        "lib/a.txt",
        "old.txt",
    ]
    assert sh(repo, "git checkout -q change; git rm -rq --cached .; git reset -q; git status -s") == ""


@pytest.mark.long
@pytest.mark.parametrize("making", ["git clone -q --bare . ../other", "git worktree add -q --detach ../other"])
def test_a_bare_repository_and_a_worktree_get_a_branch(repo, tmp_path, making):
    sh(repo, making)
    lent = Lent(tmp_path / "other", tmp_path / "task")
    lent.accept(lent.propose("echo two >> app.py"))
    assert sh(lent.repo, "git show change:app.py") == "one\ntwo\n"


@pytest.mark.long
def test_repeated_request_finds_its_branch_under_any_name(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    _, commit = lent.accept(proposal := lent.propose("echo two >> app.py"))
    sh(repo, "git checkout -q change; git commit -q --allow-empty -m hers; git branch -m renamed")
    assert lent.accept(proposal, "second") == ("renamed", commit)
    assert branches(repo) == ["main", "renamed"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("main", "exists"),
        ("main/x", "conflicts with branch main"),
        ("a..b", "not a valid"),
        ("-f", "not a valid"),
        ("a//b", "not a valid"),
    ],
)
def test_no_existing_branch_is_moved(repo, tmp_path, name, why):
    lent, before = Lent(repo, tmp_path / "task"), sh(repo, "git for-each-ref")
    with pytest.raises(files.DirectoryError, match=why):
        lent.accept(lent.propose("echo two >> app.py"), name)
    assert sh(repo, "git for-each-ref") == before


@pytest.mark.long
def test_a_change_cannot_replace_what_the_agent_never_had(repo, tmp_path):
    write(repo, {"private/a": "a", ".zenmeshignore": "private/a\n"})
    sh(repo, f"git add -A; git update-index --add --cacheinfo 160000,{'1' * 40},sub; git commit -qm more")
    lent = Lent(repo, tmp_path / "task")
    assert lent.propose("echo x > sub").paths() == []
    with pytest.raises(files.DirectoryError, match="overwrite private/a"):
        lent.accept(lent.propose("echo x > private"))
    assert branches(repo) == ["main"]


@pytest.mark.long
def test_a_change_cannot_alter_the_file_that_an_unsent_link_reads_its_rules_from(repo, tmp_path):
    sh(repo, "echo '.*' > rules; ln -s rules .zenmeshignore; git add -A; git commit -qm more")
    lent = Lent(repo, tmp_path / "task")
    with raises(files.DirectoryError, ".zenmeshignore links to"):
        lent.accept(lent.propose("echo > rules"))


def test_ignore_rules_cannot_drop_the_check_unseen(repo, tmp_path):
    write(repo, {".zenmesh.toml": 'check = "false"', ".zenmeshignore": "/*\n!app.py\n"})
    sh(repo, "git add -A; git commit -qm more")
    with pytest.raises(files.DirectoryError, match="no check would run"):
        Lent(repo, tmp_path / "task")


def test_a_repository_that_is_gone_is_not_mistaken_for_the_one_around_it(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    proposal = lent.propose("echo two >> app.py")
    (repo / ".git").rename(tmp_path / ".git")
    with raises(files.DirectoryError, "not the root", "git repository"):
        lent.accept(proposal)
    assert b"+two" in proposal.diff()
    sh(repo, "git init -q")
    with pytest.raises(files.DirectoryError, match="no longer contains commit"):
        lent.accept(proposal)


def test_default_base_is_not_the_owners_current_branch(repo):
    sh(repo, "git checkout -qb private")
    assert OwnRepository(repo).default_branch() == "main"
    sh(repo, "git branch -q dev; git symbolic-ref refs/remotes/origin/HEAD refs/remotes/origin/dev")
    assert OwnRepository(repo).default_branch() == "dev"
    with pytest.raises(files.DirectoryError, match="has no branch main~0"):
        OwnRepository(repo).tip("main~0")


def test_proposal_reports_what_its_check_did_not_cover(repo, tmp_path):
    write(repo, {".gitattributes": "* text=auto\n"})
    sh(repo, "git add -A; git commit -qm rules")
    lent = Lent(repo, tmp_path / "task")
    lent.propose("echo two >> app.py", checked=True)
    assert lent.told == []
    lent.propose(r"printf 'beside\r\n' > lib.txt; echo x > .gitmodules", checked=True)
    assert code_in(lent.told[-1]) == "unchecked"
    assert mentions(lent.told[-1], "with .gitmodules;", "different version of lib.txt")


def with_commits(lent, commits, final, **options):
    """Return the proposal of a result with the files `final`. Each commit is its message, files and parents."""
    data, made = {}, []
    for number, (message, texts, *parents) in enumerate(commits):
        names = {path: f"blob-{text.encode().hex()}" for path, text in texts.items() if text}
        data |= {name: [texts[path].encode()] for path, name in names.items()}
        changes = tuple(Version(path, "100644", names[path]) if path in names else Version(path) for path in texts)
        above = [f"{one:040}" if one >= 0 else BASE for one in parents or [number - 1]]
        made.append(Commit(f"{number:040}", tuple(above), "alice <a@example.org> 0 +0000", "", message, changes))
    data[WORK] = [msgspec.json.encode(Work(tuple(made), made[-1].id))]
    packer, writes = (
        Packer(lent.store),
        {path.encode(): Blob.of(Kind.FILE, text.encode()) for path, text in final.items()},
    )
    pack_writes(packer, writes, BaseTree(lent.base, lent.store))
    result = packer.finish(git=write_files(data, lent.store))
    return Proposal(lent.base, result, lent.store, lent.told.append, **options)


@pytest.mark.long
def test_branch_keeps_the_commits_and_a_repeated_request_finds_it(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    commits = [("Add a\n\nBecause.", {"a": "a"}), ("Add b", {"b": "b"}, -1), ("Merge", {"b": "b"}, 0, 1)]
    made = lent.accept(proposal := with_commits(lent, commits, {"a": "a", "b": "b"}))
    assert sh(repo, "git log '--format=%an %s' --topo-order main..change") == "bob Merge\nbob Add b\nbob Add a\n"
    assert sh(repo, "git log -1 --format=%b change^") == "Because.\n\nRequested-by: bob\n\n"
    assert sh(repo, "git diff-tree -r -p --binary -M main change").encode() == proposal.diff()
    assert (lent.accept(proposal, "second"), branches(repo), lent.told) == (made, ["change", "main"], [])


@pytest.mark.long
def test_commits_cannot_introduce_unreviewed_changes(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    commits = [("First", {"app.py": "draft\n", "between": "HIDDEN"}), ("Tidy", {"between": None, ".env": "HIDDEN"})]
    lent.accept(proposal := with_commits(lent, commits, {"app.py": "two\n"}))
    assert sh(repo, "git log --format=%s main..change") == "Add two\nFirst\n"
    assert "HIDDEN" not in sh(repo, "git log -p change")
    assert sh(repo, "git diff-tree -r -p --binary -M main change").encode() == proposal.diff()
    assert [b"+draft" in diff for _, diff in proposal.commit_diffs()] == [True]
    assert lent.told[0].endswith("not in the diff: .env, between")
    assert "earlier versions of app.py" in lent.told[1]


@pytest.mark.long
def test_commit_message_cannot_forge_a_trailer(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    lines = ["Signed-off-by: alice", " co-authored-by : x", "Zenmesh-Review: 1", "---", f"# {'-' * 24} >8 {'-' * 24}"]
    message = "\n".join(["Fix: it\x1b[2J", "", "Change-Id: 1", *lines, "diff --git a/x b/x"])
    lent.accept(proposal := with_commits(lent, [(message, {"a": "a"})], {"a": "a"}))
    assert proposal.commits[0].message.splitlines()[:8] == [
        "Fix: it[2J",
        "",
        "Change-Id: 1",
        *(f"> {one}" for one in lines),
    ]
    trailers = sh(repo, "git log -1 --format=%B change | git interpret-trailers --parse")
    assert trailers == f"Requested-by: bob\nZenmesh-Review: {'ab' * 16}\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("commits", "options", "why"),
    [
        ([("First", {"a": "a"}, 7)], {}, "not based on the task's starting commit"),
        ([("Empty", {})] * (MAX_KEPT + 1), {}, "too many"),
        ([("First", {"a": "draft"})], {"with_commits": False}, ""),  # a review that an older node has stored
    ],
)
def test_commits_that_cannot_have_been_reviewed_are_squashed(repo, tmp_path, commits, options, why):
    lent = Lent(repo, tmp_path / "task")
    lent.accept(with_commits(lent, commits, {"a": "a"}, **options))
    assert sh(repo, "git log --format=%s main..change; git show change:a") == "Add two\na"
    assert [why in one for one in lent.told] == [True] * bool(why)


def test_a_review_names_the_files_that_a_checkout_converts(repo, tmp_path):
    write(repo, {".gitattributes": "*.bin filter=lfs\n*.rc working-tree-encoding=UTF-16\n"})
    sh(repo, "git add -A; git commit -qm rules")
    (lent := Lent(repo, tmp_path / "task")).propose("echo new | tee a.bin lib/a.rc app.py")
    (warning,) = lent.told
    assert mentions(warning, ".gitattributes", "converts a.bin, lib/a.rc on")


@pytest.mark.long
def test_truncated_diff_lists_the_omitted_files(repo, tmp_path):
    lent = Lent(repo, tmp_path / "task")
    sh(lent.task, "echo two >> app.py; seq 40000 > long; echo hidden > start.sh")
    result = files.pack_changes(lent.task, lent.store, lent.baseline, print)
    change = change_of(SimpleNamespace(files=lent.base, project=None), result, lent.store, print)
    assert change.cut
    assert mentions(change.missing, "truncated", "of long, start.sh")
