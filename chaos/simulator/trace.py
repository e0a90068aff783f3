"""The trace of a run: a digest of all records, and the most recent records themselves.

A record is `(at, host, kind, values)`: virtual microseconds, a host's name ("" for the world itself), a `Kind`, and
short values in the order of `VALUES`. Older records are dropped unless they are needed for a timeline page, but the
digest still covers the dropped records. Two runs with the same digest did the same things at the same times.
"""

from __future__ import annotations

import hashlib
from collections import deque
from enum import StrEnum
from typing import NamedTuple

import msgspec

from zenmesh.codes import plain

RING = 4096  # the number of latest records that are kept without `keep`
_BLOCK, _TOGETHER = 1 << 16, 1 << 10  # bytes, and records, that are hashed together
_ENCODER = msgspec.json.Encoder(enc_hook=plain)

Value = str | int | bool | None


class Kind(StrEnum):
    """The kind of a trace record."""

    SENT = "sent"
    ARRIVED = "arrived"
    LOST = "lost"
    PUBLISHED = "published"
    FAULT = "fault"
    STATE = "state"
    NODE = "node"
    DISK = "disk"
    COMMAND = "command"
    VIOLATION = "violation"


VALUES: dict[Kind, tuple[str, ...]] = {
    Kind.SENT: ("message", "to", "channel", "type", "bytes"),
    Kind.ARRIVED: ("message", "from"),
    Kind.LOST: ("message", "why"),
    Kind.PUBLISHED: ("message", "topic", "type", "bytes"),
    Kind.FAULT: ("name", "detail"),
    Kind.STATE: ("state", "why"),
    Kind.NODE: ("event", "detail"),
    Kind.DISK: ("call", "detail"),
    Kind.COMMAND: ("operation", "outcome"),
    Kind.VIOLATION: ("checker", "what"),
}


_Raw = tuple[int, str, Kind, tuple[Value, ...]]  # a `TraceRecord` as a plain tuple


class TraceRecord(NamedTuple):
    """One event in a trace. `VALUES[kind]` gives the names of its `values`."""

    at: int
    host: str
    kind: Kind
    values: tuple[Value, ...]


class Trace:
    """The trace of one run. If `keep` is true, every record is retained for the timeline page."""

    def __init__(self, keep: bool = False) -> None:
        self._records: deque[_Raw] = deque(maxlen=None if keep else RING)
        self.count = 0
        self._digests = hashlib.blake2b(digest_size=16), hashlib.blake2b(digest_size=16)
        self._unhashed: tuple[list[_Raw], bytearray] = [], bytearray()

    @property
    def records(self) -> list[TraceRecord]:
        return [TraceRecord(*record) for record in self._records]

    def note(self, at: int, host: str, kind: Kind, *values: Value) -> None:
        record = (at, host, kind, values)
        self._records.append(record)
        self.count += 1
        records = self._unhashed[0]
        records.append(record)
        if len(records) >= _TOGETHER:
            self._hash()

    def annotate(self, at: int, host: str, kind: Kind, *values: Value) -> None:
        """Add a record that only the timeline page needs. It does not affect the digest."""
        if self._records.maxlen is None:
            self._records.append((at, host, kind, values))
            self.count += 1

    def content(self, data: bytes) -> None:
        """Add data to the digest without storing it in a record, for example the body of a message."""
        contents = self._unhashed[1]
        contents += data
        if len(contents) >= _BLOCK:
            self._hash()

    @property
    def digest(self) -> str:
        """The hex digest of everything recorded so far."""
        self._hash()
        whole = hashlib.blake2b(digest_size=16)
        for part in self._digests:
            whole.update(part.digest())
        return whole.hexdigest()

    def _hash(self) -> None:
        records, contents = self._unhashed
        self._digests[0].update(_ENCODER.encode_lines(records))
        self._digests[1].update(contents)
        records.clear()
        contents.clear()
