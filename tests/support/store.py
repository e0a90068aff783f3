"""Flips bits on purpose, in byte strings and in files."""

from __future__ import annotations

from pathlib import Path


def flip(raw: bytes, offset: int, mask: int) -> bytes:
    return raw[:offset] + bytes([raw[offset] ^ mask]) + raw[offset + 1 :]


def flip_file(path: Path, offset: int, mask: int) -> None:
    path.write_bytes(flip(path.read_bytes(), offset, mask))
