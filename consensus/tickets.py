"""Tickets: invitations to join a federation, each encoded as a single line of text.

    text  = "zm1" + base58(body ‖ first 4 bytes of SHA-256(body))
    body  = CBOR [grant, seed, addresses, anchor, federation name, relays]                relays only if there are any
    grant = [fed, ticket id, ticket public key, expires_ms, inviter swarm, inviter term]   sealed by its queen
    join  = SHA-256(member certificate)                                              sealed by the ticket key

The seed is a one-time private key. The ticket's holder uses this key to sign the hash of its own certificate, so
nobody else can join with a grant that was intercepted on its way to the chain. The joiner never sends the seed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Annotated

import base58
from msgspec import Meta, Struct, to_builtins

from consensus.fields import Address, Bytes16, Bytes32, Natural, Sealed
from wire import cbor, cose, keys
from wire.errors import DecodeError, RemoteError, UsageError
from wire.ids import FederationId, PublicKey, SwarmId, sha256, tagged_hash
from wire.types import KIB, ContentType

PREFIX = "zm1"
MAX_TICKET = 8 * KIB
MAX_TEXT = 6_500  # characters; sixteen of the longest addresses need 6,200. Base58 decoding is quadratic
MAX_PASTED = 8 * MAX_TEXT  # including the characters that mail and chat programs insert
MAX_RELAYS = 4  # each relay takes the place of one address in a ticket
_CHECKSUM = 4


class Grant(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The part of a ticket that the inviter's queen signs."""

    federation: Bytes32
    ticket_id: Bytes16
    ticket_key: Bytes32
    expires_ms: Natural
    inviter: Bytes16
    inviter_term: Natural
    # Encoded only for non-voting tickets, because older rules reject the field.
    weight: Annotated[int, Meta(ge=0, le=0)] = 1


