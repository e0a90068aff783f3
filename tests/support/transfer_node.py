"""A node that only fetches and serves directories, over a real network, loop and disk.

async with transfer_node(directory, seed) as node:
    node.offer(root, peer)                           # or
    await node.connect(address)
    error = await node.fetch(root, peer)
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import trio

from lending.protocol.transfers.service import Transfers
from lending.storage.chunk_worker import ChunkWorker
from lending.storage.chunks import ChunkStore
from mesh.protocol.core.timers import Timers
from mesh.protocol.effects import Effect, Trust
from mesh.protocol.events import InEvent, MessageReceived, Notice, PeerDown, PeerUp
from mesh.protocol.outbox import Outbox
from mesh.runtime.loop import NodeLoop
from mesh.runtime.network import Libp2pNetwork, NetworkConfig, open_network
from mesh.storage.store import Store
from wire import cbor
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.time import Instant
from wire.types import MessageType

LISTEN = NetworkConfig(listen=("/ip4/127.0.0.1/tcp/0",))


class _Do(msgspec.Struct, frozen=True):
    """A call to run in the machine's next step."""

    call: Callable[[Instant, Outbox], None]


class TransferMachine:
    """A state machine with only `Transfers`. It links to any peer that connects."""

    def __init__(self, peer: PeerId) -> None:
        self.links: dict[PeerId, None] = {}
        self.counters: Counter[str] = Counter()
        self.timers = Timers()
        context: Any = SimpleNamespace(
            me=SimpleNamespace(peer=peer),
            fleet_host=None,
            name_of_peer=str,
            links=SimpleNamespace(get=_link, is_established=self.links.__contains__),
            timers=self.timers,
            counters=self.counters,
            swarm_of=lambda peer: None,
            speaks_for=lambda peer: (peer,),
        )
        self.transfers = Transfers(context)
        self.next_deadline = self.timers.next_deadline

    def handle(self, event: InEvent, now: Instant) -> list[Effect]:
        out = Outbox()
        match event:
            case PeerUp(peer=peer):
                self.links[peer] = None
                out.add(Trust(peer=peer, trusted=True))
                self.transfers.linked(_link(peer), now, out)
            case PeerDown(peer=peer):
                self.links.pop(peer, None)
                self.transfers.unlinked(_link(peer), now, out)
            case MessageReceived(peer=peer, message=message):
                code, payload = unpack_message(message)
                inbound = self.transfers.messages()[MessageType(code)]
                inbound.handle(_link(peer), cbor.decode_as(payload, inbound.body), now, out)
            case Notice(body=_Do(call=call)):
                call(now, out)
            case Notice(body=body):
                self.transfers.notices()[type(body)](body, now, out)
            case _:
                pass
        return out.effects

    def tick(self, now: Instant) -> list[Effect]:
        out = Outbox()
        self.timers.tick(now, out)
        return out.effects

    def check_gossip(self, forwarder: PeerId, topic: str, message: bytes) -> bool:
        return False

    def stop(self, now: Instant) -> list[Effect]:
        return []

    def clean_mark(self) -> bytes:
        return b""


class TransferNode:
    def __init__(self, machine: TransferMachine, loop: NodeLoop, network: Libp2pNetwork, store: ChunkStore) -> None:
        self.machine = machine
        self.network = network
        self.store = store
        self._loop = loop

    @property
    def address(self) -> str:
        """The listening address, with the peer id."""
        return f"{self.network.addresses[0]}/p2p/{self.network.peer_id}"

    async def connect(self, address: str) -> PeerId:
        place, _, name = address.rpartition("/p2p/")
        peer = PeerId(name)
        self.network.dial(peer, (place,))
        await until(lambda: peer in self.machine.links)
        return peer

    async def cut(self, peer: PeerId) -> None:
        """Break the link while messages are in flight."""
        await self.network._close(peer, self.network._links[peer])
        await until(lambda: peer not in self.machine.links)

    def offer(self, root: bytes, peer: PeerId) -> None:
        """Allow `peer` to fetch the directory `root`."""
        self.machine.transfers.offer(root, peer)

    async def fetch(self, root: bytes, peer: PeerId) -> str:
        """Fetch a directory. Return the error message, or "" on success."""
        errors: list[str] = []
        ended = trio.Event()

        def done(error: str, now: Instant, out: Outbox) -> None:
            errors.append(error)
            ended.set()

        self._loop.post(Notice(body=_Do(lambda now, out: self.machine.transfers.fetch(root, peer, done, now, out))))
        await ended.wait()
        return errors[0]


@asynccontextmanager
async def transfer_node(directory: Path, seed: int) -> AsyncIterator[TransferNode]:
    """Run a `TransferNode` that stores its data in `directory`, and yield it."""
    reporter: Any = SimpleNamespace(trace=lambda *_: None, offence=lambda *_: None)
    store, _ = Store.open(directory / "state")
    async with open_network(LISTEN, bytes([seed]) * 32, lambda *_: False) as network, trio.open_nursery() as nursery:
        machine = TransferMachine(network.peer_id)
        chunks = ChunkStore(directory / "chunks")
        worker = ChunkWorker(chunks, lambda body: loop.post(Notice(body=body)))
        loop = NodeLoop(machine, network, store, reporter, workers=worker.workers)
        nursery.start_soon(loop.run, [])
        nursery.start_soon(worker.run)
        yield TransferNode(machine, loop, network, chunks)
        nursery.cancel_scope.cancel()


async def until(holds: Callable[[], object]) -> None:
    """Poll until the condition holds."""
    while not holds():  # noqa: ASYNC110
        await trio.sleep(0.001)


def _link(peer: PeerId) -> Any:
    return SimpleNamespace(peer=peer)


def random_file(path: Path, size: int) -> None:
    """Write a file of incompressible bytes."""
    with path.open("wb") as file:
        for _ in range(size >> 20):
            file.write(os.urandom(1 << 20))
