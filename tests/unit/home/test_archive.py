"""An exported home has all that the node needs, and includes the root key only on request."""

from __future__ import annotations

import errno
import os
import tarfile
from pathlib import Path

import pytest

from bootstrap.home.archive import export_home, restore_home
from bootstrap.home.home import Home, HomeInUse, copy_home
from bootstrap.home.keyfiles import NODE, ROOT, read_key
from tests.support.homes import KEYS, make_home
from wire.errors import ConfigError, StoreError


@pytest.fixture
def home(tmp_path: Path) -> Home:
    return make_home(tmp_path / "alpha")


def there_and_back(home: Home, *, with_root_key: bool = False) -> Home:
    file = home.path.with_name("alpha.tar")
    export_home(home, file, with_root_key=with_root_key)
    return restore_home(file, home.path.with_name("back"))


def files_with_secret(directory: Path) -> list[str]:
    """The files that hold the root key, in whatever encoding."""
    secret = KEYS[ROOT].seed.hex().encode()
    files = [path for path in directory.rglob("*") if path.is_file()]
    return sorted(path.name for path in files if secret in path.read_bytes().replace(b"\0", b""))


def copies_of_the_root_key(home: Home) -> None:
    key = home.keys / ROOT.file
    (home.keys / "root.key~").write_bytes(key.read_bytes())
    (home.keys / "root (copy).key").write_bytes(key.read_bytes().replace(b"\n", b"\r\n"))
    (home.path / "from-notepad.txt").write_bytes(key.read_text().encode("utf-16"))


def test_no_copy_of_the_root_key_is_exported_unless_asked_for(home: Home) -> None:
    copies_of_the_root_key(home)
    assert len(files_with_secret(home.path)) == 4
    assert files_with_secret(there_and_back(home).path) == []


def test_root_key_is_restored_if_it_was_exported(home: Home) -> None:
    assert read_key(there_and_back(home, with_root_key=True).keys, ROOT).seed == KEYS[ROOT].seed


def test_no_copy_of_the_root_key_goes_beside_a_migrated_home(home: Home) -> None:
    copies_of_the_root_key(home)
    copy = home.path.with_name("alpha.format-1")
    copy_home(home.path, copy)
    assert files_with_secret(copy) == []
    assert read_key(copy / "keys", NODE).seed == KEYS[NODE].seed


def test_files_stored_elsewhere_are_exported_with_the_home(home: Home, tmp_path: Path) -> None:
    """Keys may be on an encrypted disk, and the configuration may be stored with other files."""
    for part in (home.keys, home.config_file):
        part.rename(tmp_path / part.name)
        part.symlink_to(tmp_path / part.name)
    restored = there_and_back(home)
    assert read_key(restored.keys, NODE).seed == KEYS[NODE].seed
    assert restored.config().swarm == "alpha"
    assert not restored.keys.is_symlink()


def test_agent_programs_are_restored_unchanged(home: Home) -> None:
    tools = home.agents / "tools"
    tools.mkdir()
    (tools / "count: all.sh").touch()
    with pytest.raises(ConfigError, match="rename the file"):
        there_and_back(home)
    (tools / "count: all.sh").rename(tools / "count.sh")
    (tools / "count.sh").write_text("#!/bin/sh\nwc -w\n")
    (tools / "count.sh").chmod(0o755)
    (tools / ".env").write_text("LANG=C\n")
    (tools / "python").symlink_to("/usr/bin/python3")
    (tools / "lib").mkdir()
    (tools / "lib64").symlink_to("lib")
    (tools / "lib" / "10:30.txt").touch()
    restored = there_and_back(home).agents / "tools"
    assert sorted(os.listdir(restored)) == [".env", "count.sh", "lib", "lib64", "python"]
    assert (restored / "count.sh").stat().st_mode & 0o777 == 0o700
    assert (restored / ".env").stat().st_mode & 0o777 == 0o600
    assert os.readlink(restored / "python") == "/usr/bin/python3"
    assert os.listdir(restored / "lib64") == ["10:30.txt"]


def test_editor_and_desktop_leftovers_are_not_exported(home: Home) -> None:
    for name in (".DS_Store", "keys/._node.key", "state/.journal.swp", "older.tar"):
        (home.path / name).touch()
    (home.path / "lost+found").mkdir()
    restored = there_and_back(home)
    assert {path.name for path in home.path.rglob("*")} - {path.name for path in restored.path.rglob("*")} == {
        *(".DS_Store", "._node.key", ".journal.swp", "older.tar", "lost+found"),
        *(ROOT.file, "agents"),  # an empty directory is made when it is needed
    }


@pytest.mark.parametrize("ran_before", [True, False])
def test_home_can_be_exported_from_a_read_only_disk(
    home: Home, ran_before: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The system remounts a failing disk read-only. A running node is still detected there."""
    opened = os.open

    def read_only(path: Path, flags: int, *mode: int, **within: int) -> int:
        if path == home.lock_file and flags & os.O_RDWR:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        return opened(path, flags, *mode, **within)

    if not ran_before:
        home.lock_file.unlink()
    monkeypatch.setattr(os, "open", read_only)
    with home.lock(), pytest.raises(HomeInUse):
        there_and_back(home)
    assert read_key(there_and_back(home).keys, NODE).seed == KEYS[NODE].seed


def test_an_archive_writes_nothing_through_a_link(home: Home, tmp_path: Path) -> None:
    """An untrusted archive may name a link first, and then a file behind it."""
    outside = tmp_path / "outside"
    outside.mkdir()
    with tarfile.open(tmp_path / "bad.tar", "w") as archive:
        link = tarfile.TarInfo("agents/way")
        link.type, link.linkname = tarfile.SYMTYPE, str(outside)
        archive.addfile(link)
        archive.addfile(tarfile.TarInfo("agents/way/out"))
    with pytest.raises(StoreError, match="way"):
        restore_home(tmp_path / "bad.tar", tmp_path / "back")
    assert os.listdir(outside) == []
    assert not (tmp_path / "back").exists()
