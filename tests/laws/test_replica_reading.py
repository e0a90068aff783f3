"""Reads always match a naive log of all writes, and removed values never return.

The model scans every op that a replica holds. It uses no entries and no trie, and ignores the order of arrival.
"""

from __future__ import annotations

from typing import NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

from crdt import batch as batches
from crdt import fork
from crdt.ops import Dot, Op, OpKind, decode_op
from crdt.replica import Replica
from tests.support.replicas import (
    REGISTERS,
    SETS,
    LogWriter,
    add,
    delete,
    deliver,
    put,
    remove,
    replica_of,
    stories,
    write_all,
)
from tests.support.sync_pair import Ring

Story = list[list[Op]]
KEYS = "abc"


class Write(NamedTuple):
    """One op of a log. These tuples sort in last-write-wins order."""

    term: int
    hlc: int
    dot: Dot
    op: Op


def writes_held(replica: Replica, scribes: list[LogWriter]) -> list[Write]:
    found = []
    for writer in scribes:
        head = replica.head(writer.author)
        for raw in writer.batches[: head.seq if head else 0]:
            batch = batches.parse(raw)
            header = batch.signed.header
            for place, op in enumerate(batch.ops):
                dot = Dot(header.term, header.seq, place)
                found.append(Write(header.term, header.hlc, dot, decode_op(op)))
    return found


def register(writes: list[Write], key: str) -> bytes | None:
    """Return the winning write's value. A deletion that observed no older write undoes only its own term's writes."""
    ours = sorted((w for w in writes if (w.op.collection, w.op.key) == (REGISTERS, key)), key=lambda w: w[:3])
    while ours and ours[-1].op.kind is OpKind.DEL and not ours[-1].op.observed:
        ours = [w for w in ours if w.term != ours[-1].term]
    return ours[-1].op.value if ours else None


def elements(writes: list[Write], key: str) -> list[bytes]:
    """Return the added elements. A removal counts if it saw the addition, or a later write of the same author."""
    ours = [w for w in writes if (w.op.collection, w.op.key) == (SETS, key)]
    removals = [w for w in ours if w.op.kind is OpKind.RM]
    return sorted(
        {
            w.op.value or b""
            for w in ours
            if w.op.kind is OpKind.ADD and not any(removes(removal, w) for removal in removals)
        }
    )


def removes(removal: Write, added: Write) -> bool:
    if removal.op.value != added.op.value:
        return False
    if removal.term == added.term:
        return removal.dot > added.dot
    return any(seen[0] == added.term and seen >= added.dot for seen in removal.op.observed)


def agree(replica: Replica, scribes: list[LogWriter]) -> None:
    writes, swarm = writes_held(replica, scribes), scribes[0].author.swarm
    listed = {key: value.value for key, value in replica.items(swarm, REGISTERS)}
    for key in KEYS:
        found = replica.get(swarm, REGISTERS, key)
        assert (found.value if found else None) == register(writes, key) == listed.get(key)
        assert replica.elements(swarm, SETS, key) == elements(writes, key)


def plain_register(writes: list[Write], key: str) -> bytes | None:
    """Return a register's value under plain last-write-wins, ordered by (term, clock, dot)."""
    ours = [w for w in writes if (w.op.collection, w.op.key) == (REGISTERS, key)]
    return max(ours, key=lambda w: w[:3]).op.value if ours else None


def successive(terms: list[Story]) -> list[LogWriter]:
    """Return one writer for each term. Each has read all earlier terms before it writes."""
    ring = Ring()
    scribes: list[LogWriter] = []
    for term, story in enumerate(terms, start=1):
        writer = LogWriter(ring, term=term)
        writer.read(*scribes)
        scribes.append(write_all(writer, story))
    return scribes


@pytest.mark.long
@given(terms=st.lists(stories, min_size=1, max_size=3), data=st.data())
def test_reading_agrees_with_a_log_of_all_writes(terms: list[Story], data: st.DataObject) -> None:
    scribes = successive(terms)
    written = [batch for writer in scribes for batch in writer.batches]
    replica = replica_of(scribes[0].ring)
    for place in data.draw(st.lists(st.sampled_from(range(len(written))), max_size=15)):
        replica.receive(written[place])
    agree(replica, scribes)
    deliver(replica, written)
    agree(replica, scribes)
    writes, swarm = writes_held(replica, scribes), scribes[0].author.swarm
    assert len(writes) == sum(len(ops) for story in terms for ops in story)
    for key in KEYS:
        found = replica.get(swarm, REGISTERS, key)
        assert (found.value if found else None) == plain_register(writes, key)


@pytest.mark.long
@given(first=stories, second=stories, other=stories, data=st.data())
def test_a_removed_value_never_returns(first: Story, second: Story, other: Story, data: st.DataObject) -> None:
    """This holds even if older batches arrive late or a fork cuts them off: the newer term saw the removal."""
    older = write_all(LogWriter(Ring()), [*first, [add("a", b"x"), put("a")]])
    twin = write_all(older.twin(data.draw(st.integers(0, len(first)))), other)
    newer = LogWriter(older.ring, term=2)
    newer.read(older)
    write_all(newer, [*second, [remove("a", b"x"), delete("a")]])
    proofs = [
        fork.build(older.envelope(seq), twin.envelope(seq))
        for seq in range(1, min(len(older.batches), len(twin.batches)) + 1)
        if older.batches[seq - 1] != twin.batches[seq - 1]
    ]
    replica = replica_of(older.ring)
    deliver(replica, older.batches[: data.draw(st.integers(0, len(older.batches)))])
    deliver(replica, newer.batches)
    for step in data.draw(st.permutations([*older.batches, *proofs])):
        assert b"x" not in replica.elements(older.author.swarm, SETS, "a")
        assert replica.get(older.author.swarm, REGISTERS, "a") is None
        if step in proofs:
            replica.receive_fork(step)
        else:
            replica.receive(step)
    assert b"x" not in replica.elements(older.author.swarm, SETS, "a")
    assert replica.get(older.author.swarm, REGISTERS, "a") is None
