"""Edge cases of shared values: unusual entries, clocks that are ahead, cut logs, and attacks on counters."""

from __future__ import annotations

import pytest
from msgspec import Struct

from crdt.counters import MAX_COUNTER, Actor, PNCounter
from crdt.counts import MAX_IDS, Count, id_of
from crdt.ops import Op, OpKind, decode_entry
from crdt.shared import COUNTS, SETS, VALUES, Kind, Shared
from tests.support.replicas import LogWriter, deliver, fork_proof, put, replica_of
from tests.support.sync_pair import Ring
from wire import cbor
from wire.errors import UsageError

KEY = "k"


def op(collection: str, kind: OpKind, value: bytes | None, key: str = KEY) -> Op:
    observed = ((1, 1, 0),) if kind in (OpKind.DEL, OpKind.RM) else ()
    return Op(collection=collection, key=key, kind=kind, value=value, observed=observed)


def write(writer: LogWriter, *ops: Op, hlc: int | None = None) -> None:
    """Write the ops unchanged, since `LogWriter.write` would replace the observed dots of removals."""
    stamp = writer.stamp() if hlc is None else hlc
    writer.batches.append(writer.replica.compose(writer.author, ops, stamp, writer.key))


def count_of(writer: LogWriter, amount: int, name: str | None = None) -> Op:
    id_ = b"" if name is None else id_of(name)
    return op(COUNTS, OpKind.PUT, shared(writer).add(writer.author, KEY, amount, writer.stamp(), id_))


def shared(writer: LogWriter) -> Shared:
    return writer.replica.shared


@pytest.mark.parametrize(
    "strange",
    [
        op(VALUES, OpKind.ADD, b"1"),
        op(COUNTS, OpKind.DEL, None),
        op(COUNTS, OpKind.ADD, b"1"),
        op(COUNTS, OpKind.PUT, b"no count"),
        op(SETS, OpKind.DEL, None),
        op(SETS, OpKind.PUT, cbor.encode([["x", 1, 1, 1]])),
        op("shared-other", OpKind.PUT, b"1"),
        put("shared"),
    ],
    ids=lambda one: f"{one.collection} {one.kind.name}",
)
def test_a_malformed_entry_shows_no_shared_value(strange: Op) -> None:
    writer = LogWriter(Ring())
    write(writer, strange)
    writer.replica.install(writer.author, writer.log)  # as when it came in a snapshot
    assert list(shared(writer).keys()) == []
    assert (shared(writer).kind(KEY), shared(writer).elements(KEY), shared(writer).count(KEY)) == (None, [], 0)


def test_a_swarm_cannot_add_to_the_count_of_another_swarm() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, count_of(alpha, 5))
    (entry,) = alpha.log.entries.values()
    write(beta, decode_entry(entry, 1).op)
    replica = replica_of(ring)
    deliver(replica, [*alpha.batches, *beta.batches])
    assert replica.shared.count(KEY) == 5


def test_a_counter_keeps_counting_after_a_forged_reset_of_future_additions() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, count_of(alpha, 5))
    (actor,) = Count.decode(count_of(alpha, 0).value or b"", alpha.author).added.up.totals
    lie = Count(taken=PNCounter().add(actor, MAX_COUNTER), removed=True)
    write(beta, op(COUNTS, OpKind.PUT, lie.encode()))
    alpha.read(beta)
    assert shared(alpha).count(KEY) == 0
    write(alpha, count_of(alpha, 2))
    write(alpha, count_of(alpha, 1))
    assert shared(alpha).count(KEY) == 3
    assert len(Count.decode(count_of(alpha, 0).value or b"", alpha.author).added.up.totals) == 2


def test_an_addition_with_a_recent_id_counts_once() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, count_of(alpha, 1, "first"))
    beta.read(alpha)
    write(beta, count_of(beta, 1, "first"))
    write(alpha, count_of(alpha, 1, "first"))
    assert (shared(alpha).count(KEY), shared(beta).count(KEY)) == (1, 1)
    for number in range(MAX_IDS):
        write(alpha, count_of(alpha, 1, f"other {number}"))
    write(alpha, count_of(alpha, 1, "first"))
    assert shared(alpha).count(KEY) == MAX_IDS + 2


