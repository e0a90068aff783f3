"""COSE_Sign1 envelopes (RFC 9052 §4.2) with EdDSA: the wire and storage format of signed statements.

An envelope is `18([protected, {}, payload, signature])` with protected header {1 (alg): -8 (EdDSA), 3 (content type),
4 (kid): the signer's 32-byte Ed25519 public key}. The signature covers the Sig_structure
`["Signature1", protected, external_aad, payload]`, where external_aad names the federation, so that nothing signed
for one federation means anything in another. Received bytes are verified and hashed as received, never re-encoded.

    raw = seal("application/zenmesh.batch+cbor;v=1", payload, queen_key, federation)
    envelope = parse(raw)
    check(envelope, federation)          # verifies the kid's signature; membership decides whether it may sign
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import cbor2

from wire import cbor, keys
from wire.errors import BadSignature, DecodeError, Offence
from wire.ids import KEY_SIZE, SIGNATURE_SIZE, PublicKey
from wire.memo import read_once

GENESIS = b""  # replaces the federation ID in the genesis and its certificates, where none exists yet

_AAD = b"zenmesh/1\0"
_GENESIS_AAD = _AAD + b"genesis"
_TAG_SIGN1 = b"\xd2"  # CBOR tag 18
_SIGNATURE1 = b"\x84\x6aSignature1"  # the start of a Sig_structure: an array of four, a text of ten bytes
_EDDSA = -8
_ALG, _CONTENT_TYPE, _KID = 1, 3, 4
_HEADERS = 1024  # cached protected headers: each key signs a few kinds of statements


@dataclass(frozen=True, slots=True)
class Envelope:
    """A parsed COSE_Sign1 envelope. Its signature is not verified until `check` is called."""

    raw: bytes
    content_type: str
    kid: PublicKey
    payload: bytes
    protected: bytes
    signature: bytes


def seal(content_type: str, payload: bytes, key: keys.SigningKey, federation: bytes) -> bytes:
    """Sign `payload` with `key` for `federation` (32 bytes, or `GENESIS`), and return the COSE_Sign1 bytes."""
    signature = sign(content_type, payload, key, federation)
    return _TAG_SIGN1 + cbor.encode([_protected(content_type, key.public), {}, payload, signature])


def sign(content_type: str, payload: bytes, key: keys.SigningKey, federation: bytes) -> bytes:
    """Return only the 64-byte signature that `seal` would put into the envelope."""
    return key.sign(_signed_bytes(_protected(content_type, key.public), payload, federation))


@read_once
def parse(raw: bytes, limit: int = cbor.DEFAULT_LIMIT) -> Envelope:
    """Parse an envelope without verifying its signature.

    Raises:
        DecodeError: `raw` does not have exactly the structure that this module describes, in deterministic form.
    """
    if not raw.startswith(_TAG_SIGN1):
        raise DecodeError("not a COSE_Sign1 (CBOR tag 18)")
    match cbor.decode(raw[1:], limit):
        case [bytes() as protected, dict() as unprotected, bytes() as payload, bytes() as signature]:
            pass
        case _:
            raise DecodeError("not a COSE_Sign1 array")
    if unprotected or len(signature) != SIGNATURE_SIZE:
        raise DecodeError("COSE_Sign1 with an unprotected header or a signature that is not 64 bytes")
    content_type, kid = _read_protected(protected)
    return Envelope(raw, content_type, kid, payload, protected, signature)


def check(envelope: Envelope, federation: bytes, verify: keys.Verify = keys.verify) -> None:
    """Verify an envelope's signature with the public key in its `kid` header.

    Raises BadSignature unless the signature is valid for `federation`, which is a federation ID or `GENESIS`.
    """
    check_signature(envelope.content_type, envelope.payload, envelope.kid, envelope.signature, federation, verify)


def check_signature(
    content_type: str,
    payload: bytes,
    kid: PublicKey,
    signature: bytes,
    federation: bytes,
    verify: keys.Verify = keys.verify,
) -> None:
    """Verify a detached signature, as found in votes and certificates. Raises BadSignature."""
    if not verify(kid, _signed_bytes(_protected(content_type, kid), payload, federation), signature):
        raise BadSignature(f"bad signature on {content_type} for this federation")


@read_once
def open_as(
    raw: bytes, content_type: str, federation: bytes, *, limit: int, verify: keys.Verify = keys.verify
) -> Envelope:
    """Parse an envelope, and verify its content type and signature. Raises DecodeError or BadSignature."""
    envelope = parse(raw, limit)
    if envelope.content_type != content_type:
        raise DecodeError(f"{envelope.content_type} where {content_type} belongs", Offence.PROTOCOL)
    check(envelope, federation, verify)
    return envelope


def reassemble(content_type: str, payload: bytes, kid: PublicKey, signature: bytes) -> Envelope:
    """Rebuild a signed envelope from its parts. `kid` is the signer's public key."""
    protected = _protected(content_type, kid)
    raw = _TAG_SIGN1 + cbor.encode([protected, {}, payload, signature])
    return Envelope(raw, content_type, kid, payload, protected, signature)


@lru_cache(maxsize=_HEADERS)
def _protected(content_type: str, kid: PublicKey) -> bytes:
    header = {_ALG: _EDDSA, _CONTENT_TYPE: str(content_type), _KID: bytes(kid)}
    return bytes(cbor2.dumps(header, canonical=True))


def _signed_bytes(protected: bytes, payload: bytes, federation: bytes) -> bytes:
    aad = _AAD + federation if federation else _GENESIS_AAD
    parts = [_SIGNATURE1]
    for field in (protected, aad, payload):
        parts += (cbor.head(2, len(field)), field)
    return b"".join(parts)


def _read_protected(protected: bytes) -> tuple[str, PublicKey]:
    """Return (content type, kid) from a protected header.

    The header is a map with integer keys, which `wire.cbor` does not support.
    """
    if len(protected) > 256:
        raise DecodeError("protected header over 256 bytes", Offence.OVERSIZE)
    try:
        header: Any = cbor2.loads(
            protected,
            tag_hook=cbor.refuse_tag,
            semantic_decoders=cbor.REFUSED_TAGS,
            max_depth=2,
            allow_indefinite=False,
        )
        content_type, kid = header[_CONTENT_TYPE], header[_KID]
    except Exception as error:  # cbor2's own errors, and those from indexing a value that is no such map
        raise DecodeError(f"protected header is not a CBOR map with content type and kid: {error!r}") from error
    if type(content_type) is not str or type(kid) is not bytes or len(kid) != KEY_SIZE:
        raise DecodeError("protected header with a content type or a kid of another type")
    if protected != _protected(content_type, PublicKey(kid)):  # compare bytes, since other values may decode as equal
        raise DecodeError("protected header is not {alg: EdDSA, content type, kid} in deterministic form")
    return content_type, PublicKey(kid)
