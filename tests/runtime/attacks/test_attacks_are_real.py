"""The attacks do harm a stock py-libp2p host. Without this control, the other tests would prove nothing."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio

from tests.support.agents import eventually
from tests.support.bare_libp2p import BareHost, bare_host, ed25519_keys
from tests.support.hostile import IDENTIFY, MALFORMED, YAMUX_CHUNK, Attacker, connected_attacker

PATIENCE_S = 120
TOPIC = "topic"
DEADLY = [name for name, malformed in MALFORMED.items() if malformed.deadly]


@asynccontextmanager
async def attacked() -> AsyncIterator[tuple[BareHost, Attacker]]:
    async with bare_host(ed25519_keys(1)) as victim:
        await victim.pubsub.subscribe(TOPIC)
        async with connected_attacker(victim.address, TOPIC) as attacker:
            yield victim, attacker


@pytest.mark.matrix
@pytest.mark.parametrize("name", DEADLY)
async def test_one_malformed_message_crashes_a_stock_host(name: str) -> None:
    with pytest.raises(BaseExceptionGroup), trio.fail_after(PATIENCE_S):
        async with attacked() as (_, attacker):
            await MALFORMED[name].strike(attacker)
            await trio.sleep_forever()


@pytest.mark.long
async def test_a_stock_host_buffers_unread_data_without_limit() -> None:
    size = 200 * YAMUX_CHUNK
    with trio.fail_after(PATIENCE_S):
        async with attacked() as (victim, attacker):
            await attacker.push(await attacker.speak(IDENTIFY), bytes(size))
            muxer = victim.host.get_network().get_connections(attacker.bare.peer)[0].muxed_conn
            await eventually(lambda: max(map(len, muxer.stream_buffers.values()), default=0) >= size)
            assert attacker.connected
