"""A task on the lender's project starts from the lender's base and the accepted changes it needs. Uses real git."""

import pytest

from tests.support.coding import repository
from tests.support.outcomes import raises
from tests.support.trees import sh
from tests.unit.files.test_proposals import Store
from zenmesh.coding.change_requests.commit_packing import CommitPacker, packed_file
from zenmesh.coding.change_requests.own_repository import OwnRepository
from zenmesh.coding.change_requests.starting import AcceptedChange, has_moved, lacking, merged
from zenmesh.files.trees.errors import UnusableChange

MOVE = "echo later > other; git add -A; git commit -qm later"
SQUASH = "git merge -q --squash {}; git commit -qm squashed"


@pytest.fixture
def repo(tmp_path):
    return repository(tmp_path / "api", {"fields": "id\n", "long": "".join(f"{n}\n" for n in range(20))})


def accepted(repo, name, script, start="main"):
    review, start = name.encode().hex(), sh(repo, f"git rev-parse {start}").strip()
    sh(repo, f"git checkout -qb {name} {start}; {script}; git add -A")
    sh(repo, f"git commit -qm {name} -m 'Zenmesh-Review: {review}'; git checkout -q main")
    return AcceptedChange(review, name, sh(repo, f"git rev-parse {name}").strip(), start)


def start_of(repo, *changes):
    own = OwnRepository(repo)
    return merged(own, own.tip("main"), lacking(own, own.tip("main"), changes))


def test_a_chain_starts_from_its_last_commit(repo):
    first = accepted(repo, "one", "echo currency >> fields")._replace(start="")  # as older nodes stored it
    second = accepted(repo, "two", "echo total >> fields", "one")
    sh(repo, "git checkout -q two; echo PRIVATE > hers; git add -A; git commit -qm hers; git checkout -q main")
    assert start_of(repo, first, second) == second.commit


@pytest.mark.matrix
@pytest.mark.parametrize(
    "landing",
    [
        "git merge -q --no-ff one -m merged",
        f"{MOVE}; git cherry-pick one",
        SQUASH.format("one"),
        "git merge -q --squash one; echo edited > fields; git commit -qa --no-edit",
    ],
)
def test_a_change_that_has_landed_is_not_merged_again(repo, landing):
    change = accepted(repo, "one", "echo currency >> fields; echo x > new")
    sh(repo, f"{landing}; git branch -qD one; git rm -q new; echo hers > fields; git commit -qam hers")
    assert start_of(repo, change) == OwnRepository(repo).tip("main")


@pytest.mark.long
@pytest.mark.parametrize("squashed", ["one", "two"])
def test_chain_continues_after_a_squash(repo, squashed):
    first = accepted(repo, "one", "echo cur >> fields")
    second = accepted(repo, "two", "sed -i s/cur/currency/ fields", "one")
    sh(repo, f"{MOVE}; {SQUASH.format(squashed)}")
    assert (
        sh(repo, f"git show {(start := start_of(repo, first, second))}:fields {start}:other")
        == "id\ncurrency\nlater\n"
    )


@pytest.mark.long
def test_parallel_changes_and_a_moved_base_are_merged_as_by_git(repo):
    changes = accepted(repo, "one", "sed -i s/^1$/one/ long"), accepted(repo, "two", "sed -i s/^18$/two/ long")
    sh(repo, "git mv long moved; git commit -qam moved")
    refs, start = sh(repo, "git for-each-ref"), start_of(repo, *changes)
    assert (start_of(repo, *changes), sh(repo, "git for-each-ref")) == (start, refs)
    own = OwnRepository(repo)
    assert not has_moved(own, own.tip("main"), start)
    sh(repo, "git merge -q one -m one; git merge -q two -m two")
    assert own.tree_of("main") == own.tree_of(start)
    assert not has_moved(own, own.tip("main"), start)
    sh(repo, MOVE)
    assert has_moved(own, own.tip("main"), start)


@pytest.mark.long
def test_a_conflict_lasts_until_the_owner_has_merged(repo):
    changes = accepted(repo, "one", "echo a >> fields"), accepted(repo, "two", "echo b >> fields")
    with raises(UnusableChange, "change two", "conflicts", "in fields"):
        start_of(repo, *changes)
    sh(repo, "git merge -q one; git merge -q -s ours two -m two")
    assert start_of(repo, *changes) == OwnRepository(repo).tip("main")


@pytest.mark.matrix
@pytest.mark.parametrize("then", [":", "git reflog expire --expire=now --all; git gc -q --prune=now"])
def test_deleted_branch_is_not_restored(repo, then):
    change = accepted(repo, "one", "echo currency >> fields")
    sh(repo, f"git branch -qD one; {then}")
    with pytest.raises(UnusableChange, match="has deleted that branch"):
        start_of(repo, change)


@pytest.mark.long
def test_a_commit_that_the_base_has_dropped_stays_out(repo):
    sh(repo, "echo PRIVATE > key; git add -A; git commit -qm slip")
    change = accepted(repo, "one", "echo currency >> fields")
    sh(repo, "git reset -q --hard HEAD^")
    assert sh(repo, f"git ls-tree --name-only {start_of(repo, change)}").split() == ["fields", "long"]


@pytest.mark.long
def test_a_file_that_the_owner_has_withdrawn_stays_out(repo):
    sh(
        repo,
        "touch rules; ln -s rules .zenmeshignore; echo key > rules; echo PRIVATE > key; git add -A; git commit -qm a",
    )
    change = accepted(repo, "one", "echo currency >> fields; echo other > rules")
    packer = CommitPacker(repo, store := Store())
    root = packer.pack_commit(start_of(repo, change), OwnRepository(repo).tip("main"))
    assert (packed_file(root, store, "fields"), packer.withheld) == (b"id\ncurrency\n", [b"key"])
    assert b"PRIVATE" not in b"".join(store.chunks.values())


@pytest.mark.long
def test_owners_edits_of_a_withdrawn_file_do_not_follow_a_rename(repo):
    change = accepted(repo, "one", "git mv long public")
    sh(repo, "echo PRIVATE >> long; echo long > .zenmeshignore; git add -A; git commit -qm private")
    with pytest.raises(UnusableChange, match="conflicts with the base"):
        start_of(repo, change)
