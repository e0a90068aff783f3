"""The body of a DELTA message: a directory's new chunks, each compressed against the data that it replaces."""

from __future__ import annotations

from typing import Annotated

import zstandard
from msgspec import Meta, Struct

from wire.frame import decompress
from zenmesh.common.manifest import CHUNK, HASH_SIZE

MAX_BASES = 32
MAX_PARTS = 256  # so a delta unpacks to 256 MiB at most
MAX_SLICES = 1024  # of all parts together: the receiver reads a chunk for each
MAX_PART_SLICES = 64
MAX_DICTIONARY = 2 * CHUNK  # bytes of the slices of one part
MAX_PACKED = CHUNK  # bytes of the data of all parts

Hash = Annotated[bytes, Meta(min_length=HASH_SIZE, max_length=HASH_SIZE)]
Position = Annotated[int, Meta(ge=0, le=CHUNK)]


class Slice(Struct, frozen=True, array_like=True):
    """A byte range of a chunk that both nodes have. The range is clipped to the end of the chunk."""

    name: Hash
    start: Position
    end: Position


class DeltaPart(Struct, frozen=True, array_like=True):
    """One chunk as a zstd frame, compressed with the concatenated `slices` as its dictionary."""

    slices: Annotated[tuple[Slice, ...], Meta(max_length=MAX_PART_SLICES)]
    data: Annotated[bytes, Meta(max_length=MAX_PACKED)]


class Delta(Struct, frozen=True, array_like=True):
    """The response to a request for a directory's root chunk.

    Each part is either the root chunk or a chunk that an earlier part references.
    """

    root: Hash
    bases: Annotated[tuple[Hash, ...], Meta(max_length=MAX_BASES)]  # the directories that the slices belong to
    parts: Annotated[tuple[DeltaPart, ...], Meta(min_length=1, max_length=MAX_PARTS)]

    @property
    def size(self) -> int:
        return sum(len(part.data) for part in self.parts)


def packed(chunk: bytes, dictionary: bytes) -> bytes:
    return zstandard.ZstdCompressor(dict_data=_raw(dictionary)).compress(chunk)


def unpacked(data: bytes, dictionary: bytes) -> bytes:
    """Decompress a chunk. Raises DecodeError if the data is invalid or exceeds the chunk size."""
    return decompress(data, CHUNK, _raw(dictionary))


def _raw(dictionary: bytes) -> zstandard.ZstdCompressionDict:
    return zstandard.ZstdCompressionDict(dictionary, dict_type=zstandard.DICT_TYPE_RAWCONTENT)
