"""A home with a newer layout is refused. An older one is backed up and then upgraded."""

from __future__ import annotations

from pathlib import Path

import pytest

from bootstrap.home import home as homes
from bootstrap.home.home import FORMAT, Home, HomeInUse
from tests.support.commands import Machine
from tests.support.homes import make_home
from tests.support.outcomes import mentions, raises
from wire.errors import ConfigError


def of_format(path: Path, version: int) -> Home:
    home = make_home(path)
    home.mark_format(version)
    return home


def contents(path: Path) -> dict[str, tuple[int, bytes]]:
    """The mode and bytes of every file, except the format marker and the lock."""
    files = [file for file in sorted(path.rglob("*")) if file.is_file() and file.name not in ("format", "lock")]
    return {str(file.relative_to(path)): (file.stat().st_mode & 0o777, file.read_bytes()) for file in files}


@pytest.mark.parametrize("arguments", [("status",), ("run",), ("recover", "--new-term"), ("members",)])
def test_downgrade_is_refused_with_an_explanation(tmp_path: Path, arguments: tuple[str, ...]) -> None:
    home = of_format(tmp_path / "alpha", FORMAT + 1)
    before = contents(home.path)
    ran = Machine(home)(*arguments)
    assert ran.code == 2
    known = (
        f"this home was created by a newer zenmesh (this version supports formats up to {FORMAT}); upgrade zenmesh"
    )
    assert f"format is {FORMAT + 1}: {known}" in ran.err
    assert contents(home.path) == before
    assert list(tmp_path.iterdir()) == [home.path]


def without_root_key(found: dict[str, tuple[int, bytes]]) -> dict[str, tuple[int, bytes]]:
    """The expected contents of a backup, which never includes the root key."""
    assert "keys/root.key" in found
    return {name: content for name, content in found.items() if name != "keys/root.key"}


def test_an_older_home_is_copied_and_brought_up_to_date(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    home = of_format(tmp_path / "alpha", 1)
    before = contents(home.path)
    assert Home.open(home.path).format == FORMAT
    assert contents(home.path) == before
    copy = Home(tmp_path / "alpha.format-1")
    assert (copy.format, contents(copy.path)) == (1, without_root_key(before))
    assert copy.path.stat().st_mode & 0o777 == 0o700
    told = capsys.readouterr().err
    assert mentions(told, "backup", f"{copy.path}")
    assert "Delete the backup once" in told
    assert Home.open(home.path).format == FORMAT
    assert sorted(path.name for path in tmp_path.iterdir()) == ["alpha", "alpha.format-1"]


def test_running_nodes_home_is_not_migrated_but_can_be_queried(tmp_path: Path) -> None:
    home = of_format(tmp_path / "alpha", 1)
    with home.lock():
        with pytest.raises(HomeInUse):
            Home.open(home.path)
        assert Home.find(home.path).format == 1
        assert Machine(home)("status").code == 3  # the only error is that no node serves its socket
    assert list(tmp_path.iterdir()) == [home.path]


def test_interrupted_migration_step_is_repeated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    home = of_format(tmp_path / "alpha", 1)
    before = contents(home.path)

    def cut_short(path: Path) -> None:
        (path / "half").write_text("done")
        raise OSError("the power went")

    with monkeypatch.context() as patch:
        patch.setitem(homes.MIGRATIONS, 1, cut_short)
        with pytest.raises(OSError, match="the power went"):
            Home.open(home.path)
    assert Home(home.path).format == 1
    assert Home.open(home.path).format == FORMAT
    assert contents(tmp_path / "alpha.format-1") == without_root_key(before)


def test_unsupported_old_format_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(homes, "MIGRATIONS", {})
    home = of_format(tmp_path / "alpha", 1)
    with raises(ConfigError, "cannot migrate format 1", "older version", value=1):
        Home.open(home.path)
