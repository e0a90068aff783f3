"""A newcomer on a slow link gets each log once, blames nobody, and is not held up by a slow peer."""

from __future__ import annotations

import pytest

from mesh.protocol.effects import Send
from mesh.protocol.replication.slow_peers import LEAST, WINDOW, SlowPeers
from tests.support.newcomers import Arrival
from tests.support.small_world import Host
from wire.frame import code_of
from wire.ids import PeerId
from wire.types import MessageType


@pytest.mark.long
@pytest.mark.parametrize("killed", [False, True], ids=["all stay", "a server is killed"])
def test_a_newcomer_syncs_nearly_as_fast_as_its_bandwidth_allows(killed: bool) -> None:
    arrival = Arrival(members=3, keys=60, line=200_000)
    arrival.start()
    while not arrival.in_step:
        arrival.step()
        assert arrival.ratio < 1.5
        if killed and arrival.ratio > 0.3:
            arrival.world.crash(arrival.sim["m2"])
    assert arrival.shown == sorted(arrival.shown)
    assert len(set(arrival.shown)) > 3
    assert not arrival.blamed


@pytest.mark.long
def test_a_peer_that_sends_nothing_does_not_block_the_sync_from_others() -> None:
    arrival = Arrival(members=3, keys=60, line=1_000_000)

    def dawdle(host: Host, peer: PeerId, effect: Send) -> bytes | None:
        idle = host.name == "m2" and code_of(effect.message) == MessageType.SYNC_ENTRIES
        return None if idle else effect.message

    arrival.world.tamper = dawdle
    arrival.start()
    while not arrival.in_step:
        arrival.step()
        assert arrival.took < arrival.sim.config.sync_deadline


def test_peer_much_slower_than_the_fastest_counts_as_too_slow() -> None:
    paces, fast, slow, new = SlowPeers(), PeerId("fast"), PeerId("slow"), PeerId("new")
    paces.brought(fast, 2 * LEAST)
    paces.brought(slow, LEAST // 8)
    assert paces.judge({fast: 0, slow: 0, new: WINDOW // 2 + 1}, WINDOW) == []
    paces.brought(slow, LEAST // 16 - 1)
    assert paces.judge({slow: 0, new: WINDOW}, 2 * WINDOW) == [slow, new], "half of the best one before counts"


def test_no_peer_counts_as_too_slow_if_the_whole_link_is_slow() -> None:
    paces, fast, slow = SlowPeers(), PeerId("fast"), PeerId("slow")
    paces.brought(fast, LEAST - 1)
    assert paces.judge({fast: 0, slow: 0}, WINDOW) == []
    assert paces.ends == 2 * WINDOW
