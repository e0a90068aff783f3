"""Sealed files and atomic replacement."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from chaos.simulator.disk import Crash, SimulatedDisk
from mesh.storage import files
from mesh.storage.files import (
    PosixFileSystem,
    disk_errors,
    file_name,
    name_of,
    remove_temporaries,
    replace_file,
    seal,
    unseal,
)
from tests.support.store import flip
from wire.errors import DiskFull, StoreError


@given(st.text(min_size=1, max_size=20), st.binary(max_size=100))
def test_sealing_round_trips(name: str, data: bytes) -> None:
    assert unseal(name, b"".join(seal(name, data))) == data


@given(st.binary(max_size=60), st.data())
def test_any_bit_flip_in_a_sealed_file_is_detected(content: bytes, data: st.DataObject) -> None:
    raw = b"".join(seal("name", content))
    place, mask = data.draw(st.integers(0, len(raw) - 1)), data.draw(st.integers(1, 255))
    with pytest.raises(ValueError, match="checksum"):
        unseal("name", flip(raw, place, mask))


@given(st.binary(max_size=60), st.data())
def test_any_truncation_of_a_sealed_file_is_noticed(content: bytes, data: st.DataObject) -> None:
    raw = b"".join(seal("name", content))
    with pytest.raises(ValueError, match=r"checksum|too short"):
        unseal("name", raw[: data.draw(st.integers(0, len(raw) - 1))])


def test_sealed_file_is_bound_to_its_name() -> None:
    with pytest.raises(ValueError, match="version or name"):
        unseal("b", b"".join(seal("a", b"data")))


def test_sealing_copies_no_data() -> None:
    data = bytes(1000)
    assert seal("name", data)[1] is data


@given(st.text(min_size=1, max_size=12))
def test_names_round_trip_and_are_safe(name: str) -> None:
    try:
        escaped = file_name(name, ".snap")
    except UnicodeEncodeError:
        return
    assert name_of(escaped, ".snap") == name
    assert "/" not in escaped
    assert "\0" not in escaped
    assert "\n" not in escaped


def test_replace_is_atomic_at_every_crash_point() -> None:
    old, new = b"old" * 10, b"new" * 20
    outcomes = set()
    for crash_at in range(5):
        disk = SimulatedDisk()
        replace_file(Path("/d/file"), [old], disk)
        disk.crash_at = disk.calls + crash_at
        with pytest.raises(Crash):
            replace_file(Path("/d/file"), [new], disk)
        for survivor in (disk.after_kill(), disk.after_power_cut()):
            content = survivor.read(Path("/d/file"))
            assert content in (old, new)
            outcomes.add(content)
            remove_temporaries(Path("/d"), survivor)
            assert list(survivor.entries) == ["file"]
    assert outcomes == {old, new}


def test_replacing_is_durable_only_when_settled() -> None:
    for settle, expected in ((True, b"new"), (False, b"old")):
        disk = SimulatedDisk()
        replace_file(Path("/d/file"), [b"old"], disk)
        replace_file(Path("/d/file"), [b"n", b"ew"], disk, settle=settle)
        assert disk.after_power_cut().read(Path("/d/file")) == expected


@pytest.mark.parametrize(
    ("number", "expected"),
    [(errno.ENOSPC, DiskFull), (errno.EDQUOT, DiskFull), (errno.EIO, StoreError), (errno.EACCES, StoreError)],
)
def test_disk_errors_name_the_file(number: int, expected: type[StoreError]) -> None:
    with pytest.raises(StoreError, match=r"^/d/file: ") as caught, disk_errors(Path("/d/file")):
        raise OSError(number, "cause")
    assert type(caught.value) is expected


def test_temporary_files_are_private_and_have_unpredictable_names(tmp_path: Path) -> None:
    """Temporary files are private and have random names, because another user could open one before it is written."""
    seen: list[tuple[str, int]] = []

    def parts() -> Iterator[bytes]:
        yield b"secret"
        (found,) = tmp_path.glob(".file.*.tmp")
        seen.append((found.name, found.stat().st_mode & 0o777))

    before = os.umask(0)
    try:
        for _ in range(2):
            replace_file(tmp_path / "file", parts())
    finally:
        os.umask(before)
    assert [mode for _, mode in seen] == [0o600, 0o600]
    assert seen[0][0] != seen[1][0]
    assert [path.name for path in tmp_path.iterdir()] == ["file"]


def test_existing_file_at_a_temporary_path_is_not_reused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files.secrets, "token_hex", lambda size: "guessed")
    waiting = tmp_path / ".file.guessed.tmp"
    waiting.write_bytes(b"theirs")
    with pytest.raises(FileExistsError):
        replace_file(tmp_path / "file", [b"secret"])
    assert waiting.read_bytes() == b"theirs"


@pytest.mark.parametrize(
    "error", [OSError(errno.ENOSPC, "full"), StoreError("/d/part", "unreadable"), KeyboardInterrupt()], ids=repr
)
def test_failed_write_leaves_nothing_behind(error: BaseException, tmp_path: Path) -> None:
    """The temporary file is removed after any error, even Ctrl-C, because it may hold keys."""

    def parts() -> Iterator[bytes]:
        yield b"half"
        raise error

    with pytest.raises(type(error)):
        replace_file(tmp_path / "file", parts())
    assert list(tmp_path.iterdir()) == []


def test_slow_disk_is_reported_once_a_minute(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    times = iter([0.0, 0.9, 10.0, 12.5, 20.0, 25.0, 80.0, 83.0])
    disk = PosixFileSystem(clock=lambda: next(times))
    with (tmp_path / "file").open("wb") as file:
        for _ in range(4):
            disk.sync(file.fileno())
    assert [record.getMessage()[:24] for record in caplog.records] == [
        "a disk write took 2.5 s,",
        "a disk write took 3.0 s,",
    ]
