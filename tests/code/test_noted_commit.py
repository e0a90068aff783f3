"""`zenmesh version` names the commit of its source, in whichever form that came."""

import runpy
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.installing import ROOT, run

SOURCE = ".gitattributes README.md pyproject.toml packaging/note_commit.py bootstrap/version.py"


def committed(folder: Path) -> str:
    """Make a folder a repository, and return its commit."""
    git = "git", "-C", folder, "-c", "user.name=test", "-c", "user.email=test@example.org"
    for step in ("init", "add .", "commit --allow-empty --message first"):
        run(*git, *step.split())
    return run(*git, "rev-parse", "HEAD").strip()


def commit_in(folder: Path) -> str | None:
    return runpy.run_path(str(folder / "bootstrap/version.py"))["commit"]()


@pytest.fixture
def source(tmp_path: Path) -> Path:
    """The files that note the commit, inside another repository."""
    committed(tmp_path)
    source = tmp_path / "source"
    for name in SOURCE.split():
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)
    (source / "bootstrap/commit.txt").write_text("$Format:%H$\n")  # this tree may be an archive itself
    return source


def test_commit_of_another_repository_is_never_recorded(source: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert commit_in(source) is None
    head = committed(source)
    monkeypatch.setenv("GIT_DIR", str(source.parent / ".git"))
    assert commit_in(source) == head[:12]


def test_an_archive_names_its_commit(source: Path, tmp_path: Path) -> None:
    head = committed(source)
    run("git", "-C", source, "archive", "--output", tmp_path / "source.zip", "HEAD")
    shutil.unpack_archive(tmp_path / "source.zip", tmp_path / "unpacked")
    assert commit_in(tmp_path / "unpacked") == head


@pytest.mark.long
def test_wheel_records_its_commit_and_uncommitted_changes(source: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    head = committed(source)
    (source / "README.md").write_text("changed")
    monkeypatch.chdir(source)
    run(sys.executable, "-m", "hatchling", "build", "--target", "wheel")
    shutil.unpack_archive(next(source.glob("dist/*.whl")), "installed", "zip")
    assert commit_in(source / "installed") == f"{head[:12]}-dirty"
