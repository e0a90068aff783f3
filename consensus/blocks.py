"""Blocks, the transactions in them, and the certificates that decide them.

    block       = [height, epoch, parent_hash, time_ms, prev_state_hash, txs]        hash = SHA-256 of these bytes
    core        = [fed, epoch, view, height, block_hash]
    certificate = [core bytes, signer bitmap, [signature…]]    each signature a COSE one over core, by a validator
    tx          = [kind, body]

A block does not contain its view, so its hash stays the same if it is proposed again in a later view. A COMMIT_CERT
decides a block and a PREPARE_CERT locks it. The two kinds of certificate differ only in the signed content type.
While the creator governs, the creator is the only validator and a certificate holds one signature.
`consensus.validators` defines the later validator sets.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Annotated

from msgspec import Meta, Struct

from consensus.fields import Bytes16, Bytes32, Natural, PeerText, Sealed, Signature
from consensus.statements import Statement
from wire import cbor, cose, keys
from wire.errors import BadSignature, DecodeError, Offence
from wire.ids import Digest, PublicKey, SwarmId, sha256
from wire.memo import read_once
from wire.types import KIB, MIB, ContentType

MAX_BLOCK = 1 * MIB
MAX_TX = 64 * KIB
MAX_TXS = 1024
MAX_CERTIFICATE = 64 * KIB

Transaction = Annotated[bytes, Meta(min_length=1, max_length=MAX_TX)]


class Block(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A block: the transactions that were decided at one height of the chain."""

    height: Annotated[int, Meta(ge=1, le=(1 << 62))]
    epoch: Natural
    parent_hash: Bytes32
    time_ms: Natural
    prev_state_hash: Bytes32
    txs: Annotated[tuple[Transaction, ...], Meta(max_length=MAX_TXS)]


