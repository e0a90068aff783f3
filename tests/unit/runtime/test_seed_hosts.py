"""Seed hosts are tried until they answer, and a node does not take itself for the only one too early."""

from __future__ import annotations

from collections.abc import Mapping

import trio
from libp2p.security.noise.exceptions import PeerIDMismatchesPubkey

from mesh.protocol.events import PeerFound
from mesh.runtime.seed_hosts import SeedHosts
from wire.ids import PeerId

ME, OTHER = PeerId("me"), PeerId("other")
HERE, THERE = "/ip4/127.0.0.1/tcp/1", "/ip4/127.0.0.1/tcp/2"
PEERS = {HERE: ME, THERE: OTHER}


async def first_found(connect, *, is_member: bool) -> Mapping[PeerId, float]:
    """Return the second in which each peer was first reported."""
    found: dict[PeerId, float] = {}
    began = trio.current_time()

    def post(event: object) -> None:
        if isinstance(event, PeerFound):
            found.setdefault(event.peer, trio.current_time() - began)

    with trio.move_on_after(100):
        await SeedHosts([HERE, THERE], ME, connect, post).run(lambda: is_member)
    return found


def answer_of(place: str) -> Exception:
    return PeerIDMismatchesPubkey(f"remote_peer_id_from_pubkey={PEERS[place]}")


async def test_own_address_is_reported_only_after_a_slow_host_answers(autojump_clock) -> None:
    async def connect(peer: PeerId, place: str) -> None:
        await trio.sleep(3 if place == THERE else 0)
        raise answer_of(place)

    found = await first_found(connect, is_member=False)
    assert found[OTHER] <= found[ME] < 5


async def test_a_member_soon_finds_a_host_that_is_some_seconds_late(autojump_clock) -> None:
    there = trio.current_time() + 5

    async def connect(peer: PeerId, place: str) -> None:
        raise answer_of(place) if trio.current_time() >= there else ConnectionRefusedError()

    assert (await first_found(connect, is_member=True))[OTHER] < 10