def remove_counter(writer: LogWriter) -> None:
    write(writer, op(COUNTS, OpKind.PUT, shared(writer).uncount(writer.author, KEY)))


@pytest.mark.parametrize("amount", [1, -1])
@pytest.mark.parametrize("remover", [0, 1])
@pytest.mark.parametrize("repeater", [0, 1])
def test_a_removed_counter_forgets_its_ids(amount: int, remover: int, repeater: int) -> None:
    writers = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    for name in "abc":
        write(writers[0], count_of(writers[0], amount, name))
    writers[1].read(writers[0])
    remove_counter(writers[remover])
    writer = writers[repeater]
    writer.read(writers[remover])
    for name, expected in zip("cabca", [1, 2, 3, 3, 3], strict=True):
        write(writer, count_of(writer, amount, name))
        assert shared(writer).count(KEY) == expected * amount


def test_a_counter_lists_the_ids_since_its_removal_with_the_latest_last() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, count_of(alpha, 1, "removed"))
    remove_counter(alpha)
    write(alpha, count_of(alpha, 1, "first"))
    beta.read(alpha)
    id_ = id_of("second")
    later = alpha.stamp() + 1
    write(beta, op(COUNTS, OpKind.PUT, shared(beta).add(beta.author, KEY, 1, later, id_)), hlc=later)
    assert shared(beta).count_ids(KEY) == id_of("first") + id_


def test_an_addition_that_survives_a_removal_keeps_its_id() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, count_of(alpha, 1, "seen"))
    beta.read(alpha)
    remove_counter(beta)
    write(alpha, count_of(alpha, 10, "concurrent"))
    alpha.read(beta)
    beta.read(alpha)
    for writer in alpha, beta:
        write(writer, count_of(writer, 10, "concurrent"))
        write(writer, count_of(writer, 1, "seen"))
        assert shared(writer).count(KEY) == 11


@pytest.mark.parametrize("marks", [[], [7], [b"\x82\x01\x02"]], ids=["as in 0.8", "wrong type", "wrong length"])
def test_an_entry_without_valid_marks_keeps_its_ids_until_it_is_removed(marks: list[object]) -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    fields = cbor.decode(count_of(alpha, 5, "first").value or b"")
    write(alpha, op(COUNTS, OpKind.PUT, cbor.encode([*fields[:4], *marks])))
    beta.read(alpha)
    write(beta, count_of(beta, 1, "first"))
    assert shared(beta).count(KEY) == 5
    remove_counter(beta)
    write(beta, count_of(beta, 1, "first"))
    assert shared(beta).count(KEY) == 1


def test_an_older_node_can_decode_an_entry_with_all_its_marks() -> None:
    class OlderEntry(Struct, array_like=True):
        added: bytes
        taken: bytes
        removed: bool
        ids: bytes

    count, author = Count(), LogWriter(Ring()).author
    for number in range(MAX_IDS + 1):
        count = count.add(author, 10**15, PNCounter(), 1, id_of(str(number)))
    assert PNCounter.decode(cbor.decode_as(count.encode(), OlderEntry).added).value == 513 * 10**15
    assert Count.decode(count.encode(), author) == count


def test_a_total_has_63_bits() -> None:
    writer = LogWriter(Ring())
    write(writer, count_of(writer, MAX_COUNTER))
    with pytest.raises(UsageError):
        count_of(writer, 1)
    write(writer, count_of(writer, -3))
    assert shared(writer).count(KEY) == MAX_COUNTER - 3


def test_unwritten_batch_is_visible_to_the_next_change() -> None:
    writer = LogWriter(Ring())
    author = writer.author
    first = shared(writer).add(author, KEY, 2, 7)
    second = shared(writer).add(author, KEY, 3, 7, before=first)
    write(writer, op(COUNTS, OpKind.PUT, second))
    assert shared(writer).count(KEY) == 5
    third = shared(writer).add(author, KEY, 4, 8)
    write(writer, op(COUNTS, OpKind.PUT, shared(writer).uncount(author, KEY, third)))
    assert (shared(writer).count(KEY), shared(writer).kind(KEY)) == (0, None)


