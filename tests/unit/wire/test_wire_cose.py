"""An envelope opens only for its own federation, and only in its exact received form."""

from __future__ import annotations

from itertools import product
from typing import Any

import cbor2
import pytest

from tests.support.offences import charged
from wire import cbor, cose
from wire.errors import BadSignature, DecodeError, Offence, RemoteError
from wire.keys import SigningKey
from wire.types import ContentType

KEY, OTHER = SigningKey(b"k" * 32), SigningKey(b"o" * 32)
HOME, ABROAD = b"h" * 32, b"a" * 32
TYPE = ContentType.BATCH
PAYLOAD = cbor.encode([1, b"two"])
SEALED = cose.seal(TYPE, PAYLOAD, KEY, HOME)
PROTECTED: dict[Any, Any] = {1: -8, 3: str(TYPE), 4: bytes(KEY.public)}
HEADER = cbor2.dumps(PROTECTED, canonical=True)
LIMIT = 1024


def sealed(
    header: object = PROTECTED,
    unprotected: object = None,
    payload: object = PAYLOAD,
) -> bytes:
    """A hand-made COSE_Sign1 with a valid signature over any contents."""
    protected = header if isinstance(header, bytes) else cbor2.dumps(header, canonical=True)
    signature = KEY.sign(cbor2.dumps(["Signature1", protected, b"zenmesh/1\0" + HOME, payload]))
    return b"\xd2" + cbor2.dumps([protected, unprotected or {}, payload, signature], canonical=True)


def opened(raw: bytes, federation: bytes = HOME) -> cose.Envelope:
    return cose.open_as(raw, TYPE, federation, limit=LIMIT)


def test_an_envelope_is_a_cose_sign1() -> None:
    assert sealed() == SEALED


def test_envelope_can_be_reassembled_from_its_parts() -> None:
    envelope = opened(SEALED)
    assert cose.reassemble(TYPE, PAYLOAD, KEY.public, envelope.signature) == envelope == cose.parse(SEALED)
    with pytest.raises(BadSignature):
        cose.check(cose.reassemble(TYPE, PAYLOAD, OTHER.public, envelope.signature), HOME)


@pytest.mark.parametrize("payload", [b"", b"\xff\xff", bytes(800)], ids=["none", "no CBOR", "long"])
def test_payload_may_be_any_bytes(payload: bytes) -> None:
    assert opened(cose.seal(TYPE, payload, KEY, HOME)).payload == payload


class Verifier:
    """Accepts every signature, and records its calls."""

    def __init__(self) -> None:
        self.asked: list[bytes] = []

    def __call__(self, public: bytes, message: bytes, signature: bytes) -> bool:
        self.asked.append(message)
        return True


@pytest.mark.parametrize("size", [0, 23, 24, 255, 256, 5_000, 70_000])
def test_the_signature_covers_the_sig_structure_for_any_payload_size(size: int) -> None:
    verify, payload = Verifier(), b"p" * size
    cose.open_as(cose.seal(TYPE, payload, KEY, HOME), TYPE, HOME, limit=100_000, verify=verify)
    assert verify.asked == [cbor2.dumps(["Signature1", HEADER, b"zenmesh/1\0" + HOME, payload])]


@pytest.mark.parametrize(("size", "times"), [(100, 1), (5_000, 3)])
def test_only_small_verified_envelopes_are_cached_and_separately_for_each_verifier(size: int, times: int) -> None:
    one, other, raw = Verifier(), Verifier(), cose.seal(TYPE, b"q" * size, KEY, HOME)
    for _ in range(3):
        assert cose.open_as(raw, TYPE, HOME, limit=100_000, verify=one) == cose.parse(raw, 100_000)
    cose.open_as(raw, TYPE, HOME, limit=100_000, verify=other)
    assert (len(one.asked), len(other.asked)) == (times, 1)


def test_parsing_verifies_nothing() -> None:
    forged = SEALED[:-1] + bytes([SEALED[-1] ^ 1])
    envelope = cose.parse(forged)
    with pytest.raises(BadSignature, match=r"bad signature on application/zenmesh.batch"):
        cose.check(envelope, HOME)


@pytest.mark.parametrize(
    ("sealed_for", "opened_for"),
    [
        pytest.param(HOME, ABROAD, id="another federation"),
        pytest.param(HOME, cose.GENESIS, id="no federation yet"),
        pytest.param(cose.GENESIS, HOME, id="the genesis, in a federation"),
    ],
)
def test_envelope_does_not_verify_in_another_federation(sealed_for: bytes, opened_for: bytes) -> None:
    raw = cose.seal(TYPE, PAYLOAD, KEY, sealed_for)
    assert opened(raw, sealed_for).payload == PAYLOAD
    with charged(Offence.SIGNATURE, BadSignature):
        opened(raw, opened_for)


def test_envelope_does_not_verify_as_another_content_type() -> None:
    with charged(Offence.PROTOCOL, DecodeError, match=r"zenmesh.batch.* where .*zenmesh.leave.* belongs"):
        cose.open_as(SEALED, ContentType.LEAVE, HOME, limit=LIMIT)


