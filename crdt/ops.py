"""The operations of an owner log, the entries that they create, and the IDs (dots) that identify them.

An *author* is a swarm in one term, and is the only writer of its log. A log's state therefore depends only on the ops
in that log, and a deletion can simply remove the entry. The exception is an entry that the same swarm wrote in an
earlier term, which is in a different log. Deleting such an entry leaves a tombstone that lists the dots (write IDs)
being deleted (ORSWOT: Bieniusa et al., "An optimized conflict-free replicated set", 2012).

    address = CBOR [collection, key]            of a register (put, del)
              CBOR [collection, key, element]   of a set element (add, rm)
    path    = SHA-256(address)                  the entry's key in the trie
    entry   = CBOR [seq, index, hlc, op bytes]  dot = (term, seq, index)
    digest  = SHA-256("zenmesh/entry" ‖ 0 ‖ entry)

Values and elements are opaque bytes. Entries are stored as received and decoded when they are read.
"""

from __future__ import annotations

from enum import IntEnum
from functools import lru_cache
from hashlib import sha256
from typing import Annotated, NamedTuple

import cbor2
from msgspec import Meta, Struct

from wire import cbor
from wire.errors import DecodeError, Offence, ProposalTooLarge
from wire.ids import SwarmId
from wire.scan import scan

MAX_KEY = 128  # bytes of UTF-8
MAX_COLLECTION = 64
MAX_ENTRY = 16 * 1024  # bytes of one encoded op
MAX_STAMP = 64  # bytes that an entry adds to its op, at most
MAX_OBSERVED = 256

_ENTRY_HASH = sha256(b"zenmesh/entry\0")
_FOUR_FIELDS, _FIVE_FIELDS = b"\x84", b"\x85"  # heads of CBOR arrays
_NUMBER_SIZES = {0x18: 1, 0x19: 2, 0x1A: 4, 0x1B: 8}  # the bytes of a number that follow its CBOR head

Natural = Annotated[int, Meta(ge=0, le=(1 << 63) - 1)]


class Author(NamedTuple):
    """The writer of a log: a swarm in one term."""

    swarm: SwarmId
    term: int


class Dot(NamedTuple):
    """The ID of an op within a swarm's logs: (term, batch, index in the batch).

    Dots break ties between writes that have equal timestamps.
    """

    term: int
    seq: int
    place: int


class OpKind(IntEnum):
    """The kind of an operation."""

    PUT = 0
    DEL = 1
    ADD = 2
    RM = 3


REMOVALS = (OpKind.DEL, OpKind.RM)
ELEMENTS = (OpKind.ADD, OpKind.RM)