def test_a_stamp_from_the_future_does_not_count_yet() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(alpha, op(VALUES, OpKind.PUT, b"1"), op(SETS, OpKind.ADD, b"1", "s"), hlc=10)
    beta.read(alpha)
    clear = shared(beta).clear("s")
    write(
        beta, op(VALUES, OpKind.DEL, None), op(SETS, OpKind.PUT, clear, "s"), op(SETS, OpKind.ADD, b"2", "s"), hlc=99
    )
    alpha.read(beta)
    index = shared(alpha)
    assert (index.value(KEY, 50), index.elements("s", 50)) == (b"1", [b"1"])
    assert (index.value(KEY, 99), index.elements("s", 99)) == (None, [b"2"])
    assert list(index.obsolete_entry_ops(alpha.author, 50)) == [], "what shows now is kept"
    assert len(list(index.obsolete_entry_ops(alpha.author, 99))) == 2
    above = [op(VALUES, OpKind.PUT, b"2"), op(SETS, OpKind.ADD, b"1", "s"), put(KEY)]
    assert [index.newest([one], 50) for one in above] == [10, 10, 0]
    assert [index.newest([one], 99) for one in above] == [99, 99, 0]


def test_cutting_a_log_reverts_its_shared_writes() -> None:
    writer = LogWriter(Ring())
    write(writer, put("plain"), op(VALUES, OpKind.PUT, b"1"), op(VALUES, OpKind.PUT, b"1", "other"))
    twin = writer.twin()
    write(writer, op(VALUES, OpKind.PUT, b"2"), op(SETS, OpKind.ADD, b"2", "s"))
    write(twin, put("x"))
    assert shared(writer).value(KEY) == b"2"
    writer.replica.receive_fork(fork_proof(writer, twin, 2))
    assert shared(writer).value(KEY) == b"1"
    assert sorted(shared(writer).keys()) == [(KEY, Kind.VALUE), ("other", Kind.VALUE)]


def test_removal_is_dropped_once_it_hides_nothing() -> None:
    alpha, beta = LogWriter(ring := Ring(), "alpha"), LogWriter(ring, "beta")
    write(
        alpha,
        op(VALUES, OpKind.PUT, b"1"),
        op(SETS, OpKind.ADD, b"1"),
        op(SETS, OpKind.ADD, b"2"),
        count_of(alpha, 1),
    )
    beta.read(alpha)
    write(beta, shared(beta).delete(beta.author, KEY), shared(beta).discard(beta.author, KEY, b"1"), hlc=20)
    write(beta, op(SETS, OpKind.PUT, shared(beta).clear(KEY)), hlc=30)
    write(beta, op(COUNTS, OpKind.PUT, shared(beta).uncount(beta.author, KEY)), hlc=40)
    assert list(shared(beta).obsolete_entry_ops(beta.author, 1 << 63)) == []
    alpha.read(beta)
    write(alpha, *shared(alpha).obsolete_entry_ops(alpha.author, 1 << 63), hlc=50)
    assert alpha.log.entries == {}
    beta.read(alpha)
    write(beta, *shared(beta).obsolete_entry_ops(beta.author, 1 << 63), hlc=60)
    assert beta.log.entries == {}


def test_an_actor_is_named_by_its_swarm_and_term() -> None:
    writer = LogWriter(Ring())
    foreign = Count(added=PNCounter().add(Actor(b"somebody"), 1))
    write(writer, op(COUNTS, OpKind.PUT, foreign.encode()))
    assert shared(writer).count(KEY) == 0


@pytest.mark.parametrize("known_at", range(4))
def test_a_write_limit_hides_the_same_entries_whenever_it_arrives(known_at: int) -> None:
    ring = Ring()
    writer, reader = LogWriter(ring, "alpha"), replica_of(ring)
    for key in ("early", "late", "later"):
        write(writer, op(VALUES, OpKind.PUT, b"1", key))
    for batch in writer.batches[:known_at]:
        reader.receive(batch)
    assert len(list(reader.shared.keys())) == known_at
    limits = {writer.author.swarm: (writer.author.term, 1)}
    reader.shared.restrict(limits, reader.logs.values())
    for batch in writer.batches[known_at:]:
        reader.receive(batch)
    reader.shared.restrict(limits, reader.logs.values())
    assert list(reader.shared.keys()) == [("early", Kind.VALUE)]
    assert reader.root() == writer.replica.root()
    reader.shared.restrict({}, reader.logs.values())
    assert [key for key, _ in reader.shared.keys("la")] == ["late", "later"]
