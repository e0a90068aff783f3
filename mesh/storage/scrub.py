"""The scrub: slowly rereads the store's files, to detect corruption while a good copy is still in memory.

Without a scrub, bit rot would go unnoticed until a file is needed, and by then there may be no other copy of the
data. A running node therefore rereads its files periodically. The node repairs any damage immediately, either by
fetching the data from peers or by compacting the store, which rewrites everything from memory. The scrub only
verifies checksums, and does not interpret the files.

The scrub is a generator. It yields `None` after each piece that it reads, so that the caller can pause, and a
`Damage` for each corrupt file. A file that is replaced or removed during the scrub does not count as damaged.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from mesh.storage.files import Damage, FileSystem, unseal
from mesh.storage.journal import scan

PIECE = 64 * 1024  # bytes read between two pauses; 1 MiB pieces can leave a node 2 MB larger


@dataclass(frozen=True, slots=True)
class SealedTarget:
    """A sealed file to scrub, and the name that its header must contain."""

    path: Path
    name: str


@dataclass(frozen=True, slots=True)
class SegmentTarget:
    """The durable part of a journal segment: its length in bytes and its CRC-32."""

    path: Path
    length: int
    checksum: int


def scrub(targets: Sequence[SealedTarget | SegmentTarget], fs: FileSystem) -> Iterator[Damage | None]:
    """Check the checksums of `targets`. Yield None after each piece read, and a `Damage` for each fault found."""
    for target in targets:
        try:
            match target:
                case SealedTarget():
                    yield from _scrub_sealed(target, fs)
                case SegmentTarget():
                    yield from _scrub_segment(target, fs)
        except FileNotFoundError:
            continue
        except OSError as error:
            yield Damage(str(target.path), 0, f"it cannot be read: {error.strerror or error}")


def _scrub_sealed(target: SealedTarget, fs: FileSystem) -> Iterator[Damage | None]:
    """Verify a sealed file's checksum, reading it in pieces to save memory.

    Replacing the file between two reads also causes a mismatch. A mismatch is therefore confirmed by rereading the
    whole file in one piece.
    """
    checksum, offset, tail = 0, 0, b""
    while piece := fs.read_at(target.path, offset, PIECE):
        offset += len(piece)
        piece = tail + piece
        piece, tail = piece[:-4], piece[-4:]
        checksum = zlib.crc32(piece, checksum)
        yield None
    if tail == checksum.to_bytes(4, "big"):
        return
    try:
        unseal(target.name, fs.read(target.path))
    except ValueError as error:
        yield Damage(str(target.path), 0, str(error))


def _scrub_segment(target: SegmentTarget, fs: FileSystem) -> Iterator[Damage | None]:
    checksum, offset = 0, 0
    while piece := fs.read_at(target.path, offset, min(PIECE, target.length - offset)):
        offset += len(piece)
        checksum = zlib.crc32(piece, checksum)
        yield None
    if (offset, checksum) == (target.length, target.checksum):
        return
    found = scan(fs.read(target.path)[: target.length], str(target.path))
    yield from found.damage
    if found.end < target.length:
        yield Damage(
            str(target.path), found.end, f"the last {target.length - found.end} bytes are corrupt or missing"
        )
