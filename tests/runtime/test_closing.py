"""Closing a broken link does not affect the peer's new connection."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from mesh.protocol.events import PeerDown, PeerUp
from tests.support.bare_libp2p import within
from tests.support.endpoint import open_station

PATIENCE_S = 60


async def test_a_peer_that_reconnects_while_the_old_link_closes_is_linked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with within(PATIENCE_S):
        async with open_station(200) as one, open_station(201) as other:
            await other.link(one.address)
            await one.until(PeerUp, peer=other.peer)
            old: Any = one.links(other.peer)[0]
            close, connected = old.close, trio.Event()

            async def close_slowly() -> None:
                await close()
                await connected.wait()

            monkeypatch.setattr(old, "close", close_slowly)
            one.network._break(other.peer, one.network._links[other.peer], "a lane broke")
            await other.until(PeerDown, peer=one.peer)
            await one.until(PeerDown, peer=other.peer)
            other.events.clear()
            one.events.clear()
            other.network.dial(one.peer, one.network.addresses)
            await other.until(PeerUp, peer=one.peer)
            await one.until(PeerUp, peer=other.peer)
            connected.set()
            await trio.testing.wait_all_tasks_blocked(0.01)
            assert len(one.links(other.peer)) == 1
            await one.converse(other.peer)
            await other.converse(one.peer)
            assert not [event for event in one.events + other.events if isinstance(event, PeerDown)]
