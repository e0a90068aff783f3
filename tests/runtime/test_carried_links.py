"""Two members that cannot dial each other talk through a third, and directly once they can."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from mesh.protocol.events import DialFailed, PeerDown, PeerUp
from mesh.protocol.peers.relaying import relayed_address
from tests.support.bare_libp2p import within
from tests.support.endpoint import Endpoint, open_station, peers
from wire.ids import PeerId

PATIENCE_S = 60
DEAD = "/ip4/127.0.0.1/tcp/9"


@pytest.mark.long
async def test_third_member_relays_until_a_direct_connection_exists() -> None:
    with within(PATIENCE_S):
        async with open_station(1) as carrier, open_station(200) as one, open_station(201) as other:
            for endpoint in (one, other):
                await endpoint.link(carrier.address)
                await carrier.until(PeerUp, peer=endpoint.peer)
            way = relayed_address(carrier.peer)
            one.network.dial(other.peer, (way, DEAD))
            await one.until(PeerUp, peer=other.peer, address=way, inbound=False)
            await other.until(PeerUp, peer=one.peer, address=way, inbound=True)
            await one.converse(other.peer)
            await other.converse(one.peer)

            one.network.dial(other.peer, other.network.addresses)
            await one.until(PeerUp, peer=other.peer, address=other.network.addresses[0])
            await other.until(PeerDown, peer=one.peer)
            await one.converse(other.peer)
            while len(one.links(other.peer)) > 1:
                await trio.testing.wait_all_tasks_blocked(0.01)


async def test_a_relayed_connection_ends_with_its_relaying_member() -> None:
    with within(PATIENCE_S):
        async with open_station(200) as one, open_station(201) as other:
            async with open_station(1) as carrier:
                for endpoint in (one, other):
                    await endpoint.link(carrier.address)
                    await carrier.until(PeerUp, peer=endpoint.peer)
                one.network.dial(other.peer, (relayed_address(carrier.peer),))
                await one.converse(await _linked(one, other))
            await one.until(PeerDown, peer=other.peer)
            await other.until(PeerDown, peer=one.peer)


@pytest.mark.long
async def test_non_members_are_not_relayed() -> None:
    with within(PATIENCE_S):
        async with (
            open_station(1, trusts=peers(200)) as carrier,
            open_station(200) as one,
            open_station(201) as other,
        ):
            for endpoint in (one, other):
                await endpoint.link(carrier.address)
                await carrier.until(PeerUp, peer=endpoint.peer)
            for asker, target in ((one, other), (other, one)):
                asker.network.dial(target.peer, (relayed_address(carrier.peer),))
                failed = await asker.until(DialFailed, peer=target.peer)
                assert failed.cause == "it relays only between members that have a direct link to it"


async def _linked(one: Endpoint, other: Endpoint) -> PeerId:
    await one.until(PeerUp, peer=other.peer)
    await other.until(PeerUp, peer=one.peer)
    return other.peer
