"""A replica receives, writes and shows batches. test_replica_cuts.py covers logs that end."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from crdt.batch import MAX_OPS, MAX_OPS_BYTES, encode_ops
from crdt.ops import Op, encode_op
from crdt.owner_log import Flag, Limits
from crdt.replica import Receipt, ReceiptStatus, Replica
from tests.support.offences import charged
from tests.support.replicas import (
    NOW_MS,
    REGISTERS,
    LogWriter,
    add,
    close_term,
    deliver,
    fork_proof,
    parted,
    put,
    receiver,
    whole_picture,
    writer_of,
)
from tests.support.sync_pair import FEDERATION, Ring
from wire.errors import BadSignature, Offence, ProposalTooLarge, ProtocolViolation, RemoteError
from wire.ids import sha256
from wire.keys import SigningKey
from wire.time import HLC_MAX, hlc_of

# receiving


@pytest.mark.parametrize(
    ("held", "arrives", "status", "seq"),
    [
        pytest.param(0, 1, ReceiptStatus.APPLIED, 1, id="the first"),
        pytest.param(1, 2, ReceiptStatus.APPLIED, 2, id="the next"),
        pytest.param(3, 3, ReceiptStatus.DUPLICATE, 3, id="the newest again"),
        pytest.param(3, 1, ReceiptStatus.DUPLICATE, 3, id="an old one again"),
        pytest.param(0, 2, ReceiptStatus.GAP, 0, id="the second before the first"),
        pytest.param(1, 3, ReceiptStatus.GAP, 1, id="one too far"),
    ],
)
def test_an_arriving_batch_gets_its_status_and_changes_the_state_only_if_applied(
    held: int, arrives: int, status: ReceiptStatus, seq: int
) -> None:
    writer = writer_of(3)
    replica = receiver(writer, held)
    before = whole_picture(replica)
    receipt = replica.receive(writer.batches[arrives - 1])
    assert receipt == Receipt(status, writer.author, arrives)
    assert sum(row.seq for row in replica.rows()) == seq
    assert replica.tip(writer.author) == next(((row.seq, row.hash) for row in replica.rows()), (0, bytes(32)))
    assert (whole_picture(replica) == before) is (status is not ReceiptStatus.APPLIED)


def test_a_batch_older_than_the_retained_ones_counts_as_a_duplicate() -> None:
    left, right = parted(1, 3, 1)
    replica = receiver(left, 4, Limits(retained_bytes=0))
    assert replica.receive(right.batches[1]).status is ReceiptStatus.DUPLICATE


def test_batch_from_an_unknown_author_gets_held_status_and_is_not_stored() -> None:
    writer = writer_of(1)
    replica = Replica(FEDERATION, Ring())
    assert replica.receive(writer.batches[0]) == Receipt(ReceiptStatus.HELD, writer.author, 1)
    assert replica.logs == {}


@pytest.mark.parametrize("hlc", [1, hlc_of(NOW_MS + 7_200_000), (HLC_MAX >> 1) - 1])
def test_batch_is_accepted_regardless_of_its_timestamp(hlc: int) -> None:
    """The owner's clock may have been wrong. Its later writes must still reach everyone."""
    writer = LogWriter(Ring())
    replica = Replica(FEDERATION, writer.ring)
    for batch in (writer.write(put("during"), hlc=hlc), writer.write(put("after"), hlc=hlc + 1)):
        assert replica.receive(batch).status is ReceiptStatus.APPLIED


