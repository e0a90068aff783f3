"""A pool's commit is reported, and a pool that follows its remote moves nothing of its owner."""

import subprocess

import pytest
import trio

from lending.coding.projects.followed import FollowedFiles
from lending.coding.projects.project_watch import ProjectWatch, fetch
from lending.protocol.effects.agent_io import Pool
from lending.storage.chunks import ChunkStore
from tests.support.agents import bubblewrap, shell, working
from tests.support.trees import write
from zenmesh.common.project_names import default_name, full_name
from zenmesh.errors import Rejected, UsageError
from zenmesh.files import DirectoryError


def git(top, *arguments):
    command = "git", "-C", top, "-c", "user.name=A", "-c", "user.email=a@example.org", *arguments
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def commit(top, text):
    (top / "routes").write_text(text)
    git(top, "add", "-A")
    git(top, "commit", "-qm", text)
    return git(top, "rev-parse", "HEAD")


@pytest.fixture
def remote(tmp_path):
    git(tmp_path, "init", "-qb", "main", "remote")
    commit(tmp_path / "remote", "first")
    return tmp_path / "remote"


def seen(pool):
    reports = []
    trio.run(ProjectWatch(pool, reports.append).look)
    return [report.commit for report in reports]


@pytest.mark.matrix
@pytest.mark.parametrize(("local", "base"), [("main", "main"), ("trunk", "trunk"), ("main", "origin/main")])
def test_a_fetch_follows_the_remote_and_moves_no_branch_or_file(remote, tmp_path, local, base):
    git(tmp_path, "clone", "-q", "remote", own := tmp_path / "api")
    git(own, "branch", "-m", local)
    commit(own, "not pushed")
    pool = Pool(type="api", command=("sh",), works_on=str(own), base=base, follow=True, project="api")
    before = git(own, "for-each-ref")
    commit(remote, "second")
    git(remote, "tag", "v2")
    fetch(pool)
    git(remote, "reset", "-q", "--hard", "HEAD^")
    rewritten = commit(remote, "third")
    fetch(pool)
    assert seen(pool) == [rewritten]
    assert git(own, "for-each-ref", "refs/heads", "refs/remotes", "refs/tags") == before
    assert (own / "routes").read_text() == "not pushed"
    assert not (own / ".git/FETCH_HEAD").exists()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["--no-bare", "--bare"])
def test_project_that_follows_its_remote_has_the_remotes_files(remote, tmp_path, monkeypatch, kind):
    git(tmp_path, "clone", "-q", kind, "remote", own := tmp_path / "api")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    write(tmp_path, {"zenmesh/settings.toml": 'exclude = ["*.csv"]', "api/draft": "not committed"})
    pool = Pool(type="api", command=("sh",), knows=str(own), follow=True, project="api")
    followed = FollowedFiles(pool, ChunkStore(tmp_path / "chunks"), (), tmp_path / "followed")
    (copy := tmp_path / "copy").mkdir()
    write(remote, {"old/a": "a", "users.csv": "private", "prices": "private", ".zenmeshignore": "prices"})
    for text, names in ("second", {"old"}), ("third", set()):
        newest = commit(remote, text)
        fetch(pool)
        assert [followed.update_copy(copy)] == seen(pool) == [newest]
        assert (copy / "routes").read_text() == text
        assert {path.name for path in copy.iterdir()} == {"routes", ".zenmeshignore", *names}
        git(remote, "rm", "-rq", "--ignore-unmatch", "old")


@pytest.mark.long
@pytest.mark.sandbox
async def test_a_run_reports_the_commit_of_the_files_that_it_got(remote, tmp_path):
    git(tmp_path, "clone", "-q", "remote", own := tmp_path / "api")
    newest = commit(remote, "second")
    fetch(pool := shell(closed=True, knows=str(own), follow=True, project="api"))
    async with working(tmp_path, pool, sandbox=bubblewrap()) as driver:
        ended = await driver.script("cat /knows/routes")
    assert (ended.error, ended.value, ended.commit) == ("", b'"second"', newest)


def test_a_repository_without_a_remote_cannot_be_followed(remote):
    with pytest.raises(DirectoryError, match="no remote"):
        fetch(Pool(type="api", command=("sh",), works_on=str(remote), follow=True))


def test_known_working_tree_reports_that_it_differs_from_its_commit(remote):
    pool, head = Pool(type="api", command=("sh",), knows=str(remote)), git(remote, "rev-parse", "HEAD")
    assert seen(pool) == [head]
    (remote / "draft").touch()
    assert seen(pool) == [f"{head}-dirty"]


def test_project_names_are_derived_from_paths_and_resolved():
    paths = "/srv/api.git", "~/api/", "/srv/api/.git", "/srv/my shop", "/srv/注文"
    assert list(map(default_name, paths)) == ["api", "api", "api", "my-shop", "project"]
    offered = "alice/api", "alice/web", "carol/api"
    assert [full_name(name, offered) for name in ("web", "carol/api")] == ["alice/web", "carol/api"]
    with pytest.raises(UsageError, match="alice/api, carol/api"):
        full_name("api", offered)
    with pytest.raises(Rejected, match="available projects: alice/api"):
        full_name("carol/web", offered)
