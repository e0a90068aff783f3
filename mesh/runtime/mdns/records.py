"""Reads and writes the subset of DNS messages that libp2p's mDNS needs (RFC 1035 §4, RFC 6762).

The reader skips all records except PTR and TXT, and keeps no state between packets. Names are case-insensitive, so
they are converted to lowercase. A name with more than `MAX_LABELS` labels cannot be a libp2p name, and is not read to
its end. Compression pointers must point backwards, which guarantees that every name terminates.

dnspython is not used, because its message classes would add 4 MB to the memory of every node. Tests check this module
against it.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from dataclasses import dataclass, field
from enum import IntEnum

from wire.errors import DecodeError

Name = tuple[bytes, ...]  # a name's labels, without the root
FOREIGN: Name = ()  # stands for any name that cannot be ours

MAX_LABELS = 8
MAX_LABEL = 63  # bytes
TOP_BIT = 0x8000  # in the class field: unicast answer wanted (question, RFC 6762 §5.4), cache flush (record, §10.2)
IN, ANY_CLASS = 1, 255

_HEADER = struct.Struct("!6H")
_QUESTION = struct.Struct("!HH")
_RECORD = struct.Struct("!HHIH")
_PLACE = struct.Struct("!HHH")  # of an SRV record: priority, weight, port
_POINTER = 0xC000


class Kind(IntEnum):
    """The DNS record types that this module reads or writes."""

    A = 1
    PTR = 12
    TXT = 16
    AAAA = 28
    SRV = 33
    ANY = 255


@dataclass(frozen=True, slots=True)
class Question:
    """One question in a query. The top bit of `record_class` means that a unicast response is acceptable."""

    name: Name
    kind: int
    record_class: int = IN


@dataclass(frozen=True, slots=True)
class Record:
    """A parsed DNS record: a PTR record with a `target`, or a TXT record with `strings`."""

    name: Name
    ttl_s: int
    target: Name | None = None
    strings: tuple[bytes, ...] = ()


@dataclass(frozen=True, slots=True)
class Message:
    """The relevant content of a packet: its questions, its answers, and the records of the other sections."""

    questions: tuple[Question, ...]
    answers: tuple[Record, ...]
    others: tuple[Record, ...]


def read(data: bytes, counts: Iterable[int]) -> Message:
    """Parse the DNS message in `data`, given the section `counts` from its header. Raises DecodeError."""
    questions, answers, *others = counts
    try:
        reader = _Reader(data)
        asked = [reader.question() for _ in range(questions)]
        answer_records = [reader.record() for _ in range(answers)]
        more = [reader.record() for _ in range(sum(others))]
    except (IndexError, struct.error) as error:
        raise DecodeError("malformed DNS packet: truncated") from error
    return Message(tuple(asked), tuple(filter(None, answer_records)), tuple(filter(None, more)))


class _Reader:
    __slots__ = ("_at", "_data")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = _HEADER.size

    def question(self) -> Question:
        name = self._name()
        kind, record_class = _QUESTION.unpack_from(self._data, self._at)
        self._at += _QUESTION.size
        return Question(name, kind, record_class)

    def record(self) -> Record | None:
        """Read the next record. Return None unless it is a PTR or TXT record whose name could be relevant."""
        start = self._at
        self._skip_name()
        kind, record_class, ttl_s, size = _RECORD.unpack_from(self._data, self._at)
        begin = self._at + _RECORD.size
        end = begin + size
        if end > len(self._data):
            raise DecodeError("malformed DNS packet: a record extends past the end of the packet")
        found = None
        if kind in (Kind.PTR, Kind.TXT) and record_class & ~TOP_BIT == IN:
            self._at = start
            name = self._name()
            if name and kind == Kind.TXT:
                found = Record(name, ttl_s, strings=self._strings(begin, end))
            elif name:
                self._at = begin
                found = Record(name, ttl_s, target=self._name())
        self._at = end
        return found

    def _strings(self, at: int, end: int) -> tuple[bytes, ...]:
        strings = []
        while at < end:
            size = self._data[at]
            if size:
                strings.append(self._data[at + 1 : at + 1 + size])
            at += 1 + size
        if at != end:
            raise DecodeError("malformed DNS packet: a string extends past the end of its record")
        return tuple(strings)

    def _skip_name(self) -> None:
        data = self._data
        while size := data[self._at]:
            if size > MAX_LABEL:
                self._at += 1
                break
            self._at += 1 + size
        self._at += 1

    def _name(self) -> Name:
        """Read a name, and advance past it. Return `FOREIGN` if it has too many labels."""
        data, at = self._data, self._at
        self._skip_name()
        labels: list[bytes] = []
        first = at  # the start of the current run of labels; a pointer must lead to before it
        while size := data[at]:
            if size > MAX_LABEL:
                target = (size << 8 | data[at + 1]) - _POINTER
                if not 0 <= target < first:
                    raise DecodeError("malformed DNS packet: invalid name compression pointer")
                at = first = target
                continue
            if len(labels) == MAX_LABELS:
                return FOREIGN
            labels.append(data[at + 1 : at + 1 + size].lower())
            at += 1 + size
        return tuple(labels)


@dataclass(slots=True)
class Writer:
    """Builds a DNS message, compressing repeated names with pointers."""

    id: int = 0
    flags: int = 0
    _counts: list[int] = field(default_factory=lambda: [0, 0, 0, 0])
    _body: bytearray = field(default_factory=lambda: bytearray(_HEADER.size))
    _names: dict[Name, int] = field(default_factory=dict)

    def __len__(self) -> int:
        return len(self._body)

    def ask(self, question: Question) -> None:
        """Add a question. All questions must come before the first record."""
        self._counts[0] += 1
        self._name(question.name)
        self._body += _QUESTION.pack(question.kind, question.record_class)

    def point(self, name: Name, target: Name, ttl_s: int, record_class: int = IN) -> None:
        """Add a PTR record to the answer section."""
        self._counts[1] += 1
        size = self._begin(name, Kind.PTR, ttl_s, record_class)
        self._name(target)
        self._end(size)

    def text(self, name: Name, strings: Iterable[bytes], ttl_s: int, record_class: int) -> None:
        """Add a TXT record to the additional section."""
        self.data(name, Kind.TXT, b"".join(bytes((len(one),)) + one for one in strings), ttl_s, record_class)

    def serve(self, name: Name, host: Name, port: int, ttl_s: int, record_class: int) -> None:
        """Add an SRV record for the service `name` at `host` and `port` to the additional section."""
        self._counts[3] += 1
        size = self._begin(name, Kind.SRV, ttl_s, record_class)
        self._body += _PLACE.pack(0, 0, port)
        self._name(host, shorten=False)  # RFC 2782: the target is not compressed
        self._end(size)

    def data(self, name: Name, kind: Kind, content: bytes, ttl_s: int, record_class: int) -> None:
        """Add a record with raw `content` to the additional section."""
        self._counts[3] += 1
        size = self._begin(name, kind, ttl_s, record_class)
        self._body += content
        self._end(size)

    def packet(self) -> bytes:
        return _HEADER.pack(self.id, self.flags, *self._counts) + bytes(self._body[_HEADER.size :])

    def _begin(self, name: Name, kind: Kind, ttl_s: int, record_class: int) -> int:
        self._name(name)
        self._body += _RECORD.pack(kind, record_class, ttl_s, 0)
        return len(self._body)

    def _end(self, start: int) -> None:
        self._body[start - 2 : start] = (len(self._body) - start).to_bytes(2, "big")

    def _name(self, name: Name, *, shorten: bool = True) -> None:
        for number, label in enumerate(name):
            rest = name[number:]
            if shorten and rest in self._names:
                self._body += (_POINTER | self._names[rest]).to_bytes(2, "big")
                return
            self._names.setdefault(rest, len(self._body))
            self._body += bytes((len(label),)) + label
        self._body.append(0)
