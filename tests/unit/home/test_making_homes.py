"""A home is made completely or not at all. The next `init` replaces one that a full disk or a kill interrupted."""

from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from bootstrap.home.home import FORMAT, Home, HomeInUse
from bootstrap.identity.founding import found_home
from mesh.storage.files import PosixFileSystem
from tests.support.outcomes import raises
from wire.errors import ConfigError, DiskFull


class Killed(BaseException):
    """Simulates a killed process."""


def make(path: Path) -> Home:
    return found_home(path, "alpha", "demo", "lan", [])


@pytest.mark.parametrize("end", [OSError(errno.ENOSPC, "No space left on device"), Killed()], ids=["full", "killed"])
def test_interrupted_creation_is_completed_by_the_next_attempt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, end: BaseException
) -> None:
    write, path, cuts = PosixFileSystem.write, tmp_path / "home", 0
    while True:
        left = cuts

        def scarce(fs: PosixFileSystem, handle: int, data: bytes) -> None:
            nonlocal left
            if left == 0:
                write(fs, handle, data[: len(data) // 2])
                raise end
            left -= 1
            write(fs, handle, data)

        with monkeypatch.context() as patched:
            patched.setattr(PosixFileSystem, "write", scarce)
            try:
                make(path)
                break
            except (DiskFull, Killed):
                cuts += 1
        if (path / "format").exists():
            with pytest.raises(ConfigError, match="`zenmesh init` was interrupted"):
                Home.open(path)
    assert cuts > 5
    assert Home.open(path).format == FORMAT


def test_unrelated_files_are_not_mistaken_for_a_partial_home(tmp_path: Path) -> None:
    for name, text in (("notes.txt", "mine"), ("format", "of something else"), (".notes.tmp", "")):
        place = tmp_path / name.strip(".")
        place.mkdir()
        (place / name).write_text(text)
        with raises(ConfigError, "new or empty", value="not empty"):
            make(place)
        assert os.listdir(place) == [name]
    home = make(tmp_path / "home")
    with raises(ConfigError, "new or empty", value="not empty"):
        make(home.path)
    assert Home.open(home.path) == home


def test_home_being_created_is_not_touched(tmp_path: Path) -> None:
    home = Home(tmp_path)
    with home.lock():
        with pytest.raises(HomeInUse):
            make(tmp_path)
        home.mark_format(0)
        with pytest.raises(HomeInUse):
            make(tmp_path)
    assert make(tmp_path).format == FORMAT
