"""Records how much of the journal is durable, because a truncated journal looks like an interrupted write.

    watermark = the segment's salt (16) ‖ length u64 ‖ crc32 u32

It is written after the journal's fsync, and is never synced itself. It can therefore be outdated or missing, but
never claims too much.
"""

from __future__ import annotations

import contextlib
import struct
import zlib
from pathlib import Path

from mesh.storage.files import Damage, FileSystem
from mesh.storage.journal import Scan

WATERMARK = "watermark"

_FIELDS = struct.Struct(">16sQ")


def _encode(salt: bytes, length: int) -> bytes:
    fields = _FIELDS.pack(salt, length)
    return fields + zlib.crc32(fields).to_bytes(4, "big")


def find_lost_tail(journal: Path, found: Scan, fs: FileSystem) -> list[Damage]:
    """Return the damage if the valid records of a scanned segment end before its watermark."""
    with contextlib.suppress(OSError, struct.error):
        raw = fs.read(journal.with_name(WATERMARK))
        _, length = _FIELDS.unpack_from(raw)
        if raw == _encode(found.salt, length) and found.end < length:
            return [Damage(str(journal), found.end, f"the last {length - found.end} bytes of records are lost")]
    return []


class Watermark:
    """Writes the watermark. Errors are ignored, because the records are already durable."""

    def __init__(self, directory: Path, fs: FileSystem) -> None:
        self._fs = fs
        self._handle: int | None = None
        with contextlib.suppress(OSError):
            self._handle = fs.open_new(directory / WATERMARK)

    def set(self, salt: bytes, length: int) -> None:
        if self._handle is not None:
            with contextlib.suppress(OSError):
                self._fs.overwrite(self._handle, _encode(salt, length))

    def close(self) -> None:
        if self._handle is not None:
            self._fs.close(self._handle)
