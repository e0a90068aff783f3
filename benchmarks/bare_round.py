"""The baseline of a decision: its messages over plain py-libp2p, with no processing.

One py-libp2p host per node, each in its own process and linked to all others, sends the messages of a decision in the
same order, with an fsync before each and no other work. There is no signature, no block and no line of zenmesh in it.
So it is close to a lower bound for these messages on this machine; any time beyond it is zenmesh's.

    to all      proposal, ballots to the leader, block, PREPARE and COMMIT from everyone to everyone
    collected   the same, but votes go to the leader, which broadcasts a certificate for each phase

`python -m benchmarks.bare_round N SELF PATTERN ROUNDS` is one of the processes.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum, StrEnum

import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.peer.id import ID

from benchmarks.bare_echo import exactly
from tests.support.bare_libp2p import bare_host, ed25519_keys

ROUND = TProtocol("/round/1")
SIZE = 400  # bytes, about the size of a vote
REQUESTER, LEADER = 0, 1
SEED = 1  # of the first node's key


class Who(Enum):
    """The senders or the receivers of a step."""

    REQUESTER = "the requester"
    LEADER = "the leader"
    EACH = "each"


@dataclass(frozen=True, slots=True)
class Step:
    """Each sender sends a message to each receiver. A receiver waits for a quorum, or for the only sender."""

    by: Who
    to: Who


class Pattern(StrEnum):
    """The message pattern of a round."""

    TO_ALL = "to all"
    COLLECTED = "collected"


_PROPOSED = (Step(Who.REQUESTER, Who.EACH), Step(Who.EACH, Who.LEADER), Step(Who.LEADER, Who.EACH))
_TO_ALL = (Step(Who.EACH, Who.EACH),)
_COLLECTED = (Step(Who.EACH, Who.LEADER), Step(Who.LEADER, Who.EACH))
PATTERNS = {
    Pattern.TO_ALL: _PROPOSED + 2 * _TO_ALL,
    Pattern.COLLECTED: _PROPOSED + 2 * _COLLECTED,
}


def rounds(nodes: int, pattern: Pattern, count: int) -> list[float]:
    """Return the duration in seconds of each of `count` sequential rounds among `nodes` processes."""
    with ExitStack() as stack:
        command = [sys.executable, "-m", "benchmarks.bare_round", str(nodes)]
        far: list[subprocess.Popen[str]] = []
        for number in range(nodes):
            process = subprocess.Popen(
                [*command, str(number), pattern, str(count)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            far.append(stack.enter_context(process))
            stack.callback(_kill, far)
        addresses = json.dumps([_line(process) for process in far])
        for process in far:
            _tell(process, addresses)
        for process in far:
            assert _line(process) == "linked", "every process has a stream to every other"
        _tell(far[REQUESTER], "begin")
        took: list[float] = json.loads(_line(far[REQUESTER]))
        return took


def _kill(processes: list[subprocess.Popen[str]]) -> None:
    """Kill all processes together, so that none reports a lost connection."""
    for process in processes:
        process.kill()


def _line(process: subprocess.Popen[str]) -> str:
    assert process.stdout is not None, "its output is a pipe"
    return process.stdout.readline().strip()


def _tell(process: subprocess.Popen[str], line: str) -> None:
    assert process.stdin is not None, "its input is a pipe"
    process.stdin.write(line + "\n")
    process.stdin.flush()


class _Node:
    """One process. It sends each step's messages as soon as it has completed the previous step."""

    def __init__(self, nodes: int, me: int, steps: tuple[Step, ...], file: int) -> None:
        self._nodes = nodes
        self._me = me
        self._steps = steps
        self._file = file
        self._heard: Counter[tuple[int, int]] = Counter()  # by (round, step)
        self.streams: dict[int, INetStream] = {}
        self.linked = trio.Event()
        self.over = trio.Event()

    async def take(self, stream: INetStream) -> None:
        """Accept the stream of a process with a lower number."""
        await self.link(_peers(self._nodes).index(stream.muxed_conn.peer_id), stream)

    async def link(self, peer: int, stream: INetStream) -> None:
        """Receive and send on the stream of `peer` until it closes."""
        self.streams[peer] = stream
        if len(self.streams) == self._nodes - 1:
            self.linked.set()
        while True:
            number, step = divmod(int(await exactly(stream, SIZE)), len(self._steps))
            await self._hear(number, step)

    async def begin(self, number: int) -> None:
        """Start round `number` as the proposer."""
        self.over = trio.Event()
        await self._send(number, 0)

    async def _hear(self, number: int, step: int) -> None:
        self._heard[number, step] += 1
        needed = 2 * self._nodes // 3 + 1 if self._steps[step].by is Who.EACH else 1
        if self._heard[number, step] != needed:
            return
        if step + 1 < len(self._steps):
            await self._send(number, step + 1)
            return
        self._persist()
        self.over.set()

    async def _send(self, number: int, step: int) -> None:
        if not self._among(self._steps[step].by, self._me):
            return
        self._persist()
        message = b"%0*d" % (SIZE, number * len(self._steps) + step)
        for peer, stream in self.streams.items():
            if self._among(self._steps[step].to, peer):
                await stream.write(message)
        if self._among(self._steps[step].to, self._me):
            await self._hear(number, step)

    def _persist(self) -> None:
        os.write(self._file, bytes(SIZE))
        os.fsync(self._file)

    @staticmethod
    def _among(who: Who, node: int) -> bool:
        return who is Who.EACH or node == {Who.REQUESTER: REQUESTER, Who.LEADER: LEADER}[who]


async def _run(nodes: int, me: int, pattern: Pattern, count: int) -> None:
    with tempfile.TemporaryFile(buffering=0) as file:
        node = _Node(nodes, me, PATTERNS[pattern], file.fileno())
        async with bare_host(ed25519_keys(me + SEED)) as host, trio.open_nursery() as nursery:
            host.host.set_stream_handler(ROUND, node.take)
            _say(host.address)
            for number, address in enumerate(json.loads(await _read_line())[me + 1 :], me + 1):
                stream = await host.host.new_stream(await host.connect(address), [ROUND])
                nursery.start_soon(node.link, number, stream)
            await node.linked.wait()
            _say("linked")
            await _read_line()
            if me == REQUESTER:
                _say(json.dumps([await _timed(node, number) for number in range(count)]))
                await _read_line()
            nursery.cancel_scope.cancel()


def _peers(nodes: int) -> list[ID]:
    return [ID.from_pubkey(ed25519_keys(number + SEED).public_key) for number in range(nodes)]


async def _timed(node: _Node, number: int) -> float:
    start = time.perf_counter()
    await node.begin(number)
    await node.over.wait()
    return time.perf_counter() - start


async def _read_line() -> str:
    return await trio.to_thread.run_sync(sys.stdin.readline)


def _say(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    trio.run(_run, int(sys.argv[1]), int(sys.argv[2]), Pattern(sys.argv[3]), int(sys.argv[4]))
