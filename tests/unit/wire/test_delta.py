"""A part of a delta is a zstd frame with a raw dictionary, and the largest delta fits into its message."""

from __future__ import annotations

from random import Random

from wire import cbor
from wire.delta import MAX_BASES, MAX_PACKED, MAX_PARTS, MAX_SLICES, Delta, DeltaPart, Slice, packed, unpacked
from wire.types import REGISTRY, MessageType
from zenmesh.common.manifest import CHUNK


def test_a_file_that_begins_like_a_zstd_dictionary_is_a_base_like_any_other() -> None:
    old = bytes.fromhex("37a430ec") + Random(1).randbytes(5000)  # RFC 8878, section 5
    data = packed(old + b"more", old)
    assert len(data) < 100
    assert unpacked(data, old) == old + b"more"


def test_the_largest_delta_fits_into_its_message() -> None:
    part = DeltaPart((Slice(bytes(32), CHUNK, CHUNK),) * (MAX_SLICES // MAX_PARTS), bytes(MAX_PACKED // MAX_PARTS))
    largest = Delta(bytes(32), (bytes(32),) * MAX_BASES, (part,) * MAX_PARTS)
    assert cbor.decode_as(cbor.encode_struct(largest), Delta, REGISTRY[MessageType.DELTA].limit) == largest
    assert largest.size == MAX_PACKED
