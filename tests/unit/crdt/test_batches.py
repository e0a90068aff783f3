"""The encoding of batches and fork proofs, and each reason to refuse them."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from crdt import batch as batches
from crdt import fork
from crdt.batch import MAX_OPS, MAX_OPS_BYTES, Header
from crdt.ops import Author, encode_op
from tests.support.offences import charged
from tests.support.replicas import LogWriter, parted, put
from tests.support.sync_pair import FEDERATION
from wire import cbor, cose, keys
from wire.errors import BadSignature, DecodeError, Offence, ProtocolViolation, RemoteError
from wire.ids import SwarmId, sha256
from wire.keys import SigningKey
from wire.types import BATCH_LIMIT, ContentType

KEY = SigningKey(b"k" * 32)
OPS = batches.encode_ops([encode_op(put("k"))])
HEADER = Header(
    federation=FEDERATION,
    swarm=b"s" * 16,
    term=1,
    seq=1,
    prev_hash=bytes(32),
    hlc=5,
    ops_hash=sha256(OPS),
    state_root=b"r" * 32,
)


def sealed(payload: bytes, content_type: str = ContentType.BATCH) -> bytes:
    return cose.seal(content_type, payload, KEY, FEDERATION)


def holding(ops: bytes) -> bytes:
    """Return a signed batch with these encoded ops, which may be invalid."""
    return cbor.encode([sealed(cbor.encode_struct(replace(HEADER, ops_hash=sha256(ops)))), ops])


def heading(place: int, value: object) -> bytes:
    """A sealed header with one field replaced. An index past the end adds a field."""
    fields = cbor.decode(cbor.encode_struct(HEADER))
    assert isinstance(fields, list)
    fields[place : place + 1] = [value]
    return sealed(cbor.encode(fields))


def test_batch_consists_of_a_signed_header_and_its_ops() -> None:
    raw = batches.build(HEADER, OPS, KEY)
    batch = batches.parse(raw)
    assert raw == cbor.encode([sealed(cbor.encode_struct(HEADER)), OPS])
    assert (batch.raw, batch.ops, batch.signed.header) == (raw, (encode_op(put("k")),), HEADER)
    assert batch.signed.hash == sha256(cbor.encode_struct(HEADER))
    assert batch.signed.author == Author(SwarmId(b"s" * 16), 1)


def test_a_head_keeps_the_signed_header_that_proves_it() -> None:
    signed = batches.parse_header(sealed(cbor.encode_struct(HEADER)))
    head = signed.head
    assert (head.seq, head.hash, head.hlc, head.root) == (1, signed.hash, 5, b"r" * 32)
    assert batches.parse_header(head.envelope) == signed


@pytest.mark.parametrize(
    ("raw", "kind", "offence"),
    [
        pytest.param(b"", DecodeError, Offence.DECODE, id="nothing"),
        pytest.param(bytes(BATCH_LIMIT + 1), DecodeError, Offence.OVERSIZE, id="over 300 KiB"),
        pytest.param(cbor.encode([b""]), DecodeError, Offence.DECODE, id="no ops"),
        pytest.param(cbor.encode({}), DecodeError, Offence.DECODE, id="a map"),
        pytest.param(cbor.encode([b"", OPS]), DecodeError, Offence.DECODE, id="no envelope"),
        pytest.param(cbor.encode(["", OPS]), DecodeError, Offence.DECODE, id="text as header"),
        pytest.param(
            cbor.encode([sealed(cbor.encode_struct(HEADER)), OPS + b"\0"]),
            BadSignature,
            Offence.SIGNATURE,
            id="other ops than the header names",
        ),
        pytest.param(holding(b"\xff"), DecodeError, Offence.DECODE, id="ops that are no CBOR"),
        pytest.param(holding(cbor.encode({})), DecodeError, Offence.DECODE, id="ops that are a map"),
        pytest.param(holding(cbor.encode([])), DecodeError, Offence.DECODE, id="an empty list of ops"),
        pytest.param(holding(cbor.encode([b"op"] * (MAX_OPS + 1))), DecodeError, Offence.DECODE, id="257 ops"),
        pytest.param(holding(cbor.encode([b"op", "op"])), DecodeError, Offence.DECODE, id="an op that is text"),
        pytest.param(holding(bytes(MAX_OPS_BYTES + 1)), DecodeError, Offence.OVERSIZE, id="ops over 256 KiB"),
    ],
)
def test_invalid_batch_is_refused(raw: bytes, kind: type[RemoteError], offence: Offence) -> None:
    with charged(offence, kind):
        batches.parse(raw)


def test_maximum_number_of_ops_is_accepted() -> None:
    assert len(batches.parse(holding(cbor.encode([b"op"] * MAX_OPS))).ops) == MAX_OPS


@pytest.mark.parametrize("place", [2, 3, 5], ids=["term", "number", "clock"])
def test_a_number_of_63_bits_is_read(place: int) -> None:
    header = batches.parse_header(heading(place, (1 << 63) - 1)).header
    assert cbor.decode(cbor.encode_struct(header))[place] == (1 << 63) - 1  # type: ignore[index]


@pytest.mark.parametrize(
    ("envelope", "offence"),
    [
        pytest.param(b"", Offence.DECODE, id="nothing"),
        pytest.param(heading(0, b"f" * 31), Offence.DECODE, id="a federation of 31 bytes"),
        pytest.param(heading(1, b"s" * 17), Offence.DECODE, id="a swarm of 17 bytes"),
        pytest.param(heading(2, -1), Offence.DECODE, id="a negative term"),
        pytest.param(heading(2, 1 << 63), Offence.DECODE, id="a term of 64 bits"),
        pytest.param(heading(3, 0), Offence.DECODE, id="batch 0"),
        pytest.param(heading(3, 1 << 63), Offence.DECODE, id="a number of 64 bits"),
        pytest.param(heading(3, True), Offence.DECODE, id="a truth value as number"),
        pytest.param(heading(4, b""), Offence.DECODE, id="no hash"),
        pytest.param(heading(5, -1), Offence.DECODE, id="a negative clock"),
        pytest.param(heading(7, None), Offence.DECODE, id="no state root"),
        pytest.param(heading(8, 0), Offence.DECODE, id="a field too many"),
        pytest.param(sealed(b"x" * 1024), Offence.OVERSIZE, id="over 1 KiB"),
        pytest.param(
            sealed(cbor.encode_struct(HEADER), ContentType.HEARTBEAT), Offence.PROTOCOL, id="another statement"
        ),
    ],
)
def test_invalid_header_is_refused(envelope: bytes, offence: Offence) -> None:
    with charged(offence, DecodeError):
        batches.parse_header(envelope)


def test_the_signer_and_the_federation_of_a_batch_are_checked() -> None:
    signed = batches.parse(batches.build(HEADER, OPS, KEY)).signed
    batches.verify_header(signed, FEDERATION, KEY.public, keys.verify)
    with charged(Offence.FEDERATION, BadSignature):
        batches.verify_header(signed, b"g" * 32, KEY.public, keys.verify)
    with charged(Offence.SIGNATURE, BadSignature):
        batches.verify_header(signed, FEDERATION, SigningKey(b"m" * 32).public, keys.verify)


# fork proofs


ONE, OTHER = parted(1, 2, 2)  # they share one batch, and conflict on the next two


def test_a_fork_has_one_proof() -> None:
    raw = fork.build(ONE.envelope(2), OTHER.envelope(2))
    proof = fork.parse(raw)
    assert raw == fork.build(OTHER.envelope(2), ONE.envelope(2))
    assert (proof.author, proof.seq, proof.raw) == (ONE.author, 2, raw)
    assert proof.first.envelope.raw < proof.second.envelope.raw


PAIR = [ONE.envelope(2), OTHER.envelope(2)]
MIMIC = cose.seal(ContentType.BATCH, cbor.encode_struct(HEADER), SigningKey(b"m" * 32), FEDERATION)
STRANGER = LogWriter(ONE.ring, "beta")
STRANGER.write(put("k"))
STRANGER.write(put("k"))
LATER = LogWriter(ONE.ring, "alpha", term=2)
LATER.write(put("k"))
LATER.write(put("k"))


@pytest.mark.parametrize(
    ("raw", "kind"),
    [
        pytest.param(b"", DecodeError, id="nothing"),
        pytest.param(bytes(fork.MAX_PROOF + 1), DecodeError, id="over 4 KiB"),
        pytest.param(cbor.encode([ONE.envelope(2)]), DecodeError, id="one header"),
        pytest.param(cbor.encode([b"a", b"b"]), DecodeError, id="no headers"),
        pytest.param(fork.build(ONE.envelope(1), ONE.envelope(1)), DecodeError, id="the same header twice"),
        pytest.param(cbor.encode(sorted(PAIR, reverse=True)), DecodeError, id="in descending order"),
        pytest.param(fork.build(ONE.envelope(2), OTHER.envelope(3)), ProtocolViolation, id="two places of a log"),
        pytest.param(fork.build(ONE.envelope(2), STRANGER.envelope(2)), ProtocolViolation, id="two swarms"),
        pytest.param(fork.build(ONE.envelope(2), LATER.envelope(2)), ProtocolViolation, id="two terms of a swarm"),
        pytest.param(
            fork.build(sealed(cbor.encode_struct(HEADER)), MIMIC),
            ProtocolViolation,
            id="one header under two signatures",
        ),
    ],
)
def test_invalid_proof_is_refused(raw: bytes, kind: type[RemoteError]) -> None:
    with pytest.raises(kind):
        fork.parse(raw)
