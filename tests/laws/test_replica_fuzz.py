"""Bytes that a replica refuses raise RemoteError and change nothing.

The inputs are random bytes, valid bytes with a few changes, and well-formed statements that break a rule but have the
author's signature. Any member can send the last kind.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import batch as batches
from crdt import fork
from crdt.batch import MAX_OPS
from crdt.ops import decode_entry, decode_op, encode_entry, encode_op
from crdt.owner_log import Flag
from crdt.replica import ReceiptStatus, Replica
from crdt.snapshot import encode_snapshot, load_snapshot
from tests.support.replicas import (
    JUNK,
    LogWriter,
    add,
    check,
    delete,
    flipped,
    put,
    rebuilt,
    remove,
    replica_of,
    whole_picture,
)
from tests.support.sync_pair import FEDERATION, Ring
from wire import cbor, cose
from wire.errors import RemoteError
from wire.ids import sha256
from wire.types import ContentType


def author_and_twin() -> tuple[LogWriter, LogWriter]:
    one = LogWriter(Ring())
    one.write(put("a", b"1"), add("s", b"e"))
    one.write(put("b"), delete("a"), remove("s", b"e", ((0, 1, 1),)))
    other = one.twin()
    one.write(put("c"))
    other.write(put("d"))
    return one, other


ONE, OTHER = author_and_twin()
PROOF = fork.build(ONE.envelope(3), OTHER.envelope(3))
ENTRY = encode_entry(1, 0, 1, encode_op(delete("k", ((1, 2, 3),))))


def convicted() -> bytes:
    replica = replica_of(ONE.ring)
    load_snapshot(replica, encode_snapshot(ONE.replica, ONE.author))
    replica.receive_fork(PROOF)
    return encode_snapshot(replica, ONE.author)


Parser = Callable[[Replica, bytes], Any]
PARSERS: dict[str, tuple[Parser, bytes]] = {
    "batch": (lambda replica, raw: batches.parse(raw), ONE.batches[2]),
    "header": (lambda replica, raw: batches.parse_header(raw), ONE.envelope(3)),
    "proof": (lambda replica, raw: fork.parse(raw), PROOF),
    "op": (lambda replica, raw: decode_op(raw), encode_op(remove("s", b"e", ((1, 2, 3),)))),
    "entry": (lambda replica, raw: decode_entry(raw, 1), ENTRY),
    "receive": (lambda replica, raw: replica.receive(raw), ONE.batches[2]),
    "receive_fork": (lambda replica, raw: replica.receive_fork(raw), PROOF),
    "verify_head": (lambda replica, raw: replica.verify_head(raw), ONE.envelope(3)),
    "load_snapshot": (load_snapshot, encode_snapshot(ONE.replica, ONE.author)),
    "load_snapshot of a fork": (load_snapshot, convicted()),
}
every_parser = pytest.mark.parametrize("name", PARSERS)
ENVELOPES = ("header", "verify_head")  # envelopes have a CBOR tag, which `cbor.decode` refuses


def holding_two() -> Replica:
    replica = replica_of(ONE.ring)
    for batch in ONE.batches[:2]:
        replica.receive(batch)
    return replica


def accept_or_refuse(name: str, raw: bytes, good: bytes | None = None) -> None:
    """Parse `raw`, and assert that the replica changes only if `raw` is `good`. Only RemoteError may be raised."""
    parser, _ = PARSERS[name]
    replica = holding_two()
    before = whole_picture(replica)
    try:
        parser(replica, raw)
    except RemoteError:
        assert whole_picture(replica) == before
        return
    check(replica)
    if raw != good:
        assert whole_picture(replica) == before, "nothing that nobody signed changes a replica"


@pytest.mark.matrix
@every_parser
@given(raw=st.binary(max_size=200))
def test_noise_is_refused(name: str, raw: bytes) -> None:
    accept_or_refuse(name, raw)


@pytest.mark.matrix
@every_parser
@given(data=st.data())
def test_input_with_changed_bytes_is_accepted_or_refused_cleanly(name: str, data: st.DataObject) -> None:
    good = PARSERS[name][1]
    accept_or_refuse(name, data.draw(flipped(good)), good)


@pytest.mark.matrix
@pytest.mark.parametrize("name", [name for name in PARSERS if name not in ENVELOPES])
@given(data=st.data())
def test_input_with_a_changed_field_is_accepted_or_refused_cleanly(name: str, data: st.DataObject) -> None:
    good = PARSERS[name][1]
    raw = data.draw(rebuilt(good))
    if name.startswith("load_snapshot") and same_state(raw, good):
        return
    accept_or_refuse(name, raw, good)


def same_state(raw: bytes, good: bytes) -> bool:
    """Return True if two encoded snapshots have the same head and the same entries, in any order."""
    one, other = cbor.decode(raw), cbor.decode(good)
    assert isinstance(one, list)
    assert isinstance(other, list)
    with suppress(TypeError, IndexError):
        return bool(one[:5] == other[:5] and set(one[5]) == set(other[5]))
    return False


@st.composite
def by_the_author(draw: st.DrawFn) -> bytes:
    """Sign the author's next batch with one invalid header field or op."""
    writer = ONE.twin(2)
    ops = [encode_op(put("e")), encode_op(add("s", b"e")), encode_op(delete("b"))]
    place = draw(st.integers(-1, len(ops) - 1))
    if place >= 0:
        ops[place] = draw(flipped(ops[place]) | rebuilt(ops[place]) | st.binary(max_size=40))
    if draw(st.booleans()):
        ops = (ops * MAX_OPS)[: draw(st.integers(0, MAX_OPS + 1))]
    encoded = batches.encode_ops(ops)
    fields = cbor.decode(batches.parse(writer.forge([put("e")])).signed.envelope.payload)
    assert isinstance(fields, list)
    fields[6] = sha256(encoded)
    with suppress(RemoteError, AssertionError):
        fields[7] = writer.log.preview(ops, writer.log.seq + 1, writer.stamp())
    if place < 0:
        fields[draw(st.integers(0, 7))] = draw(JUNK | st.integers(0, 5))
    return cbor.encode([cose.seal(ContentType.BATCH, cbor.encode(fields), writer.key, FEDERATION), encoded])


@given(raw=by_the_author())
def test_any_signed_batch_is_applied_whole_or_not_at_all(raw: bytes) -> None:
    replica = holding_two()
    before = whole_picture(replica)
    try:
        status = replica.receive(raw).status
    except RemoteError:
        status = ReceiptStatus.HELD
    check(replica)
    assert (whole_picture(replica) != before) is (status in (ReceiptStatus.APPLIED, ReceiptStatus.FORKED))


@given(one=by_the_author(), other=by_the_author())
def test_any_two_signed_batches_leave_the_replica_consistent(one: bytes, other: bytes) -> None:
    replica = holding_two()
    for raw in (one, other, one):
        with suppress(RemoteError):
            replica.receive(raw)
        check(replica)
    with suppress(RemoteError):
        envelopes = [batches.parse(raw).signed.envelope.raw for raw in (one, other)]
        replica.receive_fork(fork.build(*envelopes))
    check(replica)
    assert {log.flag for log in replica.logs.values()} <= {Flag.LIVE, Flag.FORKED}
