"""A home can be the top of an ordinary volume, as a file system, Ansible or Kubernetes prepares it."""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from bootstrap.home import config_edit
from bootstrap.home.archive import ARCHIVED_CONFIG, export_home, restore_home
from bootstrap.home.config_edit import editing
from bootstrap.home.home import FORMAT, Home
from bootstrap.home.keyfiles import NODE, read_key
from bootstrap.home.ownership import inaccessible_files
from bootstrap.home.relay_directory import RelayDirectory
from bootstrap.home.socket_path import find_socket, prepare_socket
from bootstrap.identity.founding import found_home
from mesh.storage.files import PosixFileSystem
from tests.support.homes import KEYS, SETTINGS, make_home
from tests.support.outcomes import raises
from wire.errors import ConfigError

USER = 4321  # nobody has this number
SHARED = "# for all machines\nmdns = false\n"
Make = Callable[[Path], Home]


class Killed(BaseException):
    """Simulates a killed process."""


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (tmp_path / "volume" / "lost+found").mkdir(parents=True)
    return tmp_path / "volume"


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    export_home(make_home(tmp_path / "original"), tmp_path / "alpha.tar")
    return tmp_path / "alpha.tar"


@pytest.fixture(params=["init", "restore"])
def make(request: pytest.FixtureRequest, archive: Path) -> Make:
    """Each way to make the home of the swarm alpha."""
    if request.param == "init":
        return lambda path: Home.create(path, SETTINGS, KEYS)
    return lambda path: restore_home(archive, path)


def mount(volume: Path) -> None:
    """Change the modes as the kubelet does for `fsGroup`."""
    for path in (volume, *volume.rglob("*")):
        if not path.is_symlink():
            path.chmod(path.stat().st_mode | (0o2770 if path.is_dir() else 0o660))


def is_private(path: Path) -> bool:
    return not path.stat().st_mode & 0o077


def test_home_is_created_in_place_beside_existing_volume_contents(volume: Path, make: Make) -> None:
    before = volume.stat().st_ino  # a mount point cannot be replaced
    home = Home.open(make(volume).path)
    assert read_key(home.keys, NODE).seed == KEYS[NODE].seed
    assert volume.stat().st_ino == before
    assert (volume / "lost+found").is_dir()
    assert is_private(volume)


@pytest.mark.matrix
@pytest.mark.parametrize("linked", [False, True], ids=["file", "link"])
def test_existing_config_is_used_and_never_written(volume: Path, make: Make, linked: bool) -> None:
    file = volume.with_name("shared.toml") if linked else volume / "config.toml"
    file.write_text(SHARED)
    file.chmod(0o444)
    if linked:
        (volume / "config.toml").symlink_to(file)
    before = file.stat()
    home = Home.open(make(volume).path)
    assert (home.config().swarm, home.config().mdns) == ("alpha", False)
    assert (file.read_text(), file.stat().st_ino, file.stat().st_mode) == (SHARED, before.st_ino, before.st_mode)
    assert (volume / ARCHIVED_CONFIG).exists() == home.restored
    with editing(home.config_file) as edited:
        assert edited.checked() == home.config()


def test_the_config_takes_precedence_over_the_first_options(volume: Path) -> None:
    (volume / "config.toml").write_text('profile = "wan"\n')
    home = found_home(volume, "alpha", "demo", "lan", [], mdns=False)
    assert (home.config().profile, home.config().mdns) == ("wan", False)
    (volume / "config.toml").write_text("mdns = true\n")
    assert (home.config().swarm, home.config().profile, home.config().mdns) == ("alpha", "lan", True)


@pytest.mark.parametrize(
    ("text", "error"), [('swarm = "beta"', "sets this field to 'beta'"), ("mnds = true", "did you mean mdns")]
)
def test_incompatible_config_leaves_the_volume_unchanged(volume: Path, make: Make, text: str, error: str) -> None:
    (volume / "config.toml").write_text(text)
    with pytest.raises(ConfigError, match=error):
        make(volume)
    assert sorted(os.listdir(volume)) == ["config.toml", "lost+found"]


