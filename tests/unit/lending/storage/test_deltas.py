"""After a few edits a directory travels as one small delta. A delta uses only what both nodes have exchanged."""

from __future__ import annotations

from hashlib import sha256
from random import Random

import pytest
from msgspec.structs import replace

from lending.storage.chunks import chunks_of
from lending.storage.deltas import pack_delta, unpack_delta
from tests.support.transfer_pair import Machine, Nodes
from wire.delta import Delta, DeltaPart, Slice, packed
from wire.errors import DecodeError
from zenmesh.common.manifest import CHUNK, MAX_SIZE, Entry, Kind
from zenmesh.files.trees.packer import Packer

SIZE = 5000  # of a file, at least. Random bytes do not compress, so only a delta can be smaller
FILES = {f"file{number:02}": Random(number).randbytes(SIZE + number) for number in range(30)}
FILES["history"] = Random(99).randbytes(CHUNK + SIZE)
EDIT = {"file07": FILES["file07"] + b"a line"}
EDITS = {
    "a longer file": FILES | EDIT,
    "a new file": FILES | {"file07b": b"new"},
    "a deleted file": {name: data for name, data in FILES.items() if name != "file03"},
    "a renamed file": {name.replace("file03", "moved"): data for name, data in FILES.items()},
    "a longer large file": FILES | {"history": FILES["history"] + b"a turn"},
    "an insertion in a large file": FILES | {"history": b"a turn" + FILES["history"]},
}


def hold(machine: Machine, files: dict[str, bytes], origin: bytes = b"shop") -> bytes:
    packer = Packer(machine.store)
    for name, data in sorted(files.items()):
        packer.add(Entry(name.encode(), Kind.FILE), [data])
    return packer.finish(origin=origin)


def send(nodes: Nodes, files: dict[str, bytes], source="bob", target="alice", origin: bytes = b"shop") -> int:
    """Transfer a directory, and return the bytes that this took."""
    sender, receiver = nodes[source], nodes[target]
    before = sender.counters["chunk_bytes_sent"]
    sender.transfers.offer(root := hold(sender, files, origin), receiver.peer)
    receiver.fetch(root, source)
    nodes.run(lambda: receiver.ended)
    sender.transfers.withdraw(root, receiver.peer)
    assert (receiver.ended.pop(), receiver.blamed, receiver.whole(root)) == ("", [], True)
    return sender.counters["chunk_bytes_sent"] - before


@pytest.fixture
def nodes() -> Nodes:
    """Return three nodes. Bob has sent `FILES` to Alice."""
    nodes = Nodes(1, "alice", "bob", "carol")
    send(nodes, FILES)
    nodes.sent.clear()
    return nodes


@pytest.mark.matrix
@pytest.mark.parametrize("edit", EDITS)
def test_edit_is_transferred_in_one_small_response(nodes: Nodes, edit: str) -> None:
    assert send(nodes, EDITS[edit]) < SIZE / 2
    assert not nodes.sent, "no whole chunk"


@pytest.mark.long
def test_a_result_builds_on_what_was_sent_also_after_many_checkpoints(nodes: Nodes) -> None:
    for number in range(26):
        send(nodes, {"notes": b"%d" % number}, "alice", "bob", origin=b"")
    assert send(nodes, EDIT, "alice", "bob", origin=b"") < SIZE / 2


def test_other_repository_with_the_same_paths_is_not_used_as_a_base(nodes: Nodes) -> None:
    send(nodes, dict.fromkeys(FILES, b"other"), origin=b"blog")
    assert send(nodes, FILES | EDIT) < SIZE / 2


@pytest.mark.long
def test_data_without_a_usable_delta_is_sent_as_whole_chunks(nodes: Nodes) -> None:
    assert send(nodes, FILES | EDIT | {"history": Random(5).randbytes(2 * CHUNK)}) < 2 * CHUNK + SIZE


@pytest.mark.matrix
@pytest.mark.parametrize("name", ["alice", "bob"])
@pytest.mark.parametrize("has_crashed", [False, True])
def test_bases_outlast_a_restart_and_a_crash_costs_only_bytes(nodes: Nodes, name: str, has_crashed: bool) -> None:
    records = [] if has_crashed else nodes[name].transfers.records()
    nodes[name].start()
    for record in records:
        nodes[name].transfers.restore(*record)
    assert (send(nodes, FILES | EDIT) > SIZE) == has_crashed
    assert send(nodes, FILES | EDIT | {"new": b"new"}) < SIZE / 2


