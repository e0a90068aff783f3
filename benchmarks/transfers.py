"""Directory transfers between nodes, compared with the same bytes over a bare libp2p stream in the same run.

Each side is a separate process. `python -m benchmarks.transfers DIRECTORY` is the server: it serves the directory
that was packed there, and its raw files over the protocol `/bare/1`.
"""

from __future__ import annotations

import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol

from benchmarks.report import Figure, over
from tests.support.bare_libp2p import bare_host, ed25519_keys
from tests.support.transfer_node import TransferNode, random_file, transfer_node, until
from wire.ids import PeerId, peer_id_of
from wire.keys import SigningKey
from wire.types import MIB
from zenmesh.files import snapshot

Fill = Callable[[Path, int], None]

BARE = TProtocol("/bare/1")
SIZE = 100 * MIB
LARGE = 400 * MIB
ROUNDS = 3  # the best round is reported, since background load only adds time
NEAR, FAR = 1, 2  # seeds


def run() -> Iterator[Figure]:
    with tempfile.TemporaryDirectory() as scratch:
        place = Path(scratch)
        yield _against_bare(place, "incompressible", random_file, "≤ 1.5 ×", 5)
        yield _against_bare(place, "text", text_file, "≤ 1.0 ×", 5)
        yield trio.run(_appended, place)
        yield trio.run(_cut, place)
        Path("/proc/self/clear_refs").write_text("5")  # resets this process's peak memory
        yield trio.run(_large, place)


def text_file(path: Path, size: int) -> None:
    """Write a compressible text file in which each line repeats many times, as in logs."""
    draw = random.Random(1)
    words = ["".join(draw.choices("abcdefghijklmnoprstuvwz", k=draw.randint(2, 9))) for _ in range(3000)]
    lines = [" ".join(draw.choices(words, k=12)).encode() + b"\n" for _ in range(20_000)]
    with path.open("wb") as file:
        while file.tell() < size:
            file.write(b"".join(draw.choices(lines, k=10_000)))
        file.truncate(size)


# the server


@contextmanager
def _far(directory: Path) -> Iterator[tuple[subprocess.Popen[str], str, str, bytes]]:
    """Start the serving process. Yield it, the addresses of its node and its bare host, and the directory's root."""
    command = [sys.executable, "-m", "benchmarks.transfers", str(directory)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as far:
        assert far.stdout is not None, "its output is a pipe"
        try:
            node, bare, root = far.stdout.readline().split()
            yield far, node, bare, bytes.fromhex(root)
        finally:
            far.kill()


async def _serve(directory: Path) -> None:
    """Serve `directory`. For each input line, print the chunk bytes sent so far and the peak memory use."""
    async with transfer_node(directory / "far", FAR) as node, bare_host(ed25519_keys(FAR + 1)) as bare:
        root = await trio.to_thread.run_sync(snapshot, directory / "tree", node.store, print)
        near = libp2p_peer(NEAR)
        node.offer(root, near)

        async def send(stream: INetStream) -> None:
            with (directory / "tree" / "data").open("rb") as file:
                while part := file.read(MIB):
                    await stream.write(part)
            await stream.read(1)

        bare.host.set_stream_handler(BARE, send)
        print(node.address, bare.address, root.hex(), flush=True)
        while await trio.to_thread.run_sync(sys.stdin.readline):
            print(node.machine.counters["chunk_bytes_sent"], peak_memory(), flush=True)


def libp2p_peer(seed: int) -> PeerId:
    """Return the peer ID of the node with this seed."""
    return peer_id_of(SigningKey(bytes([seed]) * 32).public)


def peak_memory() -> int:
    """Return this process's peak memory use in bytes."""
    return int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]) * 1024


def _ask(far: subprocess.Popen[str]) -> tuple[int, int]:
    assert far.stdin is not None, "its input is a pipe"
    assert far.stdout is not None, "its output is a pipe"
    far.stdin.write("\n")
    far.stdin.flush()
    sent, memory = map(int, far.stdout.readline().split())
    return sent, memory


