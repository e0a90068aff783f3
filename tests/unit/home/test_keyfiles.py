"""Key files must be private, intact and in the right place. A refusal never shows their contents."""

from __future__ import annotations

import os
import random
from pathlib import Path
from types import SimpleNamespace

import pytest

from bootstrap.home import checksummed_file
from bootstrap.home.keyfiles import (
    NODE,
    ROOT,
    KeyName,
    Role,
    has_key,
    queen,
    queen_terms,
    read_key,
    read_key_file,
    write_key,
)
from tests.support.outcomes import raises
from tests.support.store import flip_file
from wire.errors import ConfigError
from wire.keys import SigningKey

KEY = SigningKey(bytes(range(32)))
ALL = [ROOT, NODE, queen(0), queen(17)]
IDS = [name.file for name in ALL]


@pytest.mark.parametrize("name", ALL, ids=IDS)
def test_key_round_trips(tmp_path: Path, name: KeyName) -> None:
    assert not has_key(tmp_path, name)
    write_key(tmp_path, name, KEY)
    assert has_key(tmp_path, name)
    assert read_key(tmp_path, name).seed == KEY.seed
    assert (tmp_path / name.file).stat().st_mode & 0o777 == 0o600


def test_key_file_names_depend_on_role_and_term() -> None:
    assert IDS == ["root.key", "node.key", "queen-0.key", "queen-17.key"]
    with pytest.raises(AssertionError):
        KeyName(Role.QUEEN)
    with pytest.raises(AssertionError):
        KeyName(Role.NODE, 3)


def test_a_key_is_never_overwritten(tmp_path: Path) -> None:
    write_key(tmp_path, NODE, KEY)
    with pytest.raises(ConfigError, match="never overwritten"):
        write_key(tmp_path, NODE, SigningKey(bytes(32)))
    assert read_key(tmp_path, NODE).seed == KEY.seed


@pytest.mark.long
@pytest.mark.parametrize("name", ALL, ids=IDS)
def test_any_flipped_byte_is_refused_without_showing_the_secret(tmp_path: Path, name: KeyName) -> None:
    write_key(tmp_path, name, KEY)
    path = tmp_path / name.file
    rng = random.Random(name.file)
    for _ in range(200):
        place, mask = rng.randrange(path.stat().st_size), rng.randint(1, 255)
        flip_file(path, place, mask)
        with pytest.raises(ConfigError) as caught:
            read_key(tmp_path, name)
        message = str(caught.value)
        assert str(path) in message
        assert "restore" in message
        assert KEY.seed.hex()[:8] not in message
        flip_file(path, place, mask)
    assert read_key(tmp_path, name).seed == KEY.seed


def test_a_missing_key_is_named(tmp_path: Path) -> None:
    with raises(ConfigError, "root.key = ", "restore your offline copy", value="missing"):
        read_key(tmp_path, ROOT)


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o644])
def test_a_key_that_others_can_read_is_refused(tmp_path: Path, mode: int) -> None:
    write_key(tmp_path, NODE, KEY)
    (tmp_path / "node.key").chmod(mode)
    with pytest.raises(ConfigError, match=f"chmod -R go= {tmp_path}"):  # the advice covers the other keys too
        read_key(tmp_path, NODE)
    with pytest.raises(ConfigError, match=f"chmod 600 {tmp_path}"):
        read_key_file(tmp_path / "node.key", NODE)
    assert (tmp_path / "node.key").stat().st_mode & 0o777 == mode, "it is for its owner to change"


@pytest.mark.parametrize("refusal", [PermissionError, None], ids=["refuses", "ignores"])
def test_root_key_can_be_read_from_a_drive_without_permissions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, refusal: type[OSError] | None
) -> None:
    write_key(tmp_path, ROOT, KEY)
    (tmp_path / "root.key").chmod(0o755)  # FAT shows this mode for every file

    def chmod(path: Path, mode: int) -> None:
        if refusal:
            raise refusal

    monkeypatch.setattr(Path, "chmod", chmod)
    assert read_key_file(tmp_path / "root.key", ROOT).seed == KEY.seed
    with pytest.raises(ConfigError, match="make it private"):
        read_key(tmp_path, ROOT)


@pytest.mark.parametrize(
    ("written", "read", "problem"),
    [
        (ROOT, NODE, "expected a 'node key' file, got a 'root key'"),
        (queen(1), queen(2), "expected the key for term 2"),
        (queen(1), ROOT, "expected a 'root key' file, got a 'queen key'"),
    ],
    ids=["root as node", "another term", "queen as root"],
)
def test_key_of_the_wrong_kind_or_term_is_rejected(
    tmp_path: Path, written: KeyName, read: KeyName, problem: str
) -> None:
    write_key(tmp_path, written, KEY)
    (tmp_path / written.file).rename(tmp_path / read.file)
    with pytest.raises(ConfigError, match=problem):
        read_key(tmp_path, read)


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"public": KEY.public.hex()},
        {"public": KEY.public.hex(), "secret": "xyz"},
        {"public": KEY.public.hex(), "secret": "00"},
        {"public": "00" * 32, "secret": KEY.seed.hex()},
        {"secret": KEY.seed.hex()},
    ],
    ids=["empty", "no secret", "no hex", "short", "halves differ", "no public"],
)
def test_intact_file_without_a_key_is_refused(tmp_path: Path, fields: dict[str, str]) -> None:
    checksummed_file.write(tmp_path / "node.key", "node key", fields)
    with pytest.raises(ConfigError, match=r"does not contain a key|does not match"):
        read_key(tmp_path, NODE)


def test_the_root_key_may_come_from_anywhere(tmp_path: Path) -> None:
    write_key(tmp_path, ROOT, KEY)
    (tmp_path / "root.key").rename(tmp_path / "stick.txt")
    assert read_key_file(tmp_path / "stick.txt", ROOT).public == KEY.public


def test_queen_terms_are_read_from_key_file_names(tmp_path: Path) -> None:
    for name in (queen(10), queen(2), NODE):
        write_key(tmp_path, name, KEY)
    for stranger in ("queen-01.key", "queen-x.key", "queen-3.key.bak"):
        (tmp_path / stranger).touch()
    assert queen_terms(tmp_path) == [2, 10]


@pytest.mark.parametrize("ending", [b"", b"\n\n", b"\r\n", b"\n\r\n"])
def test_a_key_is_read_whatever_its_final_newline(tmp_path: Path, ending: bytes) -> None:
    write_key(tmp_path, ROOT, KEY)
    (file := tmp_path / "root.key").write_bytes(file.read_bytes()[:-1] + ending)
    assert read_key_file(file, ROOT).seed == KEY.seed


def test_a_root_key_is_read_from_another_users_read_only_mount(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_key(tmp_path, ROOT, KEY)
    (file := tmp_path / "root.key").chmod(0o644)
    monkeypatch.setattr(os, "geteuid", lambda: file.stat().st_uid + 1)
    with pytest.raises(ConfigError, match="readable by others"):
        read_key_file(file, ROOT)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    assert read_key_file(file, ROOT).seed == KEY.seed
