"""The messages by which two nodes compare and synchronize their owner logs.

Payloads are positional CBOR arrays; the type codes are the SYNC_* rows of `wire.types`. Fields may be appended in
later versions. Sizes: a data message carries at most `DATA_BYTES` of batches or entries (or one item, if larger).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated

from msgspec import Meta, Struct

from crdt.batch import MAX_HEADER, Bytes16, Bytes32
from crdt.ops import Author, Natural
from crdt.replica import Row
from wire import cbor
from wire.frame import pack_message
from wire.ids import SwarmId
from wire.types import MessageType

DATA_BYTES = 64 * 1024  # small enough that each of several peers shows progress every few seconds on a slow link
MAX_ROWS = 4096
MAX_PREFIXES = 256  # of one tree request
MAX_PATHS = 512
CREDIT = 8  # data messages that may be in flight in one direction

Envelope = Annotated[bytes, Meta(min_length=1, max_length=MAX_HEADER)]
Prefix = Annotated[bytes, Meta(max_length=8)]  # one byte per nibble


class LogPosition(Struct, frozen=True, array_like=True):
    """The first fields of every message that is about one batch of one log."""

    swarm: Bytes16
    term: Natural
    seq: Natural

    @property
    def author(self) -> Author:
        return Author(SwarmId(self.swarm), self.term)


class VectorRow(LogPosition, frozen=True):
    """One row of the version vector: [swarm, term, seq, head hash, state root, flag]."""

    hash: Bytes32
    root: Bytes32
    flag: Annotated[int, Meta(ge=0, le=255)]


class Hello(Struct, frozen=True, array_like=True):
    """SYNC_HELLO: the sender's version vector.

    If this message replies to a HELLO, `answers` is the nonce of that HELLO. Otherwise `answers` is 0.
    """

    nonce: Natural
    answers: Natural
    epoch: Natural
    height: Natural
    root: Bytes32
    rows: Annotated[tuple[VectorRow, ...], Meta(max_length=MAX_ROWS)]


class Want(LogPosition, frozen=True):
    """A request for the batches in one log that follow batch `seq`. `hash` is the hash of batch `seq`.

    The peer replies with the log's signed head instead of batches in two cases: if it no longer retains the batches,
    or if `seq` is 0 and `anew` is true. If `stream` is true, the peer then also sends the entries whose path sorts
    after `after`.
    """

    hash: Bytes32
    anew: bool
    stream: bool
    after: Annotated[bytes, Meta(max_length=32)]


class Wants(Struct, frozen=True, array_like=True):
    """SYNC_WANT: requests the logs for which the receiver has newer batches than the sender."""

    wants: Annotated[tuple[Want, ...], Meta(max_length=MAX_ROWS)]


class Batches(Struct, frozen=True, array_like=True):
    """SYNC_BATCHES: batches in log order. `answered` is the number of `Want` requests that this message completes."""

    batches: Annotated[tuple[bytes, ...], Meta(max_length=1024)]
    answered: Natural


class Snapshot(Struct, frozen=True, array_like=True):
    """SYNC_SNAPSHOT: the signed head of a log, its number of entries, and whether the entries follow as a stream."""

    head: Envelope
    entries: Natural
    streamed: bool


class Entries(LogPosition, frozen=True):
    """SYNC_ENTRIES: entries from a log's state as of batch `seq`.

    Streamed entries are sorted by path. `last` is true in the final message of a response.
    """

    last: bool
    entries: Annotated[tuple[bytes, ...], Meta(max_length=65536)]


class TreeRequest(LogPosition, frozen=True):
    """SYNC_TREE_REQUEST: requests parts of a log's state as of batch `seq`.

    `prefixes` selects trie nodes, and `paths` selects entries.

    If the log has grown past `seq`, the peer answers with its new head in a SYNC_SNAPSHOT.
    """

    prefixes: Annotated[tuple[Prefix, ...], Meta(max_length=MAX_PREFIXES)]
    paths: Annotated[tuple[Bytes32, ...], Meta(max_length=MAX_PATHS)]


class TreeNode(Struct, frozen=True, array_like=True):
    """A trie node: the 16 hashes of an inner node's children, or the (path, digest) pairs of a bucket."""

    prefix: Prefix
    children: Annotated[tuple[Bytes32, ...], Meta(max_length=16)]
    entries: Annotated[tuple[tuple[Bytes32, Bytes32], ...], Meta(max_length=4096)]


class Tree(LogPosition, frozen=True):
    """SYNC_TREE: the requested trie nodes."""

    nodes: Annotated[tuple[TreeNode, ...], Meta(max_length=MAX_PREFIXES)]


class Credit(Struct, frozen=True, array_like=True):
    """SYNC_CREDIT: flow-control credit. It allows the peer to send `messages` more data messages."""

    messages: Annotated[int, Meta(ge=1, le=CREDIT)]


class Bye(Struct, frozen=True, array_like=True):
    """SYNC_BYE: the sender has received everything it requested. `nonce` matches its HELLO."""

    nonce: Natural


class HeaderRequest(LogPosition, frozen=True):
    """SYNC_HEADER_REQUEST: asks for the header of one batch, to find where two logs diverge."""


class HeaderReply(LogPosition, frozen=True):
    """SYNC_HEADER: the signed header of batch `seq`, or None if the sender no longer retains it.

    `answered` is the number of `Want` requests that this message completes.
    """

    head: Envelope | None
    answered: Natural


Data = Batches | Entries | HeaderReply | Snapshot | Tree  # the messages that use credit
Message = Hello | Wants | TreeRequest | Credit | Bye | HeaderRequest | Data

STRUCTS: dict[MessageType, type[Message]] = {
    MessageType.SYNC_HELLO: Hello,
    MessageType.SYNC_WANT: Wants,
    MessageType.SYNC_BATCHES: Batches,
    MessageType.SYNC_SNAPSHOT: Snapshot,
    MessageType.SYNC_ENTRIES: Entries,
    MessageType.SYNC_TREE_REQUEST: TreeRequest,
    MessageType.SYNC_TREE: Tree,
    MessageType.SYNC_CREDIT: Credit,
    MessageType.SYNC_BYE: Bye,
    MessageType.SYNC_HEADER_REQUEST: HeaderRequest,
    MessageType.SYNC_HEADER: HeaderReply,
}

_CODES: dict[type[Struct], MessageType] = {struct: code for code, struct in STRUCTS.items()}


def pack(message: Struct) -> bytes:
    return pack_message(_CODES[type(message)], cbor.encode_struct(message))


def pack_hello(beginning: Hello, rows: Iterable[Row]) -> bytes:
    """Encode a SYNC_HELLO message. `rows` is the version vector, and `beginning` provides all other fields."""
    encoded = [_encoded_row(row) for row in rows]
    start = cbor.encode_struct(beginning)[:-1]  # without its empty array
    return pack_message(MessageType.SYNC_HELLO, start + cbor.head(4, len(encoded)) + b"".join(encoded))


@lru_cache(maxsize=512)
def _encoded_row(row: Row) -> bytes:
    """Encode a row. It is cached, since each row is sent to many peers before it changes."""
    return cbor.encode_struct(VectorRow(*row))