# the client


def _against_bare(place: Path, name: str, fill: Fill, aim: str, limit: float) -> Figure:
    directory = place / name
    (directory / "tree").mkdir(parents=True)
    fill(directory / "tree" / "data", SIZE)
    ours, bare = trio.run(_timed, directory)
    rate = f"{SIZE / MIB / ours:.0f} MiB/s"
    return Figure(name=f"100 MiB to another node, {name}", value=rate, ratio=ours / bare, aim=aim, limit=limit)


async def _timed(directory: Path) -> tuple[float, float]:
    """Return the best times for transferring the directory, and for the same bytes over a bare stream."""
    ours, bare = [], []
    with _far(directory) as (_, node_address, bare_address, root):
        for number in range(ROUNDS):
            async with transfer_node(directory / f"near{number}", NEAR) as node:
                peer = await node.connect(node_address)
                begun = time.perf_counter()
                error = await node.fetch(root, peer)
                ours.append(time.perf_counter() - begun)
                assert not error, error
            async with bare_host(ed25519_keys(NEAR + 10)) as host:
                stream = await host.host.new_stream(await host.connect(bare_address), [BARE])
                begun, left = time.perf_counter(), SIZE
                while left:
                    left -= len(await stream.read(MIB))
                bare.append(time.perf_counter() - begun)
    return min(ours), min(bare)


async def _appended(place: Path) -> Figure:
    """Append 1 MiB to a file of 100 MiB that the receiver has, and measure the bytes that are sent."""
    directory = place / "incompressible"
    with (directory / "tree" / "data").open("ab") as file:
        file.write(os.urandom(MIB))
    with _far(directory) as (far, address, _, root):
        async with transfer_node(directory / "near0", NEAR) as node:
            error = await node.fetch(root, await node.connect(address))
            assert not error, error
        sent, _ = _ask(far)
    broken = "OVER 5 MB" if sent >= 5_000_000 else ""
    return Figure(name="1 MiB appended to 100 MiB, sent", value=f"{sent / MIB:.2f} MiB", aim="< 5 MB", broken=broken)


async def _cut(place: Path) -> Figure:
    """Break the link in the middle of a transfer."""
    directory = place / "incompressible"
    with _far(directory) as (far, address, _, root):
        async with transfer_node(directory / "near cut", NEAR) as node, trio.open_nursery() as nursery:
            peer = await node.connect(address)
            nursery.start_soon(_break_in_the_middle, node, peer, address)
            error = await node.fetch(root, peer)
            assert not error, error
        sent, _ = _ask(far)
    size = sum(path.stat().st_size for path in (directory / "near cut" / "chunks").iterdir())
    twice = (sent - size) / MIB
    broken = over(twice, 10, "MiB")  # the chunks in flight are lost: at least two, and more on a fast link
    return Figure(name="sent twice because of a broken link", value=f"{twice:.2f} MiB", aim="2 MiB", broken=broken)


async def _break_in_the_middle(node: TransferNode, peer: PeerId, address: str) -> None:
    await until(lambda: node.machine.counters["chunk_bytes_received"] > SIZE // 2)
    await node.cut(peer)
    await node.connect(address)


async def _large(place: Path) -> Figure:
    """Check that a transfer does not hold its data in memory."""
    directory = place / "large"
    (directory / "tree").mkdir(parents=True)
    random_file(directory / "tree" / "data", LARGE)
    with _far(directory) as (far, address, _, root):
        before = peak_memory(), _ask(far)[1]
        async with transfer_node(directory / "near", NEAR) as node:
            error = await node.fetch(root, await node.connect(address))
            assert not error, error
        grown = max(peak_memory() - before[0], _ask(far)[1] - before[1]) / MIB
    broken = "OVER 64 MiB" if grown > 64 else ""
    return Figure(name="memory that 400 MiB take on either side", value=f"{grown:.0f} MiB", broken=broken)


if __name__ == "__main__":
    trio.run(_serve, Path(sys.argv[1]))