class Core(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The signed part of a vote. PRE_PREPARE, PREPARE and COMMIT differ only in the content type."""

    federation: Bytes32
    epoch: Natural
    view: Natural
    height: Natural
    block_hash: Bytes32


class Certificate(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Validator signatures on one `Core`. Bit i of the bitmap is the i-th validator, ordered by swarm ID."""

    core: Annotated[bytes, Meta(max_length=256)]
    signers: Annotated[bytes, Meta(min_length=1, max_length=128)]
    signatures: Annotated[tuple[Signature, ...], Meta(min_length=1, max_length=1024)]


class JoinTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Admit a swarm to the federation.

    `grant` and `join` prove that the swarm holds a ticket. `approved` is set if the creator admitted the swarm
    directly.
    """

    grant: Sealed | None
    certificate: Sealed
    join: Sealed | None
    approved: bool = False


class PromoteTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Promote a learner to a voter: [swarm, statement signed by its queen key]."""

    swarm: Bytes16
    statement: Sealed


class PromoteStatement(Statement, frozen=True):
    """A statement in which a learner proves its liveness by referring to a recent block."""

    swarm: Bytes16
    height: Natural
    block_hash: Bytes32


class TermBumpTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Start a swarm's next term.

    The new queen signs `statement`, which contains the queen's certificate and the position at which the old term's
    log ends.
    """

    statement: Sealed


class TermBumpStatement(Statement, frozen=True):
    """The new queen's statement: its certificate, and the last valid batch of the old term."""

    certificate: Sealed
    close_seq: Natural
    close_hash: Bytes32


class RestoreTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Replace a swarm's lost queen by starting a new term. Used when no quorum is possible without the lost queen.

    See `consensus.takeover`.
    """

    statement: Sealed


class LeaveTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Remove a member at its own request, with a `LeaveStatement` signed by its queen."""

    statement: Sealed


class LeaveStatement(Statement, frozen=True):
    """The statement that a queen signs to leave the federation."""

    swarm: Bytes16
    term: Natural


class ResignTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Remove a member's vote at its own request, with a `ResignStatement` signed by its queen."""

    statement: Sealed


class ResignStatement(Statement, frozen=True):
    """The statement that a queen signs to resign its vote. It is valid for one epoch, so it cannot be replayed."""

    swarm: Bytes16
    term: Natural
    epoch: Natural


class GovernTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Transfer governance to the queens that signed a `SupportStatement`. Other members become learners again."""

    supports: Annotated[tuple[Sealed, ...], Meta(max_length=1024)]


class SupportStatement(Statement, frozen=True):
    """A queen's statement that it is ready to take part in governance."""

    swarm: Bytes16
    term: Natural


class TakeoverTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Transfer governance after the creator is lost (`consensus.takeover`). `supports` is sorted by swarm ID."""

    supports: Annotated[tuple[Sealed, ...], Meta(min_length=1, max_length=1024)]


class ProposalTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Open a proposal: see `consensus.governance.proposals`."""

    proposal: Annotated[bytes, Meta(min_length=1, max_length=60 * KIB)]


class BallotTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Vote on an open proposal."""

    ballot: Sealed


class QuarantineTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Quarantine a queen that signed two conflicting statements. A quarantined queen has no voting weight."""

    first: Sealed
    second: Sealed


class SuspendTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Suspend a failed swarm until it returns. The proof is an accusation certificate (`consensus.accusations`)."""

    accusations: Annotated[tuple[Sealed, ...], Meta(min_length=1, max_length=1024)]


class FailoverTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Replace a failed queen with a backup, given the backup's statement and an accusation certificate.

    No accusations are required for a suspended swarm, since the chain has already confirmed its failure, or for the
    successor in a planned switch.
    """

    statement: Sealed
    accusations: Annotated[tuple[Sealed, ...], Meta(max_length=1024)]


class FailoverStatement(Statement, frozen=True):
    """A backup queen's statement, which identifies the new term and the last valid batch of the previous term."""

    swarm: Bytes16
    term: Natural
    close_seq: Natural
    close_hash: Bytes32
    made_ms: Natural


class EligibleTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Replace the list of a swarm's backups that may take over, with an `EligibleStatement` signed by its queen."""

    statement: Sealed


class EligibleStatement(Statement, frozen=True):
    """A queen's statement that `backups` have every change that it has acknowledged, and that it waits for them.

    `number` is the next value of the swarm's counter, so the statement cannot be replayed. A `successor` has every
    acknowledged change too, and is asked to take over now.
    """

    swarm: Bytes16
    term: Natural
    number: Natural
    backups: Annotated[tuple[PeerText, ...], Meta(max_length=8)]
    successor: PeerText | None


class RenewTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Replace a swarm's certificate within its term, to change the backups and extend the expiry."""

    certificate: Sealed


class ExpireTx(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Record that a swarm's certificate has expired: the block's time is past the certificate's `not_after_ms`."""

    swarm: Bytes16
    not_after_ms: Natural


TxBody = (
    JoinTx
    | PromoteTx
    | TermBumpTx
    | LeaveTx
    | GovernTx
    | ProposalTx
    | BallotTx
    | QuarantineTx
    | SuspendTx
    | FailoverTx
    | RenewTx
    | ExpireTx
    | TakeoverTx
    | RestoreTx
    | ResignTx
    | EligibleTx
)

# By transaction kind. The numbers are stored on the chain and never reused.
_BODIES: dict[int, type[TxBody]] = {
    1: JoinTx,
    2: PromoteTx,
    3: TermBumpTx,
    4: LeaveTx,
    5: GovernTx,
    6: ProposalTx,
    7: BallotTx,
    8: QuarantineTx,
    9: SuspendTx,
    10: FailoverTx,
    11: RenewTx,
    12: ExpireTx,
    13: TakeoverTx,
    14: RestoreTx,
    15: ResignTx,
    16: EligibleTx,
}
_KINDS = {body: kind for kind, body in _BODIES.items()}


def encode_tx(body: TxBody) -> bytes:
    return cbor.encode([_KINDS[type(body)], cbor.encode_struct(body)])


@read_once
def decode_tx(raw: bytes) -> TxBody:
    """Decode a transaction. Raises DecodeError."""
    match cbor.decode(raw, MAX_TX):
        case [int() as code, bytes() as body] if type(code) is int and code in _BODIES:
            return cbor.decode_as(body, _BODIES[code], MAX_TX)
    raise DecodeError("invalid transaction: expected [kind, body] with a known kind")


def join_tx(grant: bytes | None, certificate: bytes, join: bytes | None, *, approved: bool = False) -> bytes:
    return encode_tx(JoinTx(grant, certificate, join, approved))


def promote_tx(federation: bytes, swarm: SwarmId, height: int, block_hash: bytes, key: keys.SigningKey) -> bytes:
    """Build the transaction that a learner submits to become a voter."""
    statement = PromoteStatement(federation, swarm, height, block_hash)
    return encode_tx(PromoteTx(swarm, cose.seal(ContentType.PROMOTE, cbor.encode_struct(statement), key, federation)))


def term_bump_tx(
    federation: bytes, certificate: bytes, key: keys.SigningKey, close_seq: int, close_hash: bytes
) -> bytes:
    """Return the transaction that starts the term of `certificate`, signed by the new queen's `key`."""
    statement = TermBumpStatement(federation, certificate, close_seq, close_hash)
    return encode_tx(TermBumpTx(cose.seal(ContentType.TERM_BUMP, cbor.encode_struct(statement), key, federation)))


def restore_tx(bump: TermBumpTx) -> bytes:
    """Return a RESTORE transaction, which applies the term change `bump` when no quorum is available."""
    return encode_tx(RestoreTx(bump.statement))


def leave_tx(federation: bytes, swarm: SwarmId, term: int, key: keys.SigningKey) -> bytes:
    """Return the transaction that removes a swarm from the federation at its own request."""
    statement = LeaveStatement(federation, swarm, term)
    return encode_tx(LeaveTx(cose.seal(ContentType.LEAVE, cbor.encode_struct(statement), key, federation)))


def resign_tx(federation: bytes, swarm: SwarmId, term: int, epoch: int, key: keys.SigningKey) -> bytes:
    """Return the transaction that resigns a swarm's vote."""
    statement = ResignStatement(federation, swarm, term, epoch)
    return encode_tx(ResignTx(cose.seal(ContentType.RESIGN, cbor.encode_struct(statement), key, federation)))


def failover_tx(statement: FailoverStatement, key: keys.SigningKey, accusations: Sequence[bytes] = ()) -> bytes:
    """Return the transaction by which the backup that holds `key` becomes its swarm's queen."""
    sealed = cose.seal(ContentType.FAILOVER, cbor.encode_struct(statement), key, statement.federation)
    return encode_tx(FailoverTx(sealed, tuple(accusations)))


def eligible_tx(statement: EligibleStatement, key: keys.SigningKey) -> bytes:
    """Return the transaction by which the queen that holds `key` declares which backups may take over."""
    sealed = cose.seal(ContentType.ELIGIBLE, cbor.encode_struct(statement), key, statement.federation)
    return encode_tx(EligibleTx(sealed))


def support(federation: bytes, swarm: SwarmId, term: int, key: keys.SigningKey) -> bytes:
    """Return a queen's signed statement that it is ready to govern."""
    statement = cbor.encode_struct(SupportStatement(federation, swarm, term))
    return cose.seal(ContentType.SUPPORT, statement, key, federation)


def sign_core(core: Core, key: keys.SigningKey, content: ContentType = ContentType.COMMIT) -> bytes:
    """Sign `core` as a validator, and return the 64-byte signature that goes into a certificate."""
    return cose.sign(content, cbor.encode_struct(core), key, core.federation)


def make_certificate(core: Core, signers: list[int], signatures: list[bytes], validators: int) -> bytes:
    """Encode a certificate.

    `signers` lists indexes into the validator set, ascending. `validators` is the set's size.
    """
    bitmap = bytearray((validators + 7) // 8)
    for position in signers:
        bitmap[position // 8] |= 1 << position % 8
    return cbor.encode_struct(Certificate(cbor.encode_struct(core), bytes(bitmap), tuple(signatures)))


def open_certificate(
    raw: bytes,
    validators: Sequence[PublicKey],
    federation: bytes,
    verify: keys.Verify,
    content: ContentType = ContentType.COMMIT,
) -> tuple[Core, list[int]]:
    """Verify a certificate's signatures. Return the signed `Core` and the signers' indexes in `validators`.

    Raises:
        RemoteError: the certificate is malformed, its signer bitmap is inconsistent, or a signature is invalid.
    """
    core, signers = _open_certificate(raw, tuple(validators), federation, verify, content)
    return core, list(signers)


@lru_cache(maxsize=8)  # a certificate is verified when it arrives, and again when its block is appended
def _open_certificate(
    raw: bytes, validators: tuple[PublicKey, ...], federation: bytes, verify: keys.Verify, content: ContentType
) -> tuple[Core, Sequence[int]]:
    cert = cbor.decode_as(raw, Certificate, MAX_CERTIFICATE)
    core = cbor.decode_as(cert.core, Core)
    if core.federation != federation:
        raise BadSignature("certificate belongs to another federation", Offence.FEDERATION)
    size = len(cert.signers)
    signers = [at for at in range(size * 8) if cert.signers[at // 8] >> at % 8 & 1]
    if (
        size != (len(validators) + 7) // 8
        or len(signers) != len(cert.signatures)
        or signers[-1:] > [len(validators) - 1]
    ):
        raise DecodeError("certificate bitmap does not match its signatures or the validator set")
    for position, signature in zip(signers, cert.signatures, strict=True):
        cose.check_signature(content, cert.core, validators[position], signature, federation, verify)
    return core, signers


def block_hash(raw: bytes) -> Digest:
    """Hash a block's bytes exactly as they were received."""
    return sha256(raw)
