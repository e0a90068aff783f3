"""Wraps the directory manifest readers of `zenmesh.common.manifest`, so that a broken manifest raises DecodeError."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from wire.errors import DecodeError
from zenmesh.common import manifest
from zenmesh.common.manifest import (
    CHUNK,
    HASH_SIZE,
    MAX_DEPTH,
    MAX_ENTRIES,
    MAX_FILE,
    MAX_SIZE,
    SMALL,
    VERSION,
    Entry,
    Kind,
    Natural,
    Page,
    Root,
    ends_page,
    ends_shared_chunk,
    hashes_of,
    shown,
    stays_inside,
)

__all__ = [
    "CHUNK",
    "HASH_SIZE",
    "MAX_DEPTH",
    "MAX_ENTRIES",
    "MAX_FILE",
    "MAX_SIZE",
    "SMALL",
    "VERSION",
    "Entry",
    "Kind",
    "Natural",
    "Page",
    "Root",
    "check_size",
    "chunks_of_page",
    "ends_page",
    "ends_shared_chunk",
    "hashes_of",
    "in_order",
    "read_page",
    "read_root",
    "shown",
    "start_of_page",
    "stays_inside",
]


@contextmanager
def _decoding() -> Iterator[None]:
    try:
        yield
    except manifest.ManifestError as error:
        raise DecodeError(str(error)) from error


read_root = _decoding()(manifest.read_root)
read_page = _decoding()(manifest.read_page)
start_of_page = _decoding()(manifest.start_of_page)
chunks_of_page = _decoding()(manifest.chunks_of_page)
check_size = _decoding()(manifest.check_size)


def in_order(entries: Iterable[Entry]) -> Iterator[Entry]:
    """Yield each of `entries`. Raises DecodeError if an entry is a duplicate or precedes its parent directory."""
    with _decoding():
        yield from manifest.in_order(entries)
