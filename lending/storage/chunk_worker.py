"""Executes a node's orders to its chunk store (`effects.chunk_io`) in threads, since disks may be slow.

worker = ChunkWorker(store, lambda body: loop.post(Notice(body=body)))
loop = NodeLoop(…, workers=worker.workers)
nursery.start_soon(worker.run)
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial

import msgspec
import trio

from lending.protocol.effects.chunk_io import (
    INVALID,
    ChunkRead,
    ChunksDeleted,
    ChunkStored,
    DeleteChunks,
    DropChunks,
    FindMissing,
    MissingFound,
    ReadChunk,
    StoreChunk,
    StoreDelta,
)
from lending.protocol.messages.task_messages import CONVERSATION_S
from lending.storage.chunks import ChunkStore, MissingChunk, WrongChunk, chunks_of, chunks_of_all, missing
from lending.storage.deltas import pack_delta, unpack_delta
from mesh.runtime.loop import Worker
from wire.errors import DecodeError, StoreError
from wire.manifest import read_root

THREADS = 3
IDLE_S = float(CONVERSATION_S)  # an unreferenced chunk is kept this long after its last use, for the next turn
_RECENT = 8  # how many recently served directories have their chunk lists cached


class ChunkWorker:
    """Runs the node's chunk store operations in a thread pool.

    Unreferenced chunks are cached, and may use up to `room` bytes.
    """

    def __init__(self, store: ChunkStore, report: Callable[[msgspec.Struct], None], room: int = 0) -> None:
        self._store = store
        self._report = report
        self._room = room
        self._served: dict[bytes, set[bytes]] = {}  # chunks of recently requested directories
        # unbounded, because the node limits its outstanding orders.
        self._enter, self._orders = trio.open_memory_channel[msgspec.Struct](math.inf)

    @property
    def workers(self) -> Mapping[type[msgspec.Struct], Worker]:
        """A mapping from each type of chunk store operation to its handler. The handlers never block."""
        orders = FindMissing, StoreChunk, StoreDelta, ReadChunk, DropChunks, DeleteChunks
        return dict.fromkeys(orders, self._enter.send_nowait)

    async def run(self) -> None:
        """Run the queued chunk store operations until cancelled."""
        async with trio.open_nursery() as nursery:
            for _ in range(THREADS):
                nursery.start_soon(self._work)

    async def _work(self) -> None:
        async for order in self._orders:
            answer = await trio.to_thread.run_sync(partial(self.carry_out, order))
            if answer is not None:
                self._report(answer)

    def carry_out(self, order: msgspec.Struct) -> msgspec.Struct | None:
        """Run one chunk store operation synchronously, and return a report of its outcome.

        Disk errors are included in the report rather than raised.
        """
        match order:
            case FindMissing(root=root, limit=limit):
                return self._find_missing(root, limit)
            case StoreChunk(peer=peer, root=root, name=name, data=data):
                stored = partial(ChunkStored, peer=peer, root=root, name=name)
                try:
                    self._store.put(data, name, fetched=True)
                except WrongChunk:
                    return stored(wrong=True)
                except StoreError as error:
                    return stored(error=f"it cannot be stored: {error.detail}")
                return stored()
            case StoreDelta():
                return self._store_delta(order)
            case ReadChunk() if order.name == order.root:
                return self._read_root(order)
            case ReadChunk(peer=peer, root=root, name=name):
                return ChunkRead(peer=peer, root=root, name=name, data=self._read(root, name))
            case DropChunks(keep=keep):
                self._drop(keep)
                return None
            case DeleteChunks(roots=roots, keep=keep):
                return ChunksDeleted(done=self._delete(roots, keep))
            case _:
                raise AssertionError(f"unexpected chunk store order: {order}")

    def _find_missing(self, root: bytes, limit: int) -> MissingFound:
        try:
            names = tuple(missing(root, self._store, limit=limit))
            if names:
                return MissingFound(root=root, names=names)
            self._store.settle()
            top = read_root(self._store.get(root))
            return MissingFound(root=root, size=top.size, has_origin=bool(top.origin))
        except MissingChunk as error:
            return MissingFound(root=root, names=(error.name,))
        except DecodeError as error:
            return MissingFound(root=root, error=f"{INVALID}{error}")
        except StoreError as error:
            return MissingFound(root=root, error=f"it cannot be stored: {error.detail}")

    def _store_delta(self, order: StoreDelta) -> ChunkStored:
        stored = partial(ChunkStored, peer=order.peer, root=order.delta.root, name=order.delta.root)
        try:
            return stored(unpacked=unpack_delta(order.delta, order.bases, self._store, order.limit))
        except DecodeError:
            return stored(wrong=True)
        except StoreError as error:
            return stored(error=f"it cannot be stored: {error.detail}")

    def _read_root(self, order: ReadChunk) -> ChunkRead:
        root, data, delta, has_origin = order.root, None, None, False
        with suppress(MissingChunk, StoreError, DecodeError):
            has_origin = bool(read_root(data := self._store.get(root)).origin)
            delta = pack_delta(root, order.bases, self._store)
        return ChunkRead(peer=order.peer, root=root, name=root, data=data, delta=delta, has_origin=has_origin)

    def _read(self, root: bytes, name: bytes) -> bytes | None:
        try:
            chunks = self._served.pop(root, None) or chunks_of(root, self._store)
            self._served[root] = chunks
            while len(self._served) > _RECENT:
                self._served.pop(next(iter(self._served)), None)
            return self._store.get(name) if name in chunks else None
        except (MissingChunk, StoreError):
            return None

    def _drop(self, keep: tuple[bytes, ...]) -> None:
        try:
            self._store.drop(chunks_of_all(keep, self._store), IDLE_S, self._room)
        except StoreError:
            return  # the next sweep tries again; a reader will notice an unreadable chunk

    def _delete(self, roots: tuple[bytes, ...], keep: tuple[bytes, ...]) -> bool:
        try:
            return self._store.delete(chunks_of_all(roots, self._store), chunks_of_all(keep, self._store))
        except StoreError:
            return False
