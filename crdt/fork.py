"""Forks: two different headers that one author signed for the same sequence number.

    proof = CBOR [header envelope a, header envelope b]     a < b bytewise, so that a fork has one proof

Anyone can verify a proof. A node that has verified one cuts the log after the last common batch, and marks the log
FORKED in its version vector. No batch after the cut is accepted until the federation reinstates the swarm. The data
before the cut stays readable.
"""

from __future__ import annotations

from dataclasses import dataclass

from crdt import batch
from crdt.ops import Author
from wire import cbor
from wire.errors import DecodeError, ProtocolViolation

MAX_PROOF = 4 * 1024


@dataclass(frozen=True, slots=True)
class ForkProof:
    """A parsed fork proof: two different batch headers with the same author and sequence number.

    The caller must verify the signatures.
    """

    first: batch.SignedHeader
    second: batch.SignedHeader
    raw: bytes

    @property
    def author(self) -> Author:
        return self.first.author

    @property
    def seq(self) -> int:
        """The sequence number at which the log forks. Both versions of the log share all earlier batches."""
        return self.first.header.seq


def build(one: bytes, other: bytes) -> bytes:
    return cbor.encode(sorted((one, other)))


def parse(raw: bytes) -> ForkProof:
    """Parse a fork proof. Raises RemoteError unless its two headers contradict each other."""
    match cbor.decode(raw, MAX_PROOF):
        case [bytes() as one, bytes() as other] if one < other:
            first, second = batch.parse_header(one), batch.parse_header(other)
        case _:
            raise DecodeError("invalid fork proof: expected [header, header] in ascending order")
    if first.author != second.author or first.header.seq != second.header.seq:
        raise ProtocolViolation("invalid fork proof: the headers have different authors or sequence numbers")
    if first.hash == second.hash:
        raise ProtocolViolation("invalid fork proof: the two headers are identical")
    return ForkProof(first, second, raw)
