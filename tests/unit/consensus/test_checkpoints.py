"""A chain that resumes from a checkpoint on disk has the state of a full replay, or refuses the checkpoint."""

from __future__ import annotations

from collections.abc import Callable

import msgspec
import pytest

from consensus import checkpoint, snapshot
from consensus.chain import Chain
from consensus.checkpoint import SavedCheckpoint
from consensus.epoch_ends import EpochEnds
from consensus.growth import Growth
from consensus.history import HistoryRecord
from tests.support.chain_builder import swarm
from tests.support.long_chains import Story, caught_up, creators, told
from wire.errors import RemoteError


def standing_at(height: int) -> Chain:
    chain = told().fresh()
    for pair in told().chain.all_blocks()[:height]:
        chain.append(*pair)
    return chain


def saved_by(chain: Chain) -> SavedCheckpoint:
    newest = chain.checkpoints.newest(chain.height)
    assert newest is not None
    return checkpoint.decode(checkpoint.encode(chain.saved(newest)))


def resumed(chain: Chain) -> Chain:
    """Resume a new chain from the disk of `chain`."""
    later = Chain.from_genesis(chain.genesis.raw)
    later.checkpoints.spacing = chain.checkpoints.spacing
    for record in chain.records()[later.resume(saved_by(chain), chain.records()) :]:
        assert later.append(*record)
    return later


CHAINS: dict[str, Callable[[], Chain]] = {
    "every block": lambda: told().chain,
    "behind a leap": lambda: caught_up(told().fresh(), told()),
    "from block to block, then a leap": lambda: caught_up(standing_at(9), told()),
    "of a creator": lambda: creators(40).chain,
}


@pytest.mark.parametrize("name", CHAINS)
def test_a_resumed_chain_equals_a_full_replay(name: str) -> None:
    chain = CHAINS[name]()
    later = resumed(chain)
    assert (later.state, later.head_hash, later.time_ms) == (chain.state, chain.head_hash, chain.time_ms)
    assert (later.records(), later.first, later.whole) == (chain.records(), chain.first, True)
    assert later.course(0, None, 1 << 30) == chain.course(0, None, 1 << 30), "and leads others as before"
    assert later.growth.rows() == chain.growth.rows(), "no block counts twice"
    assert later.replays.rows() == chain.replays.rows()
    assert later._hash_at(chain.first - 1) == chain._hash_at(chain.first - 1)
    assert resumed(later).state == chain.state


def test_resuming_verifies_only_one_certificate() -> None:
    chain, asked = told().chain, []
    later = Chain.from_genesis(chain.genesis.raw, lambda *told: asked.append(told) is None)
    asked.clear()
    later.resume(saved_by(chain), chain.records())
    assert len(asked) <= len(chain.validators()), "one certificate"


SPOILT: dict[str, Callable[[SavedCheckpoint, list[HistoryRecord]], tuple[SavedCheckpoint, list[HistoryRecord]]]] = {
    "another epoch": lambda s, r: (msgspec.structs.replace(s, epoch=s.epoch + 1), r),
    "another block": lambda s, r: (msgspec.structs.replace(s, position=s.position - 1), r),
    "no block before": lambda s, r: (msgspec.structs.replace(s, position=0), r),
    "nothing at all": lambda s, r: (s, []),
    "no block behind": lambda s, r: (s, r[: s.position]),
    "a block that is lost": lambda s, r: (msgspec.structs.replace(s, position=s.position - 1), [*r[:9], *r[10:]]),
    "another state": lambda s, r: (
        msgspec.structs.replace(s, state=snapshot.encode(told().chain.state, whole=True)),
        r,
    ),
    "no outcomes": lambda s, r: (
        msgspec.structs.replace(s, state=snapshot.encode(told().states[told().chain.height - 20], whole=False)),
        r,
    ),
    "a certificate that is none": lambda s, r: (
        s,
        [*r[: s.position], r[s.position]._replace(certificate=r[0].certificate), *r[s.position + 1 :]],
    ),
}


@pytest.mark.parametrize("name", SPOILT)
def test_an_invalid_checkpoint_leaves_the_chain_at_the_genesis(name: str) -> None:
    chain = told().chain
    saved, records = SPOILT[name](saved_by(chain), chain.records())
    later = Chain.from_genesis(chain.genesis.raw)
    with pytest.raises(RemoteError):
        later.resume(saved, records)
    assert (later.height, later.state, later.records()) == (0, told().fresh().state, [])


def test_epoch_ends_are_stored_compactly_and_read_in_any_order() -> None:
    turns, snapshots = (
        EpochEnds(),
        [b"%d" % number + b"".join(b"%d" % n for n in range(5000)) for number in range(150)],
    )
    for number, raw in enumerate(snapshots):
        turns.note(10 * number + 10, number, number, raw)
    ends = turns.between(0, 10_000)
    assert sum(len(turn.packed) for turn in ends) < 3 * len(snapshots[0])
    for number in (0, 149, 63, 64, 65, 1, 127, 128, 129, 148):
        assert turns.snapshot(ends[number]) == snapshots[number]
    assert [turn.height for turn in turns.between(20, 40)] == [30, 40]
    assert turns.next(1500) == ends[-1]
    assert turns.next(1501) is None


def test_fork_in_an_old_epoch_is_verified_against_that_epochs_validators() -> None:
    story = Story(epochs=2, calm=12)
    state = resumed(story.chain).checkpoints.during(12, story.chain.genesis)
    assert state is not None
    assert state.validators == story.states[12].validators


def test_restored_growth_does_not_count_a_block_twice() -> None:
    growth = Growth.restored([(3, swarm("alpha"), 7)], 200_000)
    growth.note([b"of a block that is counted"], 200_000)
    assert growth.rows() == ((3, swarm("alpha"), 7),)
    assert growth.of(swarm("alpha"), 200_000) == 7