@pytest.mark.parametrize(
    ("held", "forge", "offence"),
    [
        pytest.param(1, lambda s: s.forge([put("x")], key=SigningKey(b"x" * 32)), Offence.SIGNATURE, id="signer"),
        pytest.param(1, lambda s: s.forge([put("x")], federation=b"x" * 32), Offence.FEDERATION, id="federation"),
        pytest.param(1, lambda s: s.forge([put("x")], ops_hash=b"x" * 32), Offence.SIGNATURE, id="ops"),
        pytest.param(1, lambda s: s.forge([put("x")], state_root=b"x" * 32), Offence.ROOT, id="root"),
        pytest.param(1, lambda s: s.forge([put("x")], hlc=1), Offence.CHAIN, id="clock that stands"),
        pytest.param(
            0, lambda s: s.twin(0).forge([put("x")], prev_hash=b"x" * 32), Offence.CHAIN, id="first with past"
        ),
        pytest.param(1, lambda s: s.forge([b"\xff"]), Offence.DECODE, id="op that is none"),
        pytest.param(1, lambda s: s.forge([put("x", b"x" * 900)]), Offence.QUOTA, id="quota"),
        pytest.param(1, lambda s: b"junk", Offence.DECODE, id="no batch"),
    ],
)
def test_a_forged_batch_is_refused_and_nothing_changes(
    held: int, forge: Callable[[LogWriter], bytes], offence: Offence
) -> None:
    writer = writer_of(1)
    replica = receiver(writer, held, Limits(bytes_per_owner=900))
    before = whole_picture(replica)
    with charged(offence, RemoteError):
        replica.receive(forge(writer))
    assert whole_picture(replica) == before


def authors_beyond_the_limit() -> tuple[Replica, LogWriter, LogWriter]:
    ring = Ring()
    one, other = LogWriter(ring, "alpha"), LogWriter(ring, "beta")
    replica = Replica(FEDERATION, ring, Limits(owners=1, terms=0))
    deliver(replica, [one.write(put("k"))])
    return replica, one, other


def test_authors_are_counted() -> None:
    replica, one, other = authors_beyond_the_limit()
    twin = other.twin()
    batch = other.write(put("k"))
    twin.write(put("l"))
    for refused in (
        lambda: replica.receive(batch),
        lambda: replica.receive_fork(fork_proof(other, twin, 1)),
    ):
        before = whole_picture(replica)
        with charged(Offence.QUOTA, ProtocolViolation):
            refused()
        assert whole_picture(replica) == before
    assert replica.receive(one.write(put("k"))).status is ReceiptStatus.APPLIED


# writing


def test_a_receiver_reaches_the_same_state_as_the_writer() -> None:
    writer = writer_of(2)
    replica = receiver(writer, 2)
    assert replica.rows() == writer.replica.rows()
    assert replica.root() == writer.replica.root()


@pytest.mark.parametrize(
    ("ops", "names"),
    [
        pytest.param([put("k" * 129)], "key", id="key"),
        pytest.param([put(f"k{number}") for number in range(MAX_OPS + 1)], "256 operations", id="ops"),
        pytest.param([put(f"k{number}", b"x" * 15_000) for number in range(20)], "262144 bytes", id="bytes"),
        pytest.param([put(f"k{number}", b"x" * 1_000) for number in range(5)], "quota", id="quota"),
    ],
)
def test_a_write_over_a_limit_is_refused_and_nothing_changes(ops: list[Op], names: str) -> None:
    writer = writer_of(1, limits=Limits(bytes_per_owner=4_000))
    before = whole_picture(writer.replica)
    with pytest.raises(ProposalTooLarge, match=names):
        writer.write(*ops)
    assert whole_picture(writer.replica) == before


def ops_of(total: int) -> list[Op]:
    """Ops that take this many bytes when encoded as one batch."""
    ops = [put(f"k{number:02}", b"x" * 16_000) for number in range(16)]
    room = total - len(encode_ops([encode_op(op) for op in [*ops, put("last", b"x" * 256)]]))
    return [*ops, put("last", b"x" * (256 + room))]


@pytest.mark.parametrize(
    "ops",
    [
        pytest.param([put(f"k{number}") for number in range(MAX_OPS)], id="256 ops"),
        pytest.param(ops_of(MAX_OPS_BYTES), id="256 KiB"),
    ],
)
def test_batch_of_maximum_size_is_accepted(ops: list[Op]) -> None:
    writer = LogWriter(Ring())
    batch = writer.write(*ops)
    assert receiver(writer).receive(batch).status is ReceiptStatus.APPLIED


