"""The chunk store of a simulated host. It is the real store, on the same disk as the node's records.

The node's orders (`lending.protocol.effects.chunk_io`) are executed immediately. Simulated agents store several small
files of one chunk each, so that checkers can detect a bug that mixes files from different checkpoints.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import msgspec

from chaos.simulator.disk import SimulatedDisk
from lending.protocol.effects.chunk_io import (
    ChunkRead,
    ChunksDeleted,
    ChunkStored,
    DeleteChunks,
    FindMissing,
    MissingFound,
    ReadChunk,
    StoreChunk,
    StoreDelta,
)
from lending.storage.chunks import ChunkStore, MissingChunk, WrongChunk, chunks_of, missing
from lending.storage.deltas import pack_delta, unpack_delta
from wire import cbor
from wire.errors import DecodeError, StoreError
from wire.manifest import read_page, read_root
from zenmesh.common.manifest import VERSION, Entry, Kind, Root

_PLACE = Path("/chunks")


class SimulatedChunks:
    """The chunk store of one process."""

    def __init__(self, disk: SimulatedDisk) -> None:
        self._store = ChunkStore(_PLACE, disk, clock=lambda: 0.0)

    def carry_out(self, order: msgspec.Struct) -> msgspec.Struct | None:
        """Execute a chunk store request from the node. Return the reply, or None if the request needs no reply."""
        match order:
            case FindMissing(root=root):
                try:
                    names = tuple(self.missing(root))
                except (DecodeError, StoreError) as error:
                    return MissingFound(root=root, error=str(error))
                return MissingFound(root=root, names=names)
            case StoreChunk(peer=peer, root=root, name=name, data=data):
                try:
                    self._store.put(data, name)
                except WrongChunk:
                    return ChunkStored(peer=peer, root=root, name=name, wrong=True)
                except StoreError as error:
                    return ChunkStored(peer=peer, root=root, name=name, error=str(error))
                return ChunkStored(peer=peer, root=root, name=name)
            case StoreDelta(peer=peer, delta=came, bases=bases, limit=limit):
                stored = partial(ChunkStored, peer=peer, root=came.root, name=came.root)
                try:
                    return stored(unpacked=unpack_delta(came, bases, self._store, limit))
                except DecodeError:
                    return stored(wrong=True)
                except StoreError as error:
                    return stored(error=str(error))
            case ReadChunk(peer=peer, root=root, name=name, bases=bases):
                delta = None
                with suppress(StoreError):
                    delta = pack_delta(root, bases, self._store) if bases else None
                return ChunkRead(peer=peer, root=root, name=name, data=self._read(root, name), delta=delta)
            case DeleteChunks():
                # Nothing is deleted: the store's clock is frozen, so every chunk counts as in use.
                return ChunksDeleted()
        return None

    def _read(self, root: bytes, name: bytes) -> bytes | None:
        try:
            return self._store.get(name) if name in chunks_of(root, self._store) else None
        except (MissingChunk, StoreError):
            return None

    def missing(self, root: bytes) -> list[bytes]:
        """Return the hashes of a directory's chunks that are not in the store. `root` is the directory's root hash.

        If no chunk is missing, the stored chunks are synced to disk.
        """
        names = missing(root, self._store)
        if not names:
            self._store.settle()
        return names

    def pack(self, files: Mapping[str, bytes]) -> bytes:
        """Store a directory and return its root hash. Raises StoreError."""
        rows = [
            [path.encode(), int(Kind.FILE), len(files[path]), 0, self._store.put(files[path])]
            for path in sorted(files)
        ]
        page = self._store.put(cbor.encode([rows]))
        size = sum(map(len, files.values()))
        root = self._store.put(cbor.encode_struct(Root(VERSION, len(rows), size, page)))
        self._store.settle()
        return root

    def unpack(self, root: bytes) -> dict[str, bytes]:
        """Return the files of a directory, by path. Raises MissingChunk, DecodeError and StoreError."""
        return {entry.path.decode(): self.content(entry) for entry in self.entries(root)}

    def entries(self, root: bytes) -> list[Entry]:
        """Return the entries of a directory. Raises the same errors as `unpack`."""
        pages = read_root(self._store.get(root)).page_hashes()
        return [entry for page in pages for entry in read_page(self._store.get(page))]

    def content(self, entry: Entry) -> bytes:
        return self._store.get(entry.content)