def test_the_type_and_the_signer_are_signed_too() -> None:
    signature = opened(SEALED).signature
    for header in ({**PROTECTED, 3: str(ContentType.LEAVE)}, {**PROTECTED, 4: bytes(OTHER.public)}):
        protected = cbor2.dumps(header, canonical=True)
        raw = b"\xd2" + cbor2.dumps([protected, {}, PAYLOAD, signature], canonical=True)
        with pytest.raises(BadSignature):
            cose.check(cose.parse(raw), HOME)


TAIL = SEALED[2:]  # behind the tag and the array's head
REFUSED: dict[str, bytes] = {
    "nothing": b"",
    "a tag alone": b"\xd2",
    "no tag": SEALED[1:],
    "another tag": b"\xd3" + SEALED[1:],
    "the tag in two bytes": b"\xd8\x12" + SEALED[1:],
    "the tag twice": b"\xd2" + SEALED,
    "a byte behind": SEALED + b"\0",
    "a byte short": SEALED[:-1],
    "an array of three": b"\xd2" + cbor2.dumps([b"", {}, b""]),
    "an array of five": b"\xd2" + cbor2.dumps([b"", {}, b"", bytes(64), 0]),
    "a map": b"\xd2\xa0",
    "an open array": b"\xd2\x9f" + TAIL + b"\xff",
    "an array with a long head": b"\xd2\x98\x04" + TAIL,
    "a detached payload": sealed(payload=None),
    "a payload of text": sealed(payload="text"),
    "an unprotected header": sealed(unprotected={"a": 1}),
    "an unprotected algorithm": sealed(unprotected={1: -8}),
    "a signature of 63 bytes": b"\xd2" + cbor2.dumps([HEADER, {}, PAYLOAD, bytes(63)]),
    "no signature": b"\xd2" + cbor2.dumps([HEADER, {}, PAYLOAD, b""]),
    # the protected header
    "no header": sealed(b""),
    "a header that is no CBOR": sealed(b"\xff"),
    "a header that is no map": sealed([-8]),
    "an empty header": sealed({}),
    "no algorithm": sealed({3: str(TYPE), 4: KEY.public}),
    "no content type": sealed({1: -8, 4: KEY.public}),
    "no kid": sealed({1: -8, 3: str(TYPE)}),
    "a key more": sealed({**PROTECTED, 5: b""}),
    "a critical key": sealed({**PROTECTED, 2: [9]}),
    "another algorithm": sealed({**PROTECTED, 1: -7}),
    "an algorithm by name": sealed({**PROTECTED, 1: "EdDSA"}),
    "an algorithm as float": sealed({**PROTECTED, 1: -8.0}),
    "a key as float": sealed({1.0: -8, 3: str(TYPE), 4: KEY.public}),
    "a key as truth value": sealed({True: -8, 3: str(TYPE), 4: KEY.public}),
    "a content type by number": sealed({**PROTECTED, 3: 0}),
    "a content type in bytes": sealed({**PROTECTED, 3: TYPE.encode()}),
    "a kid of 31 bytes": sealed({**PROTECTED, 4: KEY.public[:-1]}),
    "a kid of 33 bytes": sealed({**PROTECTED, 4: KEY.public + b"\0"}),
    "a kid of text": sealed({**PROTECTED, 4: "k" * 32}),
    "keys in another order": sealed(cbor2.dumps({4: KEY.public, 3: str(TYPE), 1: -8})),
    "a key twice": sealed(b"\xa4\x01\x27" + HEADER[1:]),
    "a long head of the header": sealed(b"\xb8\x03" + HEADER[1:]),
    "an open header": sealed(b"\xbf" + HEADER[1:] + b"\xff"),
    "a byte behind the header": sealed(HEADER + b"\0"),
    "a known tag in the header": sealed({**PROTECTED, 4: cbor2.CBORTag(2, KEY.public)}),
    "a tag of no meaning in the header": sealed({**PROTECTED, 4: cbor2.CBORTag(12345, KEY.public)}),
    "a header nested deep": sealed({**PROTECTED, 3: [[["x"]]]}),
    "a header nested very deep": sealed(b"\x81" * 200),
}


@pytest.mark.parametrize("raw", REFUSED.values(), ids=REFUSED)
def test_a_malformed_envelope_is_refused_despite_a_valid_signature(raw: bytes) -> None:
    with charged(Offence.DECODE, DecodeError):
        opened(raw)


def test_a_protected_header_has_at_most_256_bytes() -> None:
    room = 256 - len(cbor2.dumps({**PROTECTED, 3: "t" * 100}, canonical=True)) + 100
    assert cose.parse(sealed({**PROTECTED, 3: "t" * room})).content_type == "t" * room
    with charged(Offence.OVERSIZE, DecodeError, match="over 256 bytes"):
        cose.parse(sealed({**PROTECTED, 3: "t" * (room + 1)}))


def test_envelope_obeys_the_readers_size_limit() -> None:
    assert cose.parse(SEALED, len(SEALED) - 1) == cose.parse(SEALED)  # the limit excludes the tag
    with charged(Offence.OVERSIZE, DecodeError):
        cose.parse(SEALED, len(SEALED) - 2)


def test_flipping_any_bit_invalidates_an_envelope() -> None:
    for place, bit in product(range(len(SEALED)), range(8)):
        raw = bytearray(SEALED)
        raw[place] ^= 1 << bit
        with pytest.raises(RemoteError):
            opened(bytes(raw))