@pytest.mark.matrix
def test_a_kill_at_any_rename_keeps_the_config_and_allows_another_try(
    volume: Path, make: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    (volume / "config.toml").write_text(SHARED)
    rename, kills, left = PosixFileSystem.rename, 0, 0

    def mortal(fs: PosixFileSystem, old: Path, new: Path) -> None:
        nonlocal left
        left -= 1
        if left < 0:
            raise Killed
        rename(fs, old, new)

    monkeypatch.setattr(PosixFileSystem, "rename", mortal)
    while True:
        left = kills
        try:
            make(volume)
            break
        except Killed:
            kills += 1
    assert kills > 5
    assert Home.open(volume).format == FORMAT
    assert (volume / "config.toml").read_text() == SHARED


def test_a_directory_with_other_files_is_refused_without_the_advice_to_use_it(volume: Path, make: Make) -> None:
    (volume / "notes.txt").touch()
    for attempt in (make, Home.open):
        with raises(ConfigError, "'notes.txt'", "--home"):
            attempt(volume)


@pytest.mark.parametrize("code", [errno.EROFS, errno.EBUSY, errno.EACCES])
def test_a_read_only_config_fails_only_a_real_change(
    volume: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    (volume / "config.toml").write_text(SHARED)
    home = Home.create(volume, SETTINGS, KEYS)
    monkeypatch.setattr(config_edit, "replace_file", refuse)
    with editing(home.config_file) as file:
        file.set_field("mdns", False)
        file.save()
        file.set_field("mdns", True)
        with raises(ConfigError, "is generated", value="read-only"):
            file.save()


def test_each_mount_is_undone_with_one_warning(volume: Path, capsys: pytest.CaptureFixture[str]) -> None:
    home = Home.create(volume, SETTINGS, KEYS)
    mount(volume)
    assert read_key(Home.open(volume).keys, NODE).seed == KEYS[NODE].seed
    assert all(map(is_private, (volume, *home.keys.iterdir())))
    Home.open(volume)
    assert capsys.readouterr().err.count("were accessible to other users") == 1


def test_a_relay_starts_after_a_mount(volume: Path) -> None:
    seed = RelayDirectory(volume).seed()
    mount(volume)
    assert RelayDirectory(volume).seed() == seed


def test_the_directory_of_a_socket_may_inherit_the_group(tmp_path: Path) -> None:
    home, place = tmp_path / ("long" * 30), tmp_path / "run"
    home.mkdir()
    place.mkdir()
    place.chmod(stat.S_ISGID | 0o700)
    assert prepare_socket(home, place) == find_socket(home)


def test_a_migration_keeps_its_copy_on_the_volume(volume: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Home.create(volume, SETTINGS, KEYS).mark_format(1)
    monkeypatch.setattr(os.path, "ismount", lambda path: path == volume)
    assert Home.open(volume).format == FORMAT
    assert os.listdir(volume.parent) == ["volume"]
    assert {*os.listdir(volume / ".format-1")} == {"agents", "config.toml", "format", "keys", "pools.kept", "state"}


def test_doctor_ignores_preexisting_volume_files(volume: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    Home.create(volume, SETTINGS, KEYS)
    rights = {"lost+found": 0, "config.toml": os.R_OK}
    monkeypatch.setattr(os, "geteuid", lambda: USER)
    monkeypatch.setattr(os, "access", lambda path, mode: not mode & ~rights.get(path.name, mode))
    assert list(inaccessible_files(volume)) == []


@pytest.mark.root
def test_root_serves_the_user_of_a_volume_that_belongs_to_root(volume: Path) -> None:
    home = Home.create(volume, SETTINGS, KEYS)
    own = [path for path in volume.rglob("*") if path.name != "lost+found"]
    for path in own:
        os.chown(path, USER, USER)
    mount(volume)
    with Home.open(volume).lock():
        home.mark_restored()
    assert stat.S_IMODE(volume.stat().st_mode) & 0o2770 == 0o2770, "the user enters through the group"
    assert all(is_private(path) for path in own if path.parent in (volume, home.keys))
    assert home.restored_file.stat().st_uid == USER
    assert (volume / "lost+found").stat().st_uid == 0
