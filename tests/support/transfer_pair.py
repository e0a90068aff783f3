"""Minimal nodes that exchange directories: their `Transfers`, disks in memory, and links that break.

pair = Nodes(seed)
root = pair["sender"].hold(chunks=20)
pair["sender"].transfers.offer(root, "receiver")
pair["receiver"].fetch(root, "sender")
pair.run(until=lambda: pair["receiver"].ended)
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from chaos.simulator.disk import SimulatedDisk
from lending.protocol.effects.chunk_io import StoreChunk
from lending.protocol.transfers.service import Transfers
from lending.storage.chunk_worker import ChunkWorker
from lending.storage.chunks import ChunkStore, missing
from mesh.protocol.core.timers import Timers
from mesh.protocol.effects import Instruct, Send
from mesh.protocol.messages import Chunk, ChunkRequest
from mesh.protocol.outbox import Outbox
from wire import cbor
from wire.delta import Delta
from wire.errors import RemoteError
from wire.frame import unpack_message
from wire.ids import PeerId
from wire.rng import Rng
from wire.time import MILLISECOND, SECOND, Instant
from wire.types import MessageType
from zenmesh.common.manifest import CHUNK, VERSION, Entry, Kind, Page, Root

PLACE = Path("chunks")
BODIES = {MessageType.CHUNK: Chunk, MessageType.CHUNK_REQUEST: ChunkRequest, MessageType.DELTA: Delta}


class Machine:
    """A simulated node with only `Transfers`. Only its disk survives a crash."""

    def __init__(self, name: str, nodes: Nodes) -> None:
        self.peer = PeerId(name)
        self._nodes = nodes
        self.disk = SimulatedDisk(nodes.rng.split(name))
        self.ended: list[str] = []  # errors of the fetches that ended, "" for a good one
        self.blamed: list[PeerId] = []
        self.lies = False  # corrupts every third chunk
        self.start()

    def start(self) -> None:
        """Start a new process on the same disk."""
        self.timers = Timers()
        self.counters: Counter[str] = Counter()
        context: Any = SimpleNamespace(
            me=SimpleNamespace(peer=self.peer),
            fleet_host=None,
            name_of_peer=str,
            links=SimpleNamespace(get=_link, is_established=lambda peer: self._nodes.linked(self.peer, peer)),
            timers=self.timers,
            counters=self.counters,
            swarm_of=lambda peer: None,
            speaks_for=lambda peer: (peer,),
        )
        self.transfers = Transfers(context)
        self.store = ChunkStore(PLACE, self.disk, lambda: self._nodes.now / SECOND, wall=lambda: 0.0)
        self.worker = ChunkWorker(self.store, lambda body: None)
        self.do(self.transfers.begin)

    def hold(self, chunks: int) -> bytes:
        """Store a directory of `chunks` files, and return its root. Each file's tiny chunk stands for a full one."""
        names = [self.store.put(self._nodes.rng.bytes(8)) for _ in range(chunks)]
        entries = [Entry(b"%04d" % at, Kind.FILE, CHUNK, 0, name) for at, name in enumerate(names)]
        pages = [self.store.put(cbor.encode_struct(Page(tuple(entries[at : at + 9])))) for at in range(0, chunks, 9)]
        root = self.store.put(cbor.encode_struct(Root(VERSION, chunks, chunks * CHUNK, b"".join(pages))))
        self.store.settle()
        return root

    def fetch(self, root: bytes, *peers: str) -> None:
        """Fetch a directory; the outcome goes to `ended`."""
        for peer in peers:
            done = (lambda error, now, out: self.ended.append(error)) if peer == peers[0] else (lambda *_: None)
            self.do(lambda now, out, peer=peer, done=done: self.transfers.fetch(root, PeerId(peer), done, now, out))

    def whole(self, root: bytes) -> bool:
        """Whether the directory is complete and durable."""
        return not missing(root, ChunkStore(PLACE, self.disk.after_power_cut()))

    def do(self, call: Callable[[Instant, Outbox], object]) -> None:
        """Run an action on the machine, and carry out its effects."""
        out, transfers = Outbox(), self.transfers
        call(self._nodes.now, out)
        self.blamed += [peer for peer, _, _ in out.blamed]
        for effect in out.effects:
            match effect:
                case Instruct(order=order):
                    if isinstance(order, StoreChunk):
                        self._nodes.arrived[self.peer] += 1
                    self._nodes.later(self._nodes.rng.randbelow(5), lambda order=order: self._work(order, transfers))
                case Send():
                    self._nodes.send(self, effect)
                case _:
                    raise AssertionError(f"transfers do not {effect}")

    def _work(self, order: Any, transfers: Transfers) -> None:
        if transfers is self.transfers:  # otherwise the process was killed in the meantime
            answer = self.worker.carry_out(order)
            if answer is not None:
                self.do(lambda now, out: transfers.notices()[type(answer)](answer, now, out))


