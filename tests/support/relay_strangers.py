"""Non-members at a test's own relay: silent connections, garbage, and handshakes with a wrong token.

    python -m tests.support.relay_strangers ADDRESS HOST…

Each HOST is a local source address. The program prints a line after each round. It exits when stdin closes or after
`ROUNDS`.
"""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import replace

import trio

from mesh.protocol.peers.relay_address import RelayAddress, parse_relay
from mesh.protocol.peers.relay_io import UseRelays
from tests.support.endpoint import open_station

ROUNDS = 400
PAUSE_S = 0.25
HELD_S = 12.0
WRONG_TOKENS = 4


async def _connect(relay: RelayAddress, source: str, says: bytes) -> None:
    _, _, host, _, port = relay.address.split("/")
    with trio.move_on_after(HELD_S), contextlib.suppress(OSError, trio.BrokenResourceError):
        async with await trio.open_tcp_stream(host, int(port), local_address=source) as stream:
            await stream.send_all(says)
            while await stream.receive_some():
                pass


async def _guess(relay: RelayAddress, seed: int) -> None:
    async with open_station(seed) as endpoint:
        endpoint.network.relays.use(UseRelays(relays=(replace(relay, token=os.urandom(16).hex()),)))
        await trio.sleep_forever()


async def _flood(relay: RelayAddress, sources: list[str], nursery: trio.Nursery) -> None:
    for _ in range(ROUNDS):
        for source in sources:
            for says in (b"", b"\x13/multistream/1.0.0\n\x07/noise\n\x00\x20" + os.urandom(32), os.urandom(4096)):
                nursery.start_soon(_connect, relay, source, says)
        await trio.sleep(PAUSE_S)
        os.write(1, b"round\n")
    nursery.cancel_scope.cancel()


async def main(relay: RelayAddress, sources: list[str]) -> None:
    async with trio.open_nursery() as nursery:
        for seed in range(WRONG_TOKENS):
            nursery.start_soon(_guess, relay, 50 + seed)
        nursery.start_soon(_flood, relay, sources, nursery)
        await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    trio.run(main, parse_relay(sys.argv[1]), sys.argv[2:])
