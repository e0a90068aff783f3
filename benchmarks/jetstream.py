"""NATS JetStream for comparison: a program that runs three servers on loopback, and publishes to a replicated stream.

Only `messages` starts this program, in a scratch directory and with an interpreter that has `nats-py`. For each line
on its standard input, it publishes that many batches and prints the seconds that they took.
"""

from __future__ import annotations

import asyncio
import json
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from typing import Any

BATCH = 1000
VALUE = {"id": 17, "text": "x" * 78}  # 100 bytes of JSON
START_S = 60


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


def _start_servers(stack: ExitStack) -> int:
    """Start the cluster, and return the client port of its first server."""
    ports = _free_ports(6)
    routes = [f"nats://127.0.0.1:{port}" for port in ports[3:]]
    for number, route in enumerate(routes):
        command = ["nats-server", "-a", "127.0.0.1", "-p", str(ports[number]), "-n", f"n{number}", "-js"]
        command += ["-sd", f"n{number}", "-cluster_name", "bench", "-cluster", route, "-routes", ",".join(routes)]
        server = stack.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(server.kill)
    return ports[0]


async def _open_stream(port: int) -> Any:
    import nats

    async def ignore(error: Exception) -> None:
        """The client reconnects until the server is listening."""

    stream = (await nats.connect(f"nats://127.0.0.1:{port}", error_cb=ignore)).jetstream()
    async with asyncio.timeout(START_S):
        while True:
            with suppress(nats.errors.Error):  # the cluster is still electing a leader
                await stream.add_stream(name="bench", subjects=["bench"], storage="file", num_replicas=3)
                await stream.publish("bench", b"")
                return stream
            await asyncio.sleep(0.2)


async def _serve(port: int) -> None:
    stream = await _open_stream(port)
    while line := await asyncio.to_thread(sys.stdin.readline):
        start = time.perf_counter()
        for _ in range(int(line)):
            acks = [await stream.publish_async("bench", json.dumps(VALUE).encode()) for _ in range(BATCH)]
            await asyncio.wait_for(asyncio.gather(*acks), START_S)
        print(time.perf_counter() - start, flush=True)


if __name__ == "__main__":
    with ExitStack() as servers:
        asyncio.run(_serve(_start_servers(servers)))
