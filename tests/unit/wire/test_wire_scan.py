"""Bytes that claim many items are refused before any of them is built, and the largest honest messages are not."""

from __future__ import annotations

import tracemalloc
from typing import Annotated

import pytest
import zstandard
from msgspec import Meta, Struct

from consensus.blocks import MAX_TXS, Block, Certificate
from crdt.sync import messages as sync
from mesh.protocol.messages import ChainBlocks, Discovery, Held, Hello, Refusal, Seek
from wire import cbor
from wire.errors import DecodeError
from wire.frame import decode_frame
from wire.types import KIB, MIB

SMALL_ITEMS = {
    "maps": b"\xa0",
    "arrays": b"\x80",
    "bytes": b"\x40",
    "numbers": b"\0",
    "arrays in arrays": b"\x81\x80",
}


def many(item: bytes, size: int) -> bytes:
    """An array of `size` bytes of this item."""
    count = (size - 5) // len(item)
    return cbor.head(4, count) + item * count


@pytest.mark.parametrize("item", SMALL_ITEMS.values(), ids=SMALL_ITEMS)
def test_input_with_too_many_items_is_refused_before_it_is_built(item: bytes) -> None:
    raw = many(item, 3 * MIB)
    packed = b"\1" + zstandard.ZstdCompressor(level=19).compress(raw)
    assert len(packed) < KIB
    tracemalloc.start()
    try:
        with pytest.raises(DecodeError, match="items"):
            cbor.decode(raw)
        assert tracemalloc.get_traced_memory()[1] < 64 * KIB
        with pytest.raises(DecodeError, match="1 to 256 messages"):
            decode_frame(packed)
        # memory was allocated for the decompressed bytes, but not for decoded values
        assert tracemalloc.get_traced_memory()[1] < 2 * len(raw) + 64 * KIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("count", [10, 100])
def test_the_item_limit_is_exact(count: int) -> None:
    raw = cbor.encode([{"a" * count: None}] * count)  # each a map, its key and its value
    assert cbor.decode(raw, items=1 + 3 * count) == [{"a" * count: None}] * count
    with pytest.raises(DecodeError, match=f"more than {3 * count} items"):
        cbor.decode(raw, items=3 * count)


class Open(Struct, frozen=True, array_like=True):
    """A message that ignores extra fields."""

    numbers: Annotated[tuple[int, ...], Meta(max_length=3)]


class Closed(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A message that refuses extra fields, and contains one that ignores them."""

    inner: Open | None
    pairs: Annotated[tuple[tuple[int, bytes], ...], Meta(max_length=2)]


def test_item_limit_is_derived_from_the_message_fields() -> None:
    assert cbor.most_items(Open) == 1 + 1 + 3 + cbor.LATER_FIELDS
    assert cbor.most_items(Closed) == 1 + cbor.most_items(Open) + 1 + 2 * 3


def test_a_later_version_may_append_fields() -> None:
    later = [[1, 2, 3], *range(cbor.LATER_FIELDS)]
    assert cbor.decode_as(cbor.encode(later), Open) == Open(numbers=(1, 2, 3))


LARGEST = {
    "a chain of blocks": ChainBlocks(height=1, blocks=((b"block", b"certificate", b"state"),) * 256),
    "a block": Block(1, 0, bytes(32), 1, bytes(32), (b"transaction",) * MAX_TXS),
    "a certificate": Certificate(b"core", bytes(128), (bytes(64),) * 1024),
    "how far logs are held": Held(rows=((bytes(16), 1, 2, bytes(32)),) * 512),
    "who is sought": Seek(members=((bytes(16), 1),) * 64),
    "the state of 4096 logs": sync.Hello(1, 2, 3, 4, bytes(32), ((bytes(16), 1, 2, bytes(32), bytes(32), 0),) * 4096),
    "wants of 4096 logs": sync.Wants(wants=((bytes(16), 1, 2, bytes(32), True, True, bytes(32)),) * 4096),
    "small entries": sync.Entries(bytes(16), 1, 2, True, (b"entry of 14 b.",) * 40_000),
    "a tree": sync.Tree(bytes(16), 1, 2, ((b"12345678", (), ((bytes(32), bytes(32)),) * 36),) * 256),
}


@pytest.mark.parametrize("message", LARGEST.values(), ids=LARGEST)
def test_the_largest_messages_are_read(message: Struct) -> None:
    raw = cbor.encode_struct(message)
    assert cbor.encode_struct(cbor.decode_as(raw, type(message))) == raw


@pytest.mark.parametrize("kind", [Hello, Refusal, Discovery, ChainBlocks, Block, Certificate])
def test_messages_from_non_members_have_a_small_item_limit(kind: type[Struct]) -> None:
    assert cbor.most_items(kind) < 6000
