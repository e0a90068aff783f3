"""The base class and verification shared by all statements that queens sign."""

from __future__ import annotations

from typing import TypeVar

from msgspec import Struct

from consensus.fields import Bytes32
from wire import cbor, cose, keys
from wire.errors import BadSignature, Offence
from wire.ids import PublicKey
from wire.memo import read_once
from wire.types import ContentType


class Statement(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Base class of signed statements. `federation` is informational: the signature already covers it."""

    federation: Bytes32


StatementT = TypeVar("StatementT", bound=Statement)


@read_once
def open_statement(
    raw: bytes, content: ContentType, kind: type[StatementT], federation: bytes, limit: int, verify: keys.Verify
) -> tuple[StatementT, PublicKey]:
    """Verify an envelope of at most `limit` bytes, and return its statement and its signer's key.

    Raises:
        RemoteError: the envelope is malformed or forged, or belongs to another federation.
    """
    envelope = cose.open_as(raw, content, federation, limit=limit, verify=verify)
    body = cbor.decode_as(envelope.payload, kind)
    if body.federation != federation:
        what = content.name.lower().replace("_", "-")
        raise BadSignature(f"{what} statement belongs to another federation", Offence.FEDERATION)
    return body, envelope.kid
