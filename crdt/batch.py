"""Batches: the signed, hash-chained groups of operations that make up an owner log.

    header  = CBOR [federation, swarm, term, seq, prev_hash, hlc, ops_hash, state_root]
    batch   = CBOR [COSE_Sign1(header), ops]     ops = CBOR array of op byte strings, ops_hash = SHA-256(ops)
    hash    = SHA-256(header bytes)              the next header's prev_hash; 32 zero bytes before the first

Sequence numbers start at 1 and have no gaps. `state_root` is the root of the author's trie after the batch, so a
signed header is enough to verify the log's entire state at that point. A single signature covers all the ops in a
batch.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated

from msgspec import Meta, Struct

from crdt.ops import Author, Natural
from wire import cbor, cose, keys
from wire.errors import BadSignature, DecodeError, Offence
from wire.ids import Digest, PublicKey, SwarmId, sha256
from wire.types import BATCH_LIMIT, ContentType

MAX_OPS = 256
MAX_OPS_BYTES = 256 * 1024
MAX_HEADER = 1024  # bytes of a sealed header
_SMALL = 4096  # batches up to this many bytes are cached after parsing

Bytes16 = Annotated[bytes, Meta(min_length=16, max_length=16)]
Bytes32 = Annotated[bytes, Meta(min_length=32, max_length=32)]


class Header(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The signed part of a batch."""

    federation: Bytes32
    swarm: Bytes16
    term: Natural
    seq: Annotated[int, Meta(ge=1, le=(1 << 63) - 1)]
    prev_hash: Bytes32
    hlc: Natural
    ops_hash: Bytes32
    state_root: Bytes32


@dataclass(frozen=True, slots=True)
class Head:
    """The newest header of a log, with its signed envelope."""

    seq: int
    hash: Digest
    hlc: int
    root: Digest
    envelope: bytes


@dataclass(frozen=True, slots=True)
class SignedHeader:
    """A parsed header. Its signature is not checked until `verify_header` is called."""

    header: Header
    envelope: cose.Envelope
    hash: Digest

    @property
    def author(self) -> Author:
        return Author(SwarmId(self.header.swarm), self.header.term)

    @property
    def head(self) -> Head:
        header = self.header
        return Head(header.seq, self.hash, header.hlc, Digest(header.state_root), self.envelope.raw)


@dataclass(frozen=True, slots=True)
class Batch:
    """A parsed batch. Its ops match the hash in the header, but nothing else has been checked yet."""

    signed: SignedHeader
    ops: tuple[bytes, ...]
    raw: bytes


def build(header: Header, ops: bytes, key: keys.SigningKey) -> bytes:
    """Sign `header`, and encode it as a batch together with the already encoded `ops`."""
    envelope = cose.seal(ContentType.BATCH, cbor.encode_struct(header), key, header.federation)
    return cbor.encode([envelope, ops])


def encode_ops(ops: Sequence[bytes]) -> bytes:
    return cbor.encode(list(ops))


def parse(raw: bytes) -> Batch:
    """Parse a batch without verifying it. Raises DecodeError.

    Recent small batches are cached, because a gossiped batch is parsed twice: once to relay it and once to apply it.
    """
    return _parse_once(raw) if len(raw) <= _SMALL else _parse(raw)


def _parse(raw: bytes) -> Batch:
    match cbor.decode(raw, BATCH_LIMIT):
        case [bytes() as envelope, bytes() as ops]:
            pass
        case _:
            raise DecodeError("invalid batch: expected [header, ops]")
    signed = parse_header(envelope)
    if sha256(ops) != signed.header.ops_hash:
        raise BadSignature("batch operations do not match the hash in the header")
    items = cbor.decode(ops, MAX_OPS_BYTES)
    if not isinstance(items, list) or not 0 < len(items) <= MAX_OPS or not all(type(op) is bytes for op in items):
        raise DecodeError(f"a batch must contain 1 to {MAX_OPS} operations")
    return Batch(signed, tuple(items), raw)


_parse_once = lru_cache(maxsize=64)(_parse)


def parse_header(envelope: bytes) -> SignedHeader:
    """Parse a signed batch header without verifying it. Raises DecodeError."""
    parsed = cose.parse(envelope, MAX_HEADER)
    if parsed.content_type != ContentType.BATCH:
        raise DecodeError(f"expected a batch header, got {parsed.content_type}", Offence.PROTOCOL)
    header = cbor.decode_as(parsed.payload, Header)
    return SignedHeader(header, parsed, sha256(parsed.payload))


def verify_header(signed: SignedHeader, federation: bytes, key: PublicKey, verify: keys.Verify) -> None:
    """Verify a batch header.

    Raises BadSignature unless the header belongs to `federation` and is signed by `key`, the author's queen key.
    """
    if signed.header.federation != federation:
        raise BadSignature("batch belongs to another federation", Offence.FEDERATION)
    if signed.envelope.kid != key:
        raise BadSignature("batch is not signed by the queen key of its term")
    cose.check(signed.envelope, federation, verify)
