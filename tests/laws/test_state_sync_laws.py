"""A node that uses state sync from any height reaches the same state as a node that replays every block."""

from __future__ import annotations

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st

from consensus import snapshot
from consensus.chain import Chain
from consensus.history import HistoryRecord
from mesh.protocol.effects import RecordKind
from mesh.protocol.messages import BlockRecord
from mesh.protocol.node.assembly import Recovered, load_chain
from mesh.protocol.node.compaction import CHAIN_FILE
from tests.laws.test_consensus_replicas import GUESTS, ChainBuilder, live
from tests.support.chain_builder import CREATOR
from tests.support.long_chains import Story, caught_up, told
from wire import cbor
from wire.errors import RemoteError

creators = st.lists(
    st.tuples(st.sampled_from(["join", "promote", "bump", "leave"]), st.sampled_from((CREATOR, *GUESTS))),
    min_size=12,
    max_size=40,
).map(live)


class Told(Story):
    def __init__(self, epochs: list[int]) -> None:
        super().__init__(epochs=0, calm=0)
        for number, calm in enumerate(epochs):
            for _ in range(calm):
                self.decide()
            self.renew(number)


def hashes(chain: Chain) -> dict[int, bytes]:
    """The state hash at each height, by replay from the genesis."""
    again, found = Chain.from_genesis(chain.genesis.raw), {}
    for block, certificate in chain.all_blocks():
        again.append(block, certificate)
        found[again.height] = again.state_hash
    return found


def follows(chain: Chain, source: Chain, spacing: int, start: int) -> None:
    """Advance from `start` by blocks or by state sync. The state at each height must equal that of a replay."""
    source.checkpoints.spacing = spacing
    seen = Chain.from_genesis(source.genesis.raw)
    seen.checkpoints.spacing = spacing
    for block, certificate in source.all_blocks():
        seen.append(block, certificate)
    expected = hashes(source)
    for block, certificate in source.all_blocks()[:start]:
        chain.append(block, certificate)
    way = seen.course(start, None, 1 << 30)
    for record in way:
        assert chain.append(*record)
        assert chain.state_hash == expected[chain.height]
    for block, certificate in source.blocks(chain.height + 1, 1 << 30):
        assert chain.append(block, certificate)
        assert chain.state_hash == expected[chain.height]
    assert (chain.state, chain.head_hash, chain.whole) == (source.state, source.head_hash, True)


@pytest.mark.long
@given(creators, st.integers(1, 6), st.integers(0, 40))
def test_state_sync_of_a_creators_chain_equals_replay(builder: ChainBuilder, spacing: int, start: int) -> None:
    chain = builder.chain
    follows(Chain.from_genesis(chain.genesis.raw), chain, spacing, min(start, chain.height))


@pytest.mark.long
@settings(max_examples=settings().max_examples // 6)
@given(st.lists(st.integers(0, 12), min_size=1, max_size=4), st.integers(2, 12), st.integers(0, 60))
def test_state_sync_of_a_governed_chain_equals_replay(epochs: list[int], spacing: int, start: int) -> None:
    chain = Told(epochs).chain
    follows(Chain.from_genesis(chain.genesis.raw), chain, spacing, min(start, chain.height))


@pytest.mark.long
@given(st.integers(0, 90), st.booleans())
def test_snapshot_round_trips_the_state(height: int, whole: bool) -> None:
    story = told()
    assume(height in story.states)
    state = story.states[height]
    raw = snapshot.encode(state, whole=whole)
    again, has_outcomes = snapshot.decode(raw, story.chain.genesis, state.epoch)
    assert (again.hash, has_outcomes) == (state.hash, whole)
    assert snapshot.encode(again, whole=whole) == raw
    assert again.membership == state.membership
    if whole:
        assert again == state


@given(st.data())
def test_a_changed_byte_of_a_snapshot_is_refused_and_changes_nothing(data: st.DataObject) -> None:
    story = told()
    record = story.sync_to(25)
    assert record.state is not None
    changed = bytearray(record.state)
    at = data.draw(st.integers(0, len(changed) - 1))
    changed[at] ^= data.draw(st.integers(1, 255))
    chain = story.fresh()
    for block, certificate in story.chain.all_blocks()[:9]:
        chain.append(block, certificate)
    before = chain.state, chain.head_hash, chain.records()
    with pytest.raises(RemoteError):
        chain.append(record.block, record.certificate, bytes(changed))
    assert (chain.state, chain.head_hash, chain.records()) == before


@given(st.binary(max_size=300))
def test_invalid_snapshot_bytes_are_refused(raw: bytes) -> None:
    with pytest.raises(RemoteError):
        snapshot.decode(raw, told().chain.genesis, 0)


@pytest.mark.long
@settings(max_examples=settings().max_examples // 6)
@given(st.data())
def test_a_synced_disk_gives_the_same_chain_however_it_is_compacted_or_cut(data: st.DataObject) -> None:
    story = told()
    start = data.draw(st.sampled_from([0, 9, 30, 60]))
    chain = story.fresh()
    for block, certificate in story.chain.all_blocks()[:start]:
        chain.append(block, certificate)
    caught_up(chain, story)
    records = [cbor.encode_struct(BlockRecord(*record)) for record in chain.records()]
    folded = data.draw(st.integers(0, len(records)))
    journal = [(int(RecordKind.BLOCK), record) for record in records[data.draw(st.integers(0, folded)) :]]
    again = story.fresh()
    snapshots = {CHAIN_FILE: cbor.encode(records[:folded])}
    assert load_chain(again, Recovered(records=journal, snapshots=snapshots)) == 0
    assert (again.state, again.head_hash, again.records()) == (chain.state, chain.head_hash, chain.records())
    cut = data.draw(st.integers(0, len(records)))
    torn = story.fresh()
    load_chain(torn, Recovered(records=[(int(RecordKind.BLOCK), one) for one in records[:cut]]))
    assert torn.whole, "what was cut within a leap is as if the leap had never begun"
    assert caught_up(torn, story).state == story.chain.state


def test_a_chain_record_has_the_same_fields_as_a_block_record() -> None:
    assert HistoryRecord._fields == BlockRecord.__struct_fields__ == ("block", "certificate", "state")
