"""The text format of checksummed files has one valid encoding, so every change is detected."""

from __future__ import annotations

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bootstrap.home import checksummed_file
from tests.support.outcomes import raises
from tests.support.store import flip
from wire.errors import ConfigError

line = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\n"), max_size=20)
names = st.text(st.characters(min_codepoint=97, max_codepoint=122), min_size=1, max_size=8)
FIELDS = {"public": "4f1c", "secret": "hush"}


@given(names, st.dictionaries(names, line, max_size=4))
def test_armour_round_trips(kind: str, fields: dict[str, str]) -> None:
    assert checksummed_file.parse(kind, checksummed_file.render(kind, fields)) == fields


def test_every_byte_flip_is_detected() -> None:
    raw = checksummed_file.render("node key", FIELDS)
    for place in range(len(raw)):
        for mask in (1, 2, 4, 8, 16, 32, 64, 128, 255):
            with pytest.raises(ValueError, match=r"not a text file|checksum") as caught:
                checksummed_file.parse("node key", flip(raw, place, mask))
            assert "hush" not in str(caught.value)


def test_every_truncation_and_extra_byte_is_detected() -> None:
    raw = checksummed_file.render("node key", FIELDS)
    for changed in [raw[:end] for end in range(len(raw))] + [raw + b"\n", raw + b" ", b"\n" + raw]:
        with pytest.raises(ValueError, match="checksum"):
            checksummed_file.parse("node key", changed)


@given(st.binary(max_size=200))
def test_random_data_raises_value_error(noise: bytes) -> None:
    with pytest.raises(ValueError, match=r"not a text file|checksum"):
        checksummed_file.parse("node key", noise)


def test_file_of_another_kind_is_reported() -> None:
    with raises(ValueError, "expected a 'node key'", "got a 'root key'"):
        checksummed_file.parse("node key", checksummed_file.render("root key", FIELDS))


@pytest.mark.parametrize("state", ["missing", "damaged", "unreadable"])
def test_read_error_names_the_file_and_the_remedy(tmp_path: Path, state: str) -> None:
    path = tmp_path / "file"
    if state == "damaged":
        path.write_bytes(b"noise")
    if state == "unreadable":
        path.mkdir()
    with raises(ConfigError, "do this", field=str(path), value=state) as caught:
        checksummed_file.read(path, "node key", "do this")
    assert caught.value.field == str(path)


def test_files_are_private(tmp_path: Path) -> None:
    checksummed_file.write(tmp_path / "file", "node key", FIELDS)
    assert (tmp_path / "file").stat().st_mode & 0o777 == 0o600
    assert checksummed_file.read(tmp_path / "file", "node key", "") == FIELDS


@given(st.binary(max_size=50))
def test_bytes_field_round_trips(data: bytes) -> None:
    assert checksummed_file.to_bytes(checksummed_file.to_text(data)) == data


def test_invalid_base64_field_is_rejected() -> None:
    with pytest.raises(ValueError, match="base64"):
        checksummed_file.to_bytes("?")