def test_one_byte_more_than_a_full_batch_is_refused() -> None:
    with pytest.raises(ProposalTooLarge):
        LogWriter(Ring()).write(*ops_of(MAX_OPS_BYTES + 1))


def test_a_write_changes_the_root_immediately_and_marks_the_log_dirty() -> None:
    writer = writer_of(1)
    before = writer.replica.root()
    writer.replica.dirty.clear()
    writer.write(put("k"))
    assert writer.replica.root() != before
    assert list(writer.replica.dirty) == [writer.author]


def test_a_writer_is_told_when_there_are_too_many_authors() -> None:
    replica, _, other = authors_beyond_the_limit()
    with pytest.raises(ProposalTooLarge, match="log quota"):
        replica.compose(other.author, [put("k")], 1, other.key)


def test_an_ended_log_takes_no_more_writes() -> None:
    left, right = parted(1, 1, 1)
    left.replica.receive_fork(fork_proof(left, right, 2))
    with pytest.raises(AssertionError, match="forked"):
        left.write(put("k"))


# the version vector


def test_the_root_is_the_hash_of_the_rows() -> None:
    ring = Ring()
    alpha, beta = LogWriter(ring, "alpha"), LogWriter(ring, "beta", term=7)
    replica = Replica(FEDERATION, ring)
    assert replica.root() == sha256(b"zenmesh/federation\0")
    deliver(replica, [alpha.write(put("k")), beta.write(put("k")), beta.write(put("l"))])
    rows = replica.rows()
    assert rows == sorted(rows)
    assert [row.author for row in rows] == sorted([alpha.author, beta.author])
    assert [replica.row(row.author) for row in rows] == rows
    assert replica.root() == sha256(
        b"zenmesh/federation\0",
        *[
            r.swarm + r.term.to_bytes(8, "big") + r.seq.to_bytes(8, "big") + r.hash + r.root + bytes([r.flag])
            for r in rows
        ],
    )


def test_the_numbers_of_the_flags_never_change() -> None:
    assert {flag.name: int(flag) for flag in Flag} == {"LIVE": 0, "FORKED": 1, "CLOSED": 2}


def test_every_change_updates_the_root() -> None:
    left, right = parted(1, 2, 1)
    replica = receiver(left, 0)
    roots = [replica.root()]
    for batch in left.batches:
        replica.receive(batch)
        roots.append(replica.root())
    close_term(replica, left, 3)
    roots.append(replica.root())
    replica.receive_fork(fork_proof(left, right, 2))
    roots.append(replica.root())
    assert len(set(roots)) == len(roots)
    assert replica.root() != roots[1], "forked at a batch is not the same as standing there"


def test_head_returns_the_latest_head_of_a_known_log_and_none_otherwise() -> None:
    writer = writer_of(2)
    replica = receiver(writer, 1)
    head = replica.head(writer.author)
    assert head is not None
    assert head == writer.log.head_at(1)
    assert replica.head(writer.author._replace(term=9)) is None


def test_only_a_new_batch_marks_a_log_dirty() -> None:
    writer = writer_of(2)
    replica = receiver(writer, 2)
    assert list(replica.dirty) == [writer.author]
    replica.dirty.clear()
    replica.receive(writer.batches[0])
    assert not replica.dirty


def test_only_an_authentic_head_of_a_known_author_is_verified() -> None:
    writer = writer_of(1)
    replica = Replica(FEDERATION, writer.ring)
    assert replica.verify_head(writer.envelope(1)) is not None
    assert replica.verify_head(STRANGER.envelope(1)) is None
    with pytest.raises(RemoteError):
        replica.verify_head(writer.batches[0])  # a whole batch, not its header
    with pytest.raises(BadSignature):
        replica.verify_head(writer.envelope(1)[:-1] + b"\0")


STRANGER = LogWriter(Ring(), "stranger")
STRANGER.write(put("k"), add("s", b"e"))


def test_a_register_of_an_unknown_swarm_is_none() -> None:
    assert Replica(FEDERATION, Ring()).get(STRANGER.author.swarm, REGISTERS, "k") is None
