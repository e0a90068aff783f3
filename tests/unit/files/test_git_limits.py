"""A git that reads the bytes of others has a limit of memory and time, and does not outlive its caller."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from zenmesh.files import DirectoryError
from zenmesh.files.git import git

on_linux = pytest.mark.skipif(sys.platform != "linux", reason="other systems do not enforce it")


def fake_git(directory: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> int:
    """Put a script in the place of git. Return a pipe that the script and its children hold open while they live."""
    os.mkfifo(directory / "alive")
    (directory / "git").write_text(f"#!/bin/sh\nexec >'{directory}/alive'\n{script}\n")
    (directory / "git").chmod(0o755)
    monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
    return os.open(directory / "alive", os.O_RDONLY | os.O_NONBLOCK)


def wait_until_closed(pipe: int) -> None:
    os.set_blocking(pipe, True)
    with open(pipe, "rb") as file:
        file.read()


@on_linux
def test_many_small_allocations_hit_the_memory_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(git, "MAX_MEMORY", 16 << 20)
    (tmp_path / "old").write_bytes(b"id\n")
    (tmp_path / "new").write_bytes(b"\n" * 600_000)
    compare = "diff", "--no-index", "--numstat", "old", "new"
    with pytest.raises(git.OverLimit, match="16 MiB of memory"):
        git.run(tmp_path, *compare, codes=range(256), scratch=True)
    assert git.run(tmp_path, *compare, codes=(1,), scratch=True, size=32 << 20).stdout.startswith(b"600000\t1\t")


@pytest.mark.long
def test_a_busy_git_is_stopped(tmp_path, monkeypatch):
    monkeypatch.setattr(git, "MAX_CPU_S", 1)
    monkeypatch.setattr(git, "_PATIENCE", 100)
    pipe = fake_git(tmp_path, monkeypatch, "while :; do :; done")
    with pytest.raises(git.OverLimit, match="of CPU time"):
        git.run(tmp_path, scratch=True)
    wait_until_closed(pipe)


def test_a_git_that_hangs_is_stopped_with_its_children(tmp_path, monkeypatch):
    monkeypatch.setattr(git, "_PATIENCE", 0.01)
    pipe = fake_git(tmp_path, monkeypatch, "sleep 1000 & wait")
    with pytest.raises(git.OverLimit, match="seconds for these files"):
        git.run(tmp_path, scratch=True)
    wait_until_closed(pipe)


@pytest.mark.long
@on_linux
def test_git_ends_when_its_caller_is_killed(tmp_path, monkeypatch):
    pipe = fake_git(tmp_path, monkeypatch, "read line; kill -9 $PPID; exec sleep 1000")
    call = "import pathlib, zenmesh.files.git.git as git; git.run(pathlib.Path('/'), stdin=b'go', scratch=True)"
    assert subprocess.run([sys.executable, "-c", call], check=False).returncode == -9
    wait_until_closed(pipe)


def test_a_missing_git_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(DirectoryError, match="not installed"):
        git.run(tmp_path, "version", scratch=True)