@pytest.mark.parametrize("name", ["alice", "bob"])
def test_a_directory_arrives_though_its_base_is_gone(nodes: Nodes, name: str) -> None:
    nodes[name].store.drop({hold(nodes["carol"], FILES)}, idle_s=0)
    assert send(nodes, FILES | EDIT) > SIZE


def test_data_from_one_peer_is_not_a_base_for_another(nodes: Nodes) -> None:
    send(nodes, {"hello": b"hello"}, "alice", "carol", origin=b"")
    hold(nodes["carol"], FILES)
    assert send(nodes, EDIT, "alice", "carol", origin=b"") > SIZE


@pytest.mark.matrix
@pytest.mark.parametrize("restarts", [False, True])
def test_directory_withdrawn_in_transit_is_not_a_base(nodes: Nodes, restarts: bool) -> None:
    alice, bob = nodes["alice"], nodes["bob"]
    secret = {"secret": Random(7).randbytes(CHUNK // 2)}
    bob.transfers.offer(root := hold(bob, FILES | secret), alice.peer)
    alice.fetch(root, "bob")
    nodes.run(lambda: bob.transfers.served(root, alice.peer))
    if restarts:
        records = bob.transfers.records()
        bob.start()
        for record in records:
            bob.transfers.restore(*record)
    bob.transfers.withdraw(root, alice.peer, arrived=False)
    nodes.run(lambda: alice.ended)
    assert alice.ended.pop() == "bob no longer offers the directory"
    assert not any(root in body for _, body in bob.transfers.records())
    assert send(nodes, FILES | EDIT) < SIZE / 2, "it builds on the directory before"


def test_a_directory_that_had_arrived_stays_a_base_when_a_later_task_is_cancelled(nodes: Nodes) -> None:
    alice, bob = nodes["alice"], nodes["bob"]
    bob.transfers.offer(root := hold(bob, FILES), alice.peer)
    bob.transfers.withdraw(root, alice.peer, arrived=False)
    assert send(nodes, FILES | EDIT) < SIZE / 2


@pytest.fixture
def delta(nodes: Nodes) -> Delta:
    bob = nodes["bob"]
    made = pack_delta(hold(bob, FILES | EDIT), [hold(bob, FILES)], bob.store)
    assert made is not None
    return made


def test_a_receiver_reads_no_base_that_the_sender_has_not_had(nodes: Nodes, delta: Delta) -> None:
    store, before = nodes["alice"].store, len(nodes["alice"].store)
    unpack_delta(delta, (), store, MAX_SIZE)
    assert len(store) == before + 1, "only the root needs no base"
    unpack_delta(delta, delta.bases, store, MAX_SIZE)
    assert all(name in store for name in chunks_of(delta.root, nodes["bob"].store))


def test_a_directory_over_the_limit_ends_after_its_root(nodes: Nodes, delta: Delta) -> None:
    store = nodes["alice"].store
    assert unpack_delta(delta, delta.bases, store, SIZE) == len(store.get(delta.root))


BAD = {
    "not listed in the directory's manifest": [DeltaPart((), packed(b"a lie", b""))],
    "size of 1048577 bytes": [DeltaPart((), packed(bytes(CHUNK + 1), b""))],
    "invalid zstd": [DeltaPart((), b"a lie")],
    "dictionary exceeds the limit": [
        DeltaPart((Slice(bytes(32), 0, CHUNK),) * 3 + (Slice(bytes(32), CHUNK, 0),), b"")
    ],
    "slices": [DeltaPart((Slice(bytes(32), 0, 1),) * 64, b"")] * 17,
}


@pytest.mark.matrix
@pytest.mark.parametrize("error", BAD)
def test_a_bad_part_is_refused(nodes: Nodes, delta: Delta, error: str) -> None:
    store = nodes["alice"].store
    with pytest.raises(DecodeError, match=error):
        unpack_delta(replace(delta, parts=(*delta.parts, *BAD[error])), delta.bases, store, MAX_SIZE)
    assert sha256(b"a lie").digest() not in store