class Nodes:
    """A fully connected network of `Machine`s, with one simulated clock."""

    def __init__(self, seed: int, *names: str) -> None:
        self.rng = Rng(seed)
        self.now: Instant = SECOND
        self.loss = 0.0  # the share of chunk requests that are lost
        self._lost_last = False
        self.takes = 10  # the milliseconds that sending one chunk takes
        self.sent: Counter[str] = Counter()  # the number of chunks with data that each node has sent
        self.arrived: Counter[str] = Counter()
        self._numbers = count()
        self._heap: list[tuple[Instant, int, Callable[[], None]]] = []
        self._cut: dict[frozenset[str], None] = {}
        self._links: Counter[frozenset[str]] = Counter()  # how often each link was reconnected
        self._busy: dict[tuple[str, str, int], Instant] = {}
        self.machines: dict[str, Machine] = {}
        for name in names or ("sender", "receiver"):
            self.machines[name] = Machine(name, self)

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def linked(self, one: str, other: str) -> bool:
        return one != other and frozenset((one, other)) not in self._cut

    def later(self, milliseconds: int, call: Callable[[], None]) -> None:
        heapq.heappush(self._heap, (self.now + milliseconds * MILLISECOND, next(self._numbers), call))

    def _loses_request(self) -> bool:
        """Never lose two requests in a row, because a transfer may time out after repeating a request twice."""
        self._lost_last = self.rng.random() < self.loss and not self._lost_last
        return self._lost_last

    def send(self, sender: Machine, effect: Send) -> None:
        """Deliver messages in order on each channel. Those in flight are lost when the link breaks."""
        code, payload = unpack_message(effect.message)
        body = cbor.decode_as(payload, BODIES[MessageType(code)])
        pair = frozenset((sender.peer, effect.peer))
        if pair in self._cut or (isinstance(body, ChunkRequest) and self._loses_request()):
            return
        if isinstance(body, Chunk) and body.data is not None:
            self.sent[sender.peer] += 1
            if sender.lies and self.sent[sender.peer] % 3 == 0:
                body = Chunk(body.root, body.name, b"a lie")
        lane = (sender.peer, effect.peer, code)
        takes = self.takes if isinstance(body, Chunk) else 1
        at = self._busy[lane] = max(self._busy.get(lane, 0), self.now) + takes * MILLISECOND
        made = self._links[pair]
        arrive = lambda: self._arrive(sender, self.machines[effect.peer], body, made)  # noqa: E731
        heapq.heappush(self._heap, (at + MILLISECOND, next(self._numbers), arrive))

    def _arrive(self, sender: Machine, target: Machine, body: Any, made: int) -> None:
        pair = frozenset((sender.peer, target.peer))
        if pair in self._cut or self._links[pair] != made:
            return
        table = target.transfers.messages()
        handle = next(inbound.handle for inbound in table.values() if inbound.body is type(body))
        link: Any = SimpleNamespace(peer=sender.peer)
        try:
            target.do(lambda now, out: handle(link, body, now, out))
        except RemoteError:
            target.blamed.append(sender.peer)

    def cut(self, one: str, other: str) -> None:
        """Break the link."""
        self._cut[frozenset((one, other))] = None
        self._busy.clear()
        for machine, peer in ((self[one], other), (self[other], one)):
            machine.do(lambda now, out, m=machine, p=peer: m.transfers.unlinked(_link(p), now, out))

    def mend(self, one: str, other: str) -> None:
        pair = frozenset((one, other))
        self._cut.pop(pair, None)
        self._links[pair] += 1
        for machine, peer in ((self[one], other), (self[other], one)):
            machine.do(lambda now, out, m=machine, p=peer: m.transfers.linked(_link(p), now, out))

    def run(self, until: Callable[[], object], seconds: float = 600) -> None:
        """Let time pass until the condition holds, or until the limit."""
        end = self.now + int(seconds * SECOND)
        while not until() and self.now < end:
            due = [at for at in (machine.timers.next_deadline() for machine in self.machines.values()) if at]
            if self._heap and self._heap[0][0] <= min(due, default=end):
                self.now, _, call = heapq.heappop(self._heap)
                call()
            else:
                self.now = min(due, default=end)
                for machine in self.machines.values():
                    machine.do(machine.timers.tick)


def _link(peer: str) -> Any:
    return SimpleNamespace(peer=PeerId(peer))
