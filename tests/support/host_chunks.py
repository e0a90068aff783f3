"""Gives each simulated host a chunk store of its own, so that a test can see which nodes have a task's files."""

from collections import defaultdict

from chaos.simulator.chunk_store import SimulatedChunks
from chaos.simulator.disk import SimulatedDisk
from lending.protocol.effects.chunk_io import DeleteChunks, FindMissing, ReadChunk, StoreChunk, StoreDelta
from lending.storage.chunk_worker import ChunkWorker
from mesh.protocol.events import Notice
from wire.frame import code_of
from wire.rng import Rng
from wire.types import MessageType


def drop_chunks(sim, *names):
    """Lose all chunks on their way to these hosts, and no other messages."""
    peers, kinds = [sim[name].peer for name in names], (MessageType.CHUNK, MessageType.DELTA)
    sim.world.tamper = lambda host, to, sent: None if to in peers and code_of(sent.message) in kinds else sent.message


class HostChunks:
    def __init__(self, sim):
        self.stores = defaultdict(lambda: SimulatedChunks(SimulatedDisk(rng=Rng(0))))
        self.deleted = defaultdict(set)  # the roots that each host was ordered to delete
        self.spared = defaultdict(list)  # the roots that each such order keeps. It deletes all other fetched ones
        self._world, self._others = sim.world, sim.world.instruct
        sim.world.instruct = self._instruct

    def upload(self, host, content=b"hail", **others):
        return self.stores[host].pack({"report.txt": content, **others}).hex()

    def holders(self, root):
        return {name for name, store in self.stores.items() if not store.missing(bytes.fromhex(root))}

    def _instruct(self, host, order):
        if isinstance(order, DeleteChunks):
            self.deleted[host.name] |= {root.hex() for root in set(order.roots) - set(order.keep)}
            self.spared[host.name].append({root.hex() for root in order.keep})
        if not isinstance(order, FindMissing | ReadChunk | StoreChunk | StoreDelta):
            self._others(host, order)
            return
        answer = ChunkWorker(self.stores[host.name]._store, print).carry_out(order)
        machine = host.machine
        self._world.later(0, lambda: host.machine is machine and self._world.deliver(host, Notice(body=answer)))
