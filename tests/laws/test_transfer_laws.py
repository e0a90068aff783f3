"""Directories arrive complete despite faults, and a transfer always ends."""

from __future__ import annotations

from pathlib import PurePath

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from lending.protocol.transfers import service as transfers
from lending.protocol.transfers.service import PATIENCE
from lending.storage.chunk_worker import ChunkWorker
from tests.support.transfer_pair import Nodes
from wire.errors import StoreError
from wire.time import SECOND
from wire.types import MIB

seeds = st.integers(0, 1 << 32)


@given(seeds, st.integers(0, 60), st.sampled_from([0.0, 0.1]), st.integers(0, 6))
@example(seed=0, chunks=55, loss=0.1, faults=2)
def test_transfer_survives_loss_disconnects_and_restarts(seed: int, chunks: int, loss: float, faults: int) -> None:
    nodes = Nodes(seed)
    sender, receiver = nodes["sender"], nodes["receiver"]
    root = sender.hold(chunks)
    nodes.loss = loss
    sender.transfers.offer(root, receiver.peer)
    receiver.fetch(root, "sender")
    for _ in range(faults):
        nodes.run(lambda: False, seconds=nodes.rng.randbelow(200) / 1000)
        match nodes.rng.randbelow(4):
            case 0 | 1:
                nodes.cut("sender", "receiver")
            case 2 if not receiver.ended:
                nodes.cut("sender", "receiver")
                receiver.disk = receiver.disk.after_tear(nodes.rng)
                receiver.start()
                receiver.fetch(root, "sender")
            case _:
                nodes.cut("sender", "receiver")
                sender.start()
                sender.transfers.offer(root, receiver.peer)
        nodes.run(lambda: False, seconds=nodes.rng.randbelow(2000) / 1000)
        nodes.mend("sender", "receiver")
    nodes.run(lambda: receiver.ended)
    assert receiver.ended == [""]
    assert receiver.whole(root)
    assert sender.blamed == receiver.blamed == []


def test_fetch_progress_estimate_rises_to_completion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfers, "CHUNK", 8)  # the size of the chunks here
    nodes, seen = Nodes(0), []
    sender, receiver = nodes["sender"], nodes["receiver"]
    sender.transfers.offer(root := sender.hold(9), receiver.peer)
    receiver.fetch(root, "sender")
    nodes.run(lambda: seen.append(receiver.transfers.permille(root)) or receiver.ended)
    assert (seen[0], seen[-1]) == (0, 1000)
    assert len(set(seen)) > 8


@given(seeds, st.integers(1, 30), st.booleans())
def test_corrupt_source_is_detected_and_another_source_is_used(seed: int, chunks: int, honest: bool) -> None:
    nodes = Nodes(seed, "liar", "honest", "receiver")
    receiver = nodes["receiver"]
    nodes["liar"].lies = True
    root = nodes["liar"].hold(chunks)
    nodes["honest"].store, nodes["honest"].disk = nodes["liar"].store, nodes["liar"].disk
    nodes["honest"].worker = nodes["liar"].worker
    sources = ["liar", "honest"] if honest else ["liar"]
    for source in sources:
        nodes[source].transfers.offer(root, receiver.peer)
    receiver.fetch(root, *sources)
    nodes.run(lambda: receiver.ended)
    assert receiver.ended == ([""] if honest else ["liar sent data that does not match the directory it offered"])
    assert receiver.whole(root) == honest
    assert set(receiver.blamed) == {"liar"}


@given(seeds, st.integers(10, 40), st.integers(0, 300))
def test_disconnect_wastes_less_than_two_chunks(seed: int, chunks: int, after: int) -> None:
    nodes = Nodes(seed)
    sender, receiver = nodes["sender"], nodes["receiver"]
    root = sender.hold(chunks)
    everything = len(sender.store)
    sender.transfers.offer(root, receiver.peer)
    receiver.fetch(root, "sender")
    nodes.run(lambda: False, seconds=after / 1000)
    nodes.cut("sender", "receiver")
    nodes.run(lambda: False, seconds=5)
    nodes.mend("sender", "receiver")
    nodes.run(lambda: receiver.ended)
    assert receiver.ended == [""]
    assert nodes.sent["sender"] <= everything + 2  # counts chunks that were lost in the cut, too


@given(seeds)
def test_a_directory_that_was_not_offered_is_not_served_and_the_fetch_ends(seed: int) -> None:
    nodes = Nodes(seed)
    root = nodes["sender"].hold(3)
    other = nodes["sender"].hold(2)
    nodes["sender"].transfers.offer(other, nodes["receiver"].peer)
    begun = nodes.now
    nodes["receiver"].fetch(root, "sender")
    nodes.run(lambda: nodes["receiver"].ended)
    assert nodes["receiver"].ended == ["sender no longer offers the directory"]
    assert PATIENCE <= nodes.now - begun < PATIENCE + 2 * SECOND
    assert not nodes.sent["sender"]


def test_a_directory_over_the_limit_is_refused_after_its_root() -> None:
    nodes = Nodes(1)
    sender, receiver = nodes["sender"], nodes["receiver"]
    root, ended = sender.hold(5), []
    sender.transfers.offer(root, receiver.peer)
    fetch = receiver.transfers.fetch
    receiver.do(lambda now, out: fetch(root, sender.peer, lambda error, *_: ended.append(error), now, out, 4 * MIB))
    nodes.run(lambda: ended)
    assert "5.0 MiB, exceeds the limit of 4 MiB" in ended[0]
    assert nodes.sent[sender.peer] == 1


def test_unreferenced_chunks_are_deleted_unless_a_keeper_cannot_be_read() -> None:
    def broken(now: int) -> list[bytes]:
        raise StoreError(PurePath("archive"), "cannot be read")

    nodes = Nodes(1)
    node = nodes["sender"]
    kept, other = node.hold(3), node.hold(3)
    node.transfers.keep_found("archive", broken)
    nodes.run(lambda: False, seconds=2 * 3600)
    assert node.whole(other)
    node.transfers.keep_found("archive", lambda now: [kept])
    nodes.run(lambda: False, seconds=2 * 3600)
    assert node.whole(kept)
    assert len(node.store) == 5  # the root, one page and three files of `kept`


def test_received_directory_is_not_sent_again_for_a_week() -> None:
    nodes = Nodes(1)
    sender, receiver = nodes["sender"], nodes["receiver"]
    receiver.worker = ChunkWorker(receiver.store, lambda body: None, room=MIB)
    sender.transfers.offer(root := sender.hold(3), receiver.peer)
    for days in (0, 6, 6):
        nodes.run(lambda: False, seconds=days * 24 * 3600)
        receiver.ended.clear()
        receiver.fetch(root, "sender")
        nodes.run(lambda: receiver.ended)
        assert nodes.sent[sender.peer] == len(receiver.store) == 5
    nodes.run(lambda: False, seconds=7 * 24 * 3600 + 1800)
    assert len(receiver.store) == 0


def test_fast_sender_cannot_outpace_garbage_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("lending.protocol.transfers.service.SWEEP_BYTES", 100)
    nodes = Nodes(1)
    sender, receiver = nodes["sender"], nodes["receiver"]
    for _ in range(4):
        nodes.run(lambda: False, seconds=90)
        sender.transfers.offer(root := sender.hold(3), receiver.peer)
        receiver.ended.clear()
        receiver.fetch(root, "sender")
        nodes.run(lambda: receiver.ended)
        assert receiver.whole(root)
        assert len(receiver.store) == 5
