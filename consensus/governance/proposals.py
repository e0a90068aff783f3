"""PROPOSAL and BALLOT: a queen's request for a decision, and each queen's vote on it.

    proposal = [fed, proposal id, proposer, term, subject, action, details, created_ms, deadline_ms]
    ballot   = [fed, proposal id, proposal hash, voter, term, choice, weight, reasoning]

Both messages are signed with the queen key for the given swarm and term. `details` is a deterministic CBOR map in the
layout of its action (`consensus.governance.actions`), or JSON if the subject is CUSTOM
(`consensus.governance.custom`). The hash of a proposal is the hash of its envelope as received. A ballot's `weight`
is only informational: the tally takes weights from the epoch's validator set.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum, StrEnum
from typing import Annotated

from msgspec import Meta

from consensus.fields import Bytes16, Bytes32, Natural
from consensus.statements import Statement, open_statement
from wire import cbor, cose, keys
from wire.errors import UsageError
from wire.ids import Digest, SwarmId, sha256
from wire.types import KIB, ContentType

MAX_PROPOSAL = 60 * KIB  # with its envelope; a transaction has at most 64 KiB
MAX_DETAILS = 56 * KIB
MAX_BALLOT = 2 * KIB
MAX_REASONING = 512  # bytes of UTF-8

ProposalId = bytes  # 16 random bytes, chosen by the proposer


class Subject(StrEnum):
    """The category of a proposal. The category determines how much voting weight is required for approval."""

    RESOURCE_ALLOCATION = "RESOURCE_ALLOCATION"
    PRIORITY_CHANGE = "PRIORITY_CHANGE"
    FEDERATION_POLICY = "FEDERATION_POLICY"
    CUSTOM = "CUSTOM"  # a user-defined action: the decision has no other effect on the federation


class Choice(IntEnum):
    """A queen's vote on a proposal."""

    APPROVE = 1
    REJECT = 2
    ABSTAIN = 3


def choice_named(text: str) -> Choice:
    """Return the choice with this name. Raises UsageError."""
    try:
        return Choice[text.upper()]
    except KeyError:
        raise UsageError(f"invalid choice {text!r}: expected approve, reject or abstain") from None


class ProposalBody(Statement, frozen=True):
    """The signed content of a proposal."""

    proposal: Bytes16
    proposer: Bytes16
    term: Natural
    subject: Subject
    action: Annotated[str, Meta(min_length=1, max_length=64)]
    details: Annotated[bytes, Meta(min_length=1, max_length=MAX_DETAILS)]
    created_ms: Natural
    deadline_ms: Natural


class BallotBody(Statement, frozen=True):
    """The signed content of a ballot."""

    proposal: Bytes16
    proposal_hash: Bytes32
    voter: Bytes16
    term: Natural
    choice: Choice
    weight: Natural
    reasoning: Annotated[str, Meta(max_length=MAX_REASONING)]


@dataclass(frozen=True, slots=True)
class Proposal:
    """A verified proposal, with its bytes as received."""

    body: ProposalBody
    raw: bytes

    @property
    def id(self) -> ProposalId:
        return self.body.proposal

    @property
    def hash(self) -> Digest:
        return sha256(self.raw)

    @property
    def proposer(self) -> SwarmId:
        return SwarmId(self.body.proposer)


def seal_proposal(body: ProposalBody, key: keys.SigningKey) -> bytes:
    return cose.seal(ContentType.PROPOSAL, cbor.encode_struct(body), key, body.federation)


def open_proposal(raw: bytes, federation: bytes, verify: keys.Verify) -> tuple[Proposal, bytes]:
    """Return the verified proposal and its signer's key. Raises RemoteError for a malformed or forged proposal."""
    body, key = open_statement(raw, ContentType.PROPOSAL, ProposalBody, federation, MAX_PROPOSAL, verify)
    return Proposal(body, raw), key


def peek_proposal(raw: bytes) -> ProposalBody:
    """Decode a proposal without verifying it. Raises DecodeError."""
    return cbor.decode_as(cose.parse(raw, MAX_PROPOSAL).payload, ProposalBody)


def peek_ballot(raw: bytes) -> BallotBody:
    """Decode a ballot without verifying it. Raises DecodeError."""
    return cbor.decode_as(cose.parse(raw, MAX_BALLOT).payload, BallotBody)


def seal_ballot(body: BallotBody, key: keys.SigningKey) -> bytes:
    return cose.seal(ContentType.BALLOT, cbor.encode_struct(body), key, body.federation)


def open_ballot(raw: bytes, federation: bytes, verify: keys.Verify) -> tuple[BallotBody, bytes]:
    """Return the verified ballot and its signer's key. Raises RemoteError for a malformed or forged ballot."""
    return open_statement(raw, ContentType.BALLOT, BallotBody, federation, MAX_BALLOT, verify)
