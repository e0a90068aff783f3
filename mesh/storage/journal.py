"""The journal: an append-only file of records, in the order in which they became durable.

    segment = header ‖ header ‖ record…
    header  = magic (8) ‖ salt (16) ‖ version u16 ‖ crc32 u32                                  30 bytes, twice
    record  = magic (4) ‖ sequence u32 ‖ length u32 ‖ kind u8 ‖ header crc ‖ body crc ‖ body   21 bytes + body

All integers are big-endian. Both checksums of a record start from the segment's random salt and cover the sequence
number. After a damaged region, the reader searches for the next valid record. Record bodies can come from peers, so a
body could be crafted to look like a record. Peers do not know the salt, so such a forgery fails the checksum. The
search costs one short checksum per candidate.

The reader distinguishes a crash from a failing disk:

| found | meaning |
|---|---|
| bad bytes, no good record after them | a torn tail: the last write was never durable, or is corrupt. Cut. |
| the same, but shorter than their record | the write was never durable, unless the `watermark` shows that it was |
| bad bytes, good records after them | damage: reported and skipped; later records are returned |
| a good record after a gap in the sequence | damage: reported; later records are returned |
| one of the two headers is bad | damage: reported; nothing is lost |
| both headers are bad | damage: no record can be checked without the salt, so all are lost |
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from mesh.storage.files import Damage, FileSystem, disk_errors, replace_file

MAX_BODY = 16 * 1024 * 1024  # bytes of one record

_FILE_MAGIC = b"zm-jrnl\n"
_VERSION = 1
_SALT_SIZE = 16
_FILE_HEADER = struct.Struct(">8s16sHI")
HEADERS_SIZE = 2 * _FILE_HEADER.size

_RECORD_MAGIC = b"\xf5ZR\n"
_CHECKED = struct.Struct(">IIB")  # sequence, length, kind: what the header checksum covers
_RECORD_HEADER = struct.Struct(">4sIIBII")


@dataclass(frozen=True, slots=True)
class Record:
    """One journal entry. `kind` (0–255) identifies the type of `body`."""

    kind: int
    body: bytes


@dataclass(slots=True)
class Scan:
    """The result of reading a journal segment.

    `end` is the offset at which the valid data ends. `cut` is set if invalid bytes follow `end`. `torn` is set if
    those bytes are shorter than a complete record. In that case the last write was interrupted, and no durable data
    was lost.
    """

    salt: bytes = b""
    records: list[Record] = field(default_factory=list)
    damage: list[Damage] = field(default_factory=list)
    sequence: int = 0
    end: int = HEADERS_SIZE
    cut: bool = False
    torn: bool = False


def encode_headers(salt: bytes) -> bytes:
    """Return the start of a segment: two copies of its header."""
    unchecked = _FILE_HEADER.pack(_FILE_MAGIC, salt, _VERSION, 0)[:-4]
    return 2 * (unchecked + zlib.crc32(unchecked).to_bytes(4, "big"))


def encode_records(salt: bytes, sequence: int, records: Iterable[Record]) -> bytes:
    """Encode `records` for a segment, numbering them from `sequence`."""
    seed = zlib.crc32(salt)
    parts = []
    for number, record in enumerate(records, sequence):
        assert len(record.body) <= MAX_BODY, f"a record of {len(record.body)} bytes exceeds the limit of {MAX_BODY}"
        checked = _CHECKED.pack(number, len(record.body), record.kind)
        header_crc = zlib.crc32(checked, seed)
        header = (number, len(record.body), record.kind, header_crc, zlib.crc32(record.body, header_crc))
        parts += [_RECORD_HEADER.pack(_RECORD_MAGIC, *header), record.body]
    return b"".join(parts)


def scan(raw: bytes, path: str) -> Scan:
    """Parse a segment. This never raises, whatever the input."""
    found = Scan()
    salt = _read_salt(raw, path, found.damage)
    if salt is None:
        return found
    found.salt = salt
    reader = _Reader(raw, zlib.crc32(salt))
    offset = HEADERS_SIZE
    while offset < len(raw):
        record, start, end = reader.next_good(offset)
        if record is None:
            found.cut, found.torn = True, reader.shrunk(found.end)
            break
        if start > offset or reader.sequence_at(start) != found.sequence:
            found.damage.append(_lost(path, offset, start, found.sequence, reader.sequence_at(start)))
        found.records.append(record)
        found.sequence = reader.sequence_at(start) + 1
        offset = found.end = end
    return found


def _lost(path: str, offset: int, start: int, expected: int, found: int) -> Damage:
    """Describe the damage between `offset` and the next valid record at `start`, and count the lost records."""
    count = found - expected
    what = f"{count} record{'' if count == 1 else 's'} lost" if count >= 0 else "records out of order"
    return Damage(path, offset, f"{start - offset} corrupt bytes: {what}, starting at number {expected}")


def _read_salt(raw: bytes, path: str, damage: list[Damage]) -> bytes | None:
    salts = []
    for offset in (0, _FILE_HEADER.size):
        if len(raw) >= offset + _FILE_HEADER.size:
            magic, salt, version, crc = _FILE_HEADER.unpack_from(raw, offset)
            checked = raw[offset : offset + _FILE_HEADER.size - 4]
            if zlib.crc32(checked) == crc and magic == _FILE_MAGIC and version == _VERSION:
                salts.append(salt)
                continue
        damage.append(Damage(path, offset, "one copy of the journal header is corrupt"))
    if not salts:
        damage.append(
            Damage(path, 0, "both copies of the journal header are corrupt, so none of its records can be read")
        )
        return None
    return bytes(salts[0])


class _Reader:
    """Finds the valid records in the bytes of one journal segment."""

    def __init__(self, raw: bytes, seed: int) -> None:
        self._raw = raw
        self._view = memoryview(raw)
        self._seed = seed

    def next_good(self, offset: int) -> tuple[Record | None, int, int]:
        """Return (record, start offset, end offset) for the first valid record at or after `offset`.

        If there is none, the record is None and both offsets are at the end of the data.
        """
        while offset >= 0:
            body_start = self._body_start(offset)
            if body_start is None:  # not a record: skip to the next record magic
                offset = self._raw.find(_RECORD_MAGIC, offset + 1)
                continue
            _, _, length, kind, header_crc, body_crc = _RECORD_HEADER.unpack_from(self._raw, offset)
            end = body_start + length
            if end <= len(self._raw) and zlib.crc32(self._view[body_start:end], header_crc) == body_crc:
                return Record(kind, self._raw[body_start:end]), offset, end
            # A good header with a bad body: its length can be trusted, unless the file ends before.
            offset = end if end < len(self._raw) else -1
        return None, len(self._raw), len(self._raw)

    def shrunk(self, offset: int) -> bool:
        """Return True if the record at `offset`, or its header, is cut off by the end of the file."""
        there = len(self._raw) - offset
        body_start = self._body_start(offset)
        if body_start is None:
            return there < _RECORD_HEADER.size
        return there < body_start - offset + int(_RECORD_HEADER.unpack_from(self._raw, offset)[2])

    def sequence_at(self, offset: int) -> int:
        """Return the sequence number of the valid record at `offset`."""
        number: int = _RECORD_HEADER.unpack_from(self._raw, offset)[1]
        return number

    def _body_start(self, offset: int) -> int | None:
        if offset + _RECORD_HEADER.size > len(self._raw):
            return None
        magic, sequence, length, kind, header_crc, _ = _RECORD_HEADER.unpack_from(self._raw, offset)
        if magic != _RECORD_MAGIC or length > MAX_BODY:
            return None
        good = zlib.crc32(_CHECKED.pack(sequence, length, kind), self._seed) == header_crc
        return offset + _RECORD_HEADER.size if good else None


class Segment:
    """A journal segment that one writer has open for appending. Records are durable when `append` returns."""

    def __init__(self, path: Path, fs: FileSystem, image: bytes, salt: bytes, sequence: int) -> None:
        """Open the segment at `path`. `image` is its current content, and `sequence` is the number of records in it.

        All of the records must be valid.
        """
        self.path = path
        self.extent = (len(image), zlib.crc32(image))  # bytes that are durable, and their checksum
        self._fs = fs
        self.salt = salt
        self._sequence = sequence
        with disk_errors(path):
            self._handle = fs.open_append(path)

    @classmethod
    def create(cls, path: Path, fs: FileSystem, records: Sequence[Record]) -> Segment:
        """Atomically replace `path` with a new segment that contains `records`."""
        salt = fs.salt(_SALT_SIZE)
        image = encode_headers(salt) + encode_records(salt, 0, records)
        with disk_errors(path):
            replace_file(path, [image], fs)
        return cls(path, fs, image, salt, len(records))

    def append(self, records: Sequence[Record]) -> None:
        """Append `records` with one write and one fsync.

        If this raises StoreError, it is unknown how much reached the disk, and the segment must not be written to
        again.
        """
        data = encode_records(self.salt, self._sequence, records)
        with disk_errors(self.path):
            self._fs.write(self._handle, data)
            self._fs.sync(self._handle)
        length, checksum = self.extent
        self._sequence += len(records)
        self.extent = (length + len(data), zlib.crc32(data, checksum))

    def close(self) -> None:
        self._fs.close(self._handle)


def segment_name(number: int) -> str:
    return f"journal-{number:08}.log"


def is_segment(file: str) -> bool:
    return file.startswith("journal-") and file.endswith(".log") and file[8:-4].isdigit()


def segment_number(file: str) -> int:
    return int(file[8:-4])
