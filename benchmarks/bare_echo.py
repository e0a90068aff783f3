"""The network baseline: round trips between two plain py-libp2p hosts in two processes.

`python -m benchmarks.bare_echo` is the server: it prints its address and echoes whatever it receives on a stream,
until its standard input closes.
"""

from __future__ import annotations

import subprocess
import sys
import time

import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol

from tests.support.bare_libp2p import bare_host, ed25519_keys

ECHO = TProtocol("/echo/1")
SIZE = 400  # bytes, about the size of a batch with one small op
NEAR, FAR = 1, 2  # seeds


def stream_trips(count: int, pause_s: float = 0.0) -> list[float]:
    """Return the seconds of `count` round trips on a stream that stays open, with a pause after each."""
    with subprocess.Popen(
        [sys.executable, "-m", "benchmarks.bare_echo"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as far:
        assert far.stdout is not None
        try:
            return trio.run(_near, far.stdout.readline().strip(), count, pause_s)
        finally:
            far.kill()


async def _near(address: str, count: int, pause_s: float) -> list[float]:
    took = []
    async with bare_host(ed25519_keys(NEAR)) as host:
        stream = await host.host.new_stream(await host.connect(address), [ECHO])
        for number in range(count):
            start = time.perf_counter()
            await stream.write(b"%0*d" % (SIZE, number))
            await exactly(stream, SIZE)
            took.append(time.perf_counter() - start)
            await trio.sleep(pause_s)
    return took


async def exactly(stream: INetStream, size: int) -> bytes:
    """Read exactly this many bytes of a stream."""
    data = b""
    while len(data) < size:
        data += await stream.read(size - len(data))
    return data


async def _far() -> None:
    async with bare_host(ed25519_keys(FAR)) as host:
        host.host.set_stream_handler(ECHO, _echo)
        print(host.address, flush=True)
        await trio.to_thread.run_sync(sys.stdin.read)


async def _echo(stream: INetStream) -> None:
    while True:
        await stream.write(await exactly(stream, SIZE))


if __name__ == "__main__":
    trio.run(_far)
