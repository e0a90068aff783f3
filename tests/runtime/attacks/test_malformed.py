"""No malformed message disturbs other peers, with the full or the lean import of libp2p."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from tests.support.bare_libp2p import within
from tests.support.cases import in_soak
from tests.support.endpoint import EVERYBODY, TOPIC, open_station, serving
from tests.support.hostile import MALFORMED, connected_attacker

ROOT = Path(__file__).parents[3]
PATIENCE_S = 60
FIRST, *OTHERS = MALFORMED  # the test of the lean import, which nodes use, sends them all
LEAN_STATION = """
from mesh.runtime.stubs import import_libp2p_lean
assert import_libp2p_lean()
import sys
import trio
from tests.support.endpoint import EVERYBODY, open_station

async def main():
    async with open_station(1, trusts=EVERYBODY) as station:
        print(station.address, flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)

trio.run(main)
"""


@asynccontextmanager
async def lean_station() -> AsyncIterator[str]:
    """Yield the address of an endpoint in its own process, which must exit cleanly."""
    command = [sys.executable, "-c", LEAN_STATION]
    process = await trio.lowlevel.open_process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT)
    assert process.stdin
    assert process.stdout
    try:
        address = (await process.stdout.receive_some()).decode().strip()
        assert address, "the station did not start"
        yield address
        await process.stdin.aclose()
        assert await process.wait() == 0
    finally:
        process.kill()


@pytest.mark.parametrize("name", [FIRST, *in_soak(*OTHERS)])
async def test_a_malformed_message_does_not_affect_other_peers(name: str) -> None:
    with within(PATIENCE_S):
        async with open_station(1, trusts=EVERYBODY) as victim, serving(victim.address):
            async with connected_attacker(victim.address, TOPIC) as attacker:
                await MALFORMED[name].strike(attacker)


@pytest.mark.long
async def test_malformed_messages_do_not_affect_other_peers_with_the_lean_import() -> None:
    with within(PATIENCE_S):
        async with lean_station() as address, serving(address):
            for seed, malformed in enumerate(MALFORMED.values(), start=1):
                async with connected_attacker(address, TOPIC, seed=seed) as attacker:
                    await malformed.strike(attacker)
