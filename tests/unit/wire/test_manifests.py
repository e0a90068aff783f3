"""An invalid manifest from another swarm is refused before anything is written."""

from __future__ import annotations

from contextlib import suppress

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.outcomes import raises
from wire import cbor
from wire.errors import DecodeError
from wire.manifest import read_page, read_root, start_of_page
from zenmesh.common.manifest import (
    HASH_SIZE,
    MAX_ENTRIES,
    MAX_SIZE,
    VERSION,
    Entry,
    Kind,
    ManifestError,
    Page,
    Root,
    in_order,
    stays_inside,
)

ROOT = Root(VERSION, 3, 1_000, bytes(2 * HASH_SIZE))


def entry(path: bytes, kind: Kind = Kind.FILE, content: bytes = b"") -> Entry:
    return Entry(path, kind, content=content)


def test_a_root_is_read() -> None:
    assert read_root(cbor.encode_struct(ROOT)) == ROOT
    assert ROOT.page_hashes() == [bytes(HASH_SIZE)] * 2


@pytest.mark.parametrize(
    ("field", "value", "why"),
    [
        ("version", VERSION + 1, f"unsupported manifest version {VERSION + 1} .*reads version {VERSION}"),
        ("pages", bytes(HASH_SIZE + 1), "invalid manifest root"),
        ("entries", MAX_ENTRIES + 1, f"{MAX_ENTRIES + 1} entries, which exceeds the limit of {MAX_ENTRIES}"),
        ("size", MAX_SIZE + 1, "GiB, which exceeds the limit"),
    ],
)
def test_an_invalid_root_is_refused_with_the_reason(field: str, value: int | bytes, why: str) -> None:
    with pytest.raises(DecodeError, match=why):
        read_root(cbor.encode_struct(msgspec.structs.replace(ROOT, **{field: value})))


@pytest.mark.parametrize(
    ("entries", "why"),
    [
        ([entry(b"b"), entry(b"a")], "a is out of order"),
        ([entry(b"a"), entry(b"a")], "a is out of order"),
        ([entry(b"a/b")], "a/b has no parent directory"),
        ([entry(b"a"), entry(b"a/b")], "a/b has no parent directory"),
        ([entry(b"a", Kind.LINK, b"b"), entry(b"a/b")], "a/b has no parent directory"),
    ],
)
def test_an_entry_that_repeats_or_precedes_its_directory_is_refused(entries: list[Entry], why: str) -> None:
    with pytest.raises(ManifestError, match=why):
        list(in_order(entries))


def test_entries_in_order_pass() -> None:
    entries = [entry(b"a", Kind.DIRECTORY), entry(b"a/b"), entry(b"a/c"), entry(b"b")]
    assert list(in_order(entries)) == entries


def test_link_that_escapes_the_directory_is_refused_by_name() -> None:
    page = Page((entry(b"a/up", Kind.LINK, b"../../etc"),))
    with raises(DecodeError, "a/up", "../../etc", "outside the directory"):
        read_page(cbor.encode_struct(page))


@pytest.mark.parametrize(
    ("target", "inside"),
    [(b".", True), (b"", False), (b"b\0c", False), (b"b", True), (b"..", True), (b"../..", False), (b"/b", False)],
)
def test_a_link_is_accepted_only_if_its_target_stays_inside_the_directory(target: bytes, inside: bool) -> None:
    assert stays_inside(b"a/link", target) is inside


@pytest.mark.parametrize(
    "chunk", [b"", b"\x81\x80\x00", b"\x81\x9f\xff", b"\x81\xc2\x41\x01", b"\x81" * 999, b"\xff"]
)
def test_a_page_is_plain_deterministic_cbor(chunk: bytes) -> None:
    with pytest.raises(DecodeError):
        read_page(chunk)


@given(st.binary(max_size=30))
def test_any_bytes_decode_as_a_root_or_raise_a_decode_error(tail: bytes) -> None:
    with suppress(DecodeError):
        assert read_root(b"\x85\x01\x00\x00\x40" + tail).entries == 0


@pytest.mark.parametrize("count", [1, 23, 24, 256])
@pytest.mark.parametrize("length", [1, 21, 22, 253, 254, 4000])
def test_the_start_of_a_page_is_found_with_each_size_of_cbor_head(count, length):
    entries = Entry(b"a/" + b"\n" * length, Kind.FILE), *[Entry(b"b", Kind.FILE)] * (count - 1)
    assert start_of_page(cbor.encode_struct(Page(entries))) == b"a\0" + b"\n" * length


@pytest.mark.parametrize("chunk", [b"", b"text", cbor.encode_struct(Page(()))])
def test_only_a_page_with_entries_has_a_start(chunk):
    with pytest.raises(DecodeError, match="empty or corrupt"):
        start_of_page(chunk)
