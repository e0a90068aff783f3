"""The messages of a pairing, and the code that both ends derive from them.

    newcomer                                     member
    PAIR_REQUEST                          ──►
                                          ◄──    COMMITTED: the hash of its nonce
    PAIR_REQUEST with its own nonce       ──►    lists the request and its code
    shows the code                        ◄──    WAITING: its nonce
    the same request, repeated            ──►
                                          ◄──    ADMITTED: a ticket, once the operator has agreed

This is Bluetooth's numeric comparison, on a link that authenticates both peer IDs. A man in the middle needs a
separate pairing with each end. In each pairing it must choose its nonce before it sees the other end's nonce, so the
two codes match only by chance.

The member is the side that commits, so it learns the code first and lists every attempt. If the roles were reversed,
an attacker could silently abandon attempts until the code matched.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import NAME
from consensus.tickets import MAX_TEXT
from mesh.protocol.messages import Bytes16, Bytes32
from wire import cbor
from wire.ids import tagged_hash

DIGITS = 6

Name = Annotated[str, Meta(max_length=64, pattern=rf"^{NAME.pattern}\Z")]  # safe to show, and to paste into a shell


class PairRequest(Struct, frozen=True, array_like=True):
    """A newcomer's request for a ticket. The nonce is None until the member has committed."""

    swarm: Bytes16
    name: Name
    nonce: Bytes32 | None


class PairStatus(IntEnum):
    """The answer to a pairing request."""

    COMMITTED = 0
    WAITING = 1
    ADMITTED = 2
    REFUSED = 3


class PairResponse(Struct, frozen=True, array_like=True):
    """A member's response to a pairing request.

    If the status is COMMITTED, `value` is the member's commitment. If it is WAITING or ADMITTED, `value` is the
    member's nonce.
    """

    status: PairStatus
    federation: Bytes32
    federation_name: Name
    member: Name
    value: Bytes32 | None = None
    ticket: Annotated[str, Meta(max_length=MAX_TEXT)] = ""
    reason: Annotated[str, Meta(max_length=512)] = ""


class Parties(Struct, frozen=True, array_like=True, kw_only=True, forbid_unknown_fields=True):
    """The federation and both peers of a pairing, as one side sees them. The peer IDs come from the link."""

    federation: bytes
    federation_name: str
    member_peer: str
    member: str
    newcomer_peer: str
    newcomer_swarm: bytes
    newcomer: str

    def commitment(self, member_nonce: bytes) -> bytes:
        return tagged_hash("zenmesh pairing commitment", cbor.encode_struct(self), member_nonce)

    def code(self, member_nonce: bytes, newcomer_nonce: bytes) -> str:
        digest = tagged_hash("zenmesh pairing code", cbor.encode_struct(self), member_nonce, newcomer_nonce)
        return f"{int.from_bytes(digest, 'big') % 10**DIGITS:0{DIGITS}}"