class Op(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One write to a log: [collection, key, kind, value or element, observed dots of older terms]."""

    collection: Annotated[str, Meta(min_length=1, max_length=MAX_COLLECTION)]
    key: Annotated[str, Meta(min_length=1, max_length=MAX_KEY)]
    kind: OpKind
    value: bytes | None
    observed: Annotated[tuple[tuple[Natural, Natural, Natural], ...], Meta(max_length=MAX_OBSERVED)]


_DEPTH = 4
_MOST_ITEMS = cbor.most_items(Op)


class Entry(NamedTuple):
    """A decoded entry: the op, its dot and its stamp."""

    op: Op
    dot: Dot
    hlc: int


class _Entry(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    seq: Natural
    index: Natural
    hlc: Natural
    op: bytes


def encode_op(op: Op) -> bytes:
    """Encode `op`. Raises ProposalTooLarge if it is over a size limit."""
    raw = cbor.encode_struct(op)
    size = len(op.key.encode())
    if not 0 < len(op.collection) <= MAX_COLLECTION:
        raise ProposalTooLarge(
            f"a collection name must be 1 to {MAX_COLLECTION} characters long, got {len(op.collection)}"
        )
    if not 0 < size <= MAX_KEY:
        raise ProposalTooLarge(f"a key must be 1 to {MAX_KEY} bytes long, got {size}")
    if len(raw) > MAX_ENTRY:
        raise ProposalTooLarge(
            f"the entry is {len(raw)} bytes, which exceeds the limit of {MAX_ENTRY}: split it into smaller entries"
        )
    return raw


def decode_op(raw: bytes) -> Op:
    """Decode an op. Raises DecodeError if it is malformed or not in canonical form.

    For speed, this does fewer checks than `cbor.decode_as`, because a full sync decodes tens of thousands of ops.
    That is safe because the field types of `Op` already limit the values.
    """
    if len(raw) > MAX_ENTRY:
        raise DecodeError("operation exceeds the size limit", Offence.OVERSIZE)
    if len(raw) > _MOST_ITEMS:  # an item has at least one byte
        scan(raw, _MOST_ITEMS, _DEPTH)
    try:
        value = cbor2.loads(raw, max_depth=_DEPTH, allow_indefinite=False, semantic_decoders=cbor.REFUSED_TAGS)
        canonical = cbor2.dumps(value, canonical=True)
    except Exception as error:  # cbor2's own errors, including those that wrap a refused tag
        raise DecodeError(f"operation is not valid CBOR: {error}") from error
    if canonical != raw or not raw.startswith(_FIVE_FIELDS):
        raise DecodeError("operation must be deterministic CBOR with exactly five fields and no trailing bytes")
    op = cbor.convert(value, Op)
    if len(op.key) * 4 > MAX_KEY and len(op.key.encode()) > MAX_KEY:
        raise DecodeError("key exceeds the size limit", Offence.OVERSIZE)
    if (op.value is None) != (op.kind is OpKind.DEL):
        raise DecodeError("a deletion must not have a value, and every other operation must have one")
    if op.observed and op.kind not in REMOVALS:
        raise DecodeError("only removals may list observed dots")
    return op


def path_of(op: Op) -> bytes:
    """Return the trie path of the entry that `op` writes."""
    return element_path(op.collection, op.key, op.value) if op.kind in ELEMENTS else key_path(op.collection, op.key)


def key_path(collection: str, key: str) -> bytes:
    return sha256(cbor2.dumps([collection, key])).digest()


def element_path(collection: str, key: str, element: bytes | None) -> bytes:
    return sha256(cbor2.dumps([collection, key, element])).digest()


def encode_entry(seq: int, index: int, hlc: int, op: bytes) -> bytes:
    """Encode the entry that `op` writes at (seq, index) with the stamp `hlc`."""
    return b"".join((_FOUR_FIELDS, _number(seq), _number(index), _number(hlc), _bytes_head(len(op)), op))


@lru_cache(maxsize=1024)
def _number(value: int) -> bytes:
    return cbor2.dumps(value)


@lru_cache(maxsize=1024)
def _bytes_head(length: int) -> bytes:
    return cbor2.dumps(bytes(length)).removesuffix(bytes(length))


def entry_digest(entry: bytes) -> bytes:
    digest = _ENTRY_HASH.copy()
    digest.update(entry)
    return digest.digest()


def decode_entry(raw: bytes, term: int) -> Entry:
    """Decode an entry of the log of `term`. Raises DecodeError."""
    entry = _fields(raw)
    return Entry(decode_op(entry.op), Dot(term, entry.seq, entry.index), entry.hlc)


def op_of(entry: bytes) -> bytes:
    """Extract the encoded op from an entry, without decoding the op. Raises DecodeError."""
    return _fields(entry).op


def address_of(entry: bytes) -> tuple[str, str, int]:
    """Return the collection, key and kind of an already validated entry. This is much faster than `decode_entry`."""
    collection, key, kind, *_ = cbor2.loads(cbor2.loads(entry)[3])
    return collection, key, kind


def stamp_of(entry: bytes) -> int:
    """Return the HLC stamp of an already validated entry, by reading its third CBOR number."""
    at = 1
    for _ in range(2):
        at += 1 + _NUMBER_SIZES.get(entry[at], 0)
    size = _NUMBER_SIZES.get(entry[at], 0)
    return int.from_bytes(entry[at + 1 : at + 1 + size], "big") if size else entry[at]


def _fields(raw: bytes) -> _Entry:
    if len(raw) > MAX_ENTRY + MAX_STAMP:
        raise DecodeError("entry exceeds the size limit", Offence.OVERSIZE)
    if not raw.startswith(_FOUR_FIELDS):
        raise DecodeError("entry must have exactly four fields")
    try:
        value = cbor2.loads(raw, max_depth=2, allow_indefinite=False, semantic_decoders=cbor.REFUSED_TAGS)
    except Exception as error:
        raise DecodeError(f"entry is not valid CBOR: {error}") from error
    entry = cbor.convert(value, _Entry)
    if encode_entry(entry.seq, entry.index, entry.hlc, entry.op) != raw:
        raise DecodeError("entry must be deterministic CBOR with no trailing bytes")
    return entry
