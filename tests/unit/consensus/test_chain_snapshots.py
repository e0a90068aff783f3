"""Each state has exactly one snapshot encoding, whoever governs. A serving node keeps the snapshots that
others need.
"""

from __future__ import annotations

from typing import Any

import cbor2
import pytest

from consensus import history, snapshot
from consensus.governance.state import Policy
from tests.support.chain_builder import swarm
from tests.support.long_chains import Story, creators, told
from wire import cbor
from wire.errors import RemoteError


def snapshot_of(story: Story, height: int, **changes: Any) -> bytes:
    """The snapshot of a tampered state."""
    found = cbor.decode_as(snapshot.encode(story.states[height], whole=True), snapshot.ChainSnapshot, 1 << 30)
    fields = {name: getattr(found, name) for name in found.__struct_fields__}
    return cbor.encode_struct(snapshot.ChainSnapshot(**{**fields, **changes}))


SPELLED_OTHERWISE = {
    "a peak below the members": {"peak": 0},
    "tickets twice": {"tickets": (bytes(16), bytes(16))},
}


@pytest.mark.parametrize("name", SPELLED_OTHERWISE)
def test_a_non_canonical_snapshot_is_refused(name: str) -> None:
    story = told()
    assert story.states[30].membership.peak == len(story.states[30].membership.members())
    with pytest.raises(RemoteError, match="not in canonical form"):
        snapshot.decode(snapshot_of(story, 30, **SPELLED_OTHERWISE[name]), story.chain.genesis, 0)


def test_a_snapshot_from_before_the_handover_has_no_governance_state() -> None:
    builder = creators(3)
    state, genesis = builder.chain.state, builder.chain.genesis
    for whole in (True, False):
        assert snapshot.decode(snapshot.encode(state, whole=whole), genesis, builder.chain.epoch) == (state, True)
    rows = cbor2.loads(snapshot.encode(state, whole=True))
    rows[5] = 1
    with pytest.raises(RemoteError, match="not in canonical form"):
        snapshot.decode(cbor.encode(rows), genesis, 0)


def test_snapshot_includes_per_swarm_and_default_policies() -> None:
    story = told()
    state, genesis = story.states[30], story.chain.genesis
    voter = swarm(story.harness.order[0])
    standing = state.standing.ruled(None, Policy(max_agents=3)).ruled(
        voter, Policy(allowed_types=("coder",), read=False)
    )
    ruled = type(state)(state.membership, standing, state.epoch)
    assert snapshot.decode(snapshot.encode(ruled, whole=True), genesis, state.epoch) == (ruled, True)


def test_served_snapshots_are_cached_within_a_bound(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "_CACHED", 1)
    story = Story(epochs=2, calm=12)
    assert story.course() == story.course()
    checkpoints = story.chain.checkpoints
    for height in sorted(checkpoints._checkpoints):
        assert checkpoints.whole_snapshot(height) is checkpoints.whole_snapshot(height)
    assert list(checkpoints._snapshots) == [max(checkpoints._checkpoints)]
