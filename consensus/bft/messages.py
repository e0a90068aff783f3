"""The messages between replicas: their wire format and their signed parts.

    PRE_PREPARE   [core, leader's signature, block]
    PREPARE, COMMIT            [core, voter, signature]
    CERTIFICATE   [phase, certificate]                 the leader broadcasts a quorum's votes, in a large federation
    VIEW_CHANGE   [header, PREPARE_CERT or null, block or null]
    NEW_VIEW      [header, [view change header…], PREPARE_CERT or null, block or null]
    HEARD         [[envelope…]]                        the receiver's own statements about undecided heights

    core                = [fed, epoch, view, height, block hash]
    view change header  = [fed, epoch, new view, committed height, committed hash, prepared view or -1, prepared hash]
    new view header     = [fed, epoch, view, hash of the view change headers]

A vote is a queen key's signature on the core, under the content type of its phase. Anyone can verify a vote by
rebuilding its COSE_Sign1 envelope. Headers are complete envelopes. Signatures cover a block's hash rather than the
block itself.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from consensus.blocks import MAX_BLOCK, MAX_CERTIFICATE, Core
from consensus.fields import Bytes16, Bytes32, Natural, Signature
from consensus.governance.proposals import MAX_BALLOT
from consensus.statements import Statement, open_statement
from wire import cbor, cose, keys
from wire.errors import BadSignature, Offence
from wire.ids import PublicKey, sha256
from wire.types import KIB, ContentType

MAX_HEADER = 1 * KIB
MAX_VALIDATORS = 1024
MAX_HEARD = 16  # statements per HEARD message

Header = Annotated[bytes, Meta(min_length=1, max_length=MAX_HEADER)]
Shown = Annotated[bytes, Meta(min_length=1, max_length=MAX_BALLOT)]
RawCore = Annotated[bytes, Meta(min_length=1, max_length=256)]
RawBlock = Annotated[bytes, Meta(min_length=1, max_length=MAX_BLOCK)]
RawCertificate = Annotated[bytes, Meta(min_length=1, max_length=MAX_CERTIFICATE)]


class Phase(IntEnum):
    """The three phases of agreement on a block."""

    PRE_PREPARE = 0
    PREPARE = 1
    COMMIT = 2


CONTENT: dict[Phase, ContentType] = {
    Phase.PRE_PREPARE: ContentType.PRE_PREPARE,
    Phase.PREPARE: ContentType.PREPARE,
    Phase.COMMIT: ContentType.COMMIT,
}


class PrePrepare(Struct, frozen=True, array_like=True):
    """A PRE_PREPARE message, in which the leader proposes a block."""

    core: RawCore
    signature: Signature
    block: RawBlock


class Vote(Struct, frozen=True, array_like=True):
    """A PREPARE or COMMIT vote. The message type distinguishes the two."""

    core: RawCore
    voter: Bytes16
    signature: Signature


class CertificateNews(Struct, frozen=True, array_like=True):
    """A message that carries a certificate, which proves that a quorum voted in `phase`."""

    phase: Phase
    certificate: RawCertificate


class ViewChangeHeader(Statement, frozen=True):
    """The signed part of a VIEW_CHANGE. Its signer has left all views below `new_view`."""

    epoch: Natural
    new_view: Natural
    committed_height: Natural
    committed_hash: Bytes32
    prepared_view: Annotated[int, Meta(ge=-1, le=(1 << 63) - 1)]
    prepared_hash: Bytes32


class ViewChange(Struct, frozen=True, array_like=True):
    """A request to move to a higher view.

    If the sender holds a lock, the lock's certificate and block are attached.
    """

    header: Header
    certificate: RawCertificate | None
    block: RawBlock | None


class NewViewHeader(Statement, frozen=True):
    """The signed part of a NEW_VIEW."""

    epoch: Natural
    view: Natural
    changes_hash: Bytes32


class NewView(Struct, frozen=True, array_like=True):
    """A NEW_VIEW message. It contains a quorum of view changes and the forced block, if any."""

    header: Header
    changes: Annotated[tuple[Header, ...], Meta(min_length=1, max_length=MAX_VALIDATORS)]
    certificate: RawCertificate | None
    block: RawBlock | None


class Heard(Struct, frozen=True, array_like=True):
    """A HEARD message, which echoes back statements that the receiver signed about undecided heights.

    The statements are votes, view changes and ballots. The receiver checks that none of these statements is missing
    from its journal.
    """

    statements: Annotated[tuple[Shown, ...], Meta(max_length=MAX_HEARD)]


def open_core(raw: bytes, federation: bytes) -> Core:
    """Decode the signed part of a vote. Raises RemoteError if it is malformed or for another federation."""
    core = cbor.decode_as(raw, Core, 256)
    if core.federation != federation:
        raise BadSignature("vote belongs to another federation", Offence.FEDERATION)
    return core


def check_vote(
    phase: Phase, raw: bytes, key: PublicKey, signature: bytes, federation: bytes, verify: keys.Verify
) -> None:
    """Verify that `key` signed the encoded vote `raw` for `phase`. Raises BadSignature otherwise."""
    cose.check_signature(CONTENT[phase], raw, key, signature, federation, verify)


def open_view_change(raw: bytes, federation: bytes, verify: keys.Verify) -> tuple[ViewChangeHeader, PublicKey]:
    """Verify a header, and return it with the signer's key.

    Raises RemoteError if the header is malformed or forged.
    """
    return open_statement(raw, ContentType.VIEW_CHANGE, ViewChangeHeader, federation, MAX_HEADER, verify)


def open_new_view(raw: bytes, federation: bytes, verify: keys.Verify) -> tuple[NewViewHeader, PublicKey]:
    """Verify a header, and return it with the signer's key.

    Raises RemoteError if the header is malformed or forged.
    """
    return open_statement(raw, ContentType.NEW_VIEW, NewViewHeader, federation, MAX_HEADER, verify)


def hash_of_changes(changes: tuple[bytes, ...]) -> bytes:
    """Hash the view change headers of a NEW_VIEW. The new leader signs this hash."""
    return sha256(cbor.encode(list(changes)))
