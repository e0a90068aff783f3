"""Wraps the directory manifest readers of `zenmesh.common.manifest`, so that a broken manifest raises DecodeError."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from wire.errors import DecodeError
from zenmesh.common import manifest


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