class Anchor(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A block that the joiner trusts: [epoch, height, block hash]."""

    epoch: Natural
    height: Natural
    block_hash: Bytes32


class _Body(Struct, frozen=True, array_like=True):
    grant: Sealed
    seed: Bytes32
    addresses: Annotated[tuple[Address, ...], Meta(max_length=16)]
    anchor: Anchor
    federation_name: Annotated[str, Meta(max_length=64)]
    relays: Annotated[tuple[Address, ...], Meta(max_length=MAX_RELAYS)] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Ticket:
    """A parsed ticket. `key` is secret and is excluded from the repr."""

    federation: FederationId
    federation_name: str
    grant: bytes
    key: keys.SigningKey = field(repr=False)
    addresses: tuple[str, ...]
    anchor: Anchor
    expires_ms: int
    text: str = field(repr=False)
    relays: tuple[str, ...] = field(default=(), repr=False)  # with their guest tokens


def make_ticket(
    *,
    federation: FederationId,
    federation_name: str,
    inviter: SwarmId,
    inviter_term: int,
    inviter_key: keys.SigningKey,
    seed: bytes,
    ticket_id: bytes,
    expires_ms: int,
    addresses: list[str],
    anchor: Anchor,
    relays: tuple[str, ...] = (),
    no_vote: bool = False,
) -> str:
    """Return the text of a new ticket. `seed` (32 bytes) and `ticket_id` (16 bytes) must be fresh random bytes."""
    ticket_key = keys.SigningKey(seed)
    grant = [federation, ticket_id, ticket_key.public, expires_ms, inviter, inviter_term, *([0] if no_vote else [])]
    sealed = cose.seal(ContentType.TICKET, cbor.encode(grant), inviter_key, federation)
    relays = relays[:MAX_RELAYS]
    room = 15 - len(relays) if relays else 16  # relays displace addresses, because a ticket's length is limited
    whole = _Body(sealed, seed, tuple(addresses[:room]), anchor, federation_name, relays)
    fields = to_builtins(whole, builtin_types=(bytes,))
    body = cbor.encode(fields if relays else fields[:-1])
    return PREFIX + base58.b58encode(body + sha256(body)[:_CHECKSUM]).decode()


def parse_ticket(text: str) -> Ticket:
    """Parse a ticket.

    Characters other than letters and digits are ignored, since a pasted ticket may be wrapped or quoted.

    The grant is not verified here, because that requires the federation's chain.

    Raises:
        UsageError: the text is not a ticket, or is mistyped.
    """
    if len(text) <= MAX_PASTED:
        text = "".join(filter(str.isalnum, text))
    if len(text) > MAX_TEXT:
        raise UsageError(f"invalid ticket: it is {len(text)} characters long, which exceeds the limit of {MAX_TEXT}")
    if not text.startswith(PREFIX):
        raise UsageError(
            f"invalid ticket: it must start with {PREFIX}; copy the whole line printed by `zenmesh invite`"
        )
    try:
        raw = base58.b58decode(text[len(PREFIX) :])
    except ValueError as error:
        raise UsageError(f"the ticket is truncated or mistyped ({error}): copy the whole line again") from error
    body, checksum = raw[:-_CHECKSUM], raw[-_CHECKSUM:]
    if sha256(body)[:_CHECKSUM] != checksum:
        raise UsageError("the ticket is truncated or mistyped (checksum mismatch): copy the whole line again")
    try:
        ticket = cbor.decode_as(body, _Body, MAX_TICKET)
        grant = cbor.decode_as(cose.parse(ticket.grant).payload, Grant)
    except RemoteError as error:
        raise UsageError(f"the ticket is corrupt or from an incompatible version: {error}") from error
    if ticket.anchor.height == 0 and ticket.anchor.block_hash != grant.federation:
        raise UsageError("invalid ticket: its anchor at height 0 does not match its federation ID")
    return Ticket(
        federation=FederationId(grant.federation),
        federation_name=ticket.federation_name,
        grant=ticket.grant,
        key=keys.SigningKey(ticket.seed),
        addresses=ticket.addresses,
        anchor=ticket.anchor,
        expires_ms=grant.expires_ms,
        text=text,
        relays=ticket.relays,
    )


def fleet_ticket_id(ticket_key: bytes) -> bytes:
    """Derive the ID of a fleet ticket from the ticket's key.

    A fleet ticket is issued to a machine that knows the fleet secret. All other tickets have random IDs, so the ID
    shows whether a ticket is a fleet ticket.
    """
    return tagged_hash("zenmesh/fleet-ticket", ticket_key)[:16]


def is_fleet_ticket(grant: bytes | None) -> bool:
    """Whether a ticket was issued to a machine with the fleet secret. The grant is not verified."""
    return grant is not None and (claimed := peek_grant(grant)).ticket_id == fleet_ticket_id(claimed.ticket_key)


def seal_join(ticket: Ticket, certificate: bytes) -> bytes:
    """Sign `certificate` with the ticket's key, to prove that the joiner holds the ticket."""
    return cose.seal(ContentType.JOIN, sha256(certificate), ticket.key, ticket.federation)


def open_grant(raw: bytes, inviter_key: PublicKey, federation: bytes, verify: keys.Verify) -> Grant:
    """Decode a grant, and verify that `inviter_key` signed it. Raises RemoteError."""
    envelope = cose.open_as(raw, ContentType.TICKET, federation, limit=MAX_TICKET, verify=verify)
    grant = cbor.decode_as(envelope.payload, Grant)
    if envelope.kid != inviter_key or grant.federation != federation:
        raise DecodeError("the ticket was not signed by its inviter for this federation")
    return grant


def peek_grant(raw: bytes) -> Grant:
    """Decode a grant without verifying it, to find out which key signed it. Raises DecodeError."""
    return cbor.decode_as(cose.parse(raw, MAX_TICKET).payload, Grant)


def check_join(join: bytes, grant: Grant, certificate: bytes, verify: keys.Verify) -> None:
    """Raise RemoteError unless the ticket's holder signed this certificate."""
    envelope = cose.open_as(join, ContentType.JOIN, grant.federation, limit=MAX_TICKET, verify=verify)
    if envelope.kid != grant.ticket_key or envelope.payload != sha256(certificate):
        raise DecodeError("the join request's certificate is not signed with the ticket key")
