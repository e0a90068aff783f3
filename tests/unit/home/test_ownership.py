"""Commands that root runs on another user's home, as with `sudo`, keep that user's ownership."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from bootstrap.home.archive import export_home, restore_home
from bootstrap.home.home import Home, copy_home
from bootstrap.home.keyfiles import queen, write_key
from bootstrap.home.ownership import chown_to_node_user, chown_to_parent_owner
from frontends.cli.maintenance.doctor_checks import State, examine
from tests.support.homes import KEYS, SETTINGS, make_home
from wire.keys import SigningKey

USER = 4321  # nobody has this number


def owners(*places: Path) -> set[int]:
    """The owners of all files in `places`."""
    return {path.lstat().st_uid for place in places for path in (place, *place.rglob("*"))}


@pytest.fixture
def theirs(tmp_path: Path) -> Path:
    place = tmp_path / "theirs"
    place.mkdir()
    os.chown(place, USER, USER)
    return place


@pytest.mark.root
def test_files_created_by_root_belong_to_the_homes_user(theirs: Path, tmp_path: Path) -> None:
    home = Home.create(theirs / "alpha", SETTINGS, KEYS)
    assert owners(home.path) == {USER}
    precious = tmp_path / "precious"
    precious.touch()
    (home.path / "link").symlink_to(precious)
    (home.path / "name").hardlink_to(precious)
    with home.lock():
        write_key(home.keys, queen(1), SigningKey(b"1" * 32))
        (home.agents / "work").mkdir()
        (home.agents / "work" / "log").touch()
    assert owners(home.keys, home.agents, home.state) == {USER}
    assert precious.stat().st_uid == 0, "a name in the home does not make it theirs"


def test_root_without_chown_permission_keeps_ownership(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Root may be unable to chown, as in a container without capabilities that writes to a host directory."""

    def refuse(*_: object, **__: object) -> None:
        raise PermissionError

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", refuse)
    monkeypatch.setattr(os, "fchown", refuse)
    theirs = os.stat_result((0o40700, 0, 0, 2, USER, USER, 0, 0, 0, 0))
    monkeypatch.setattr("bootstrap.home.ownership.Path.stat", lambda path, **_: theirs)
    chown_to_parent_owner(tmp_path)
    chown_to_node_user(tmp_path)


def test_home_can_be_moved_while_its_process_runs(tmp_path: Path) -> None:
    home = make_home(tmp_path / "alpha")
    with home.lock():
        home.path.rename(tmp_path / "moved")
    assert not home.path.exists()


@pytest.mark.root
def test_a_home_that_root_restores_or_copies_belongs_to_its_user(theirs: Path, tmp_path: Path) -> None:
    home = make_home(tmp_path / "alpha")
    assert owners(home.path) == {0}
    export_home(home, tmp_path / "a.tar")
    assert owners(restore_home(tmp_path / "a.tar", theirs / "back").path) == {USER}
    copy_home(theirs / "back", theirs / "copy")
    assert owners(theirs / "copy") == {USER}


def test_the_doctor_finds_what_its_user_cannot_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = Home.create(tmp_path / "alpha", SETTINGS, KEYS)
    monkeypatch.setattr(os, "access", lambda path, mode: "node.key" not in str(path))
    assert "files" not in [check.name for check in examine(home.path)], "its own files may be read-only"
    monkeypatch.setattr(os, "geteuid", lambda: USER)
    check = next(check for check in examine(home.path) if check.name == "files")
    assert check.state is State.FAILED
    assert str(home.keys / "node.key") in check.found
    assert f"sudo chown -R {USER} {home.path}" in check.advice
