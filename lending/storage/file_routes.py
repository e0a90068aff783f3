"""Transfers directories between a client and its node. Chunks are sent as raw bodies, to avoid JSON overhead.

    POST /v1/files/missing   names (32 bytes each)  →  the missing ones; all others are stored durably
    POST /v1/files/put       a chunk                →  its name
    POST /v1/files/get       a name                 →  the chunk

`missing-ahead` and `put-ahead` let a local client upload speculatively, before it knows that it will send a task.
Like chunks fetched from peers, chunks uploaded this way have no owner, so any deletion also removes them.

Clients read and write directories themselves (`zenmesh.files`): the node may run as another user.
"""

from __future__ import annotations

from lending.storage.chunks import ChunkStore, MissingChunk
from mesh.protocol.commands import Failure, FailureKind
from wire.errors import DiskFull, StoreError
from zenmesh.common.manifest import CHUNK, HASH_SIZE, hashes_of
from zenmesh.files.trees.node import AHEAD, GET, MISSING, PUT

OPERATIONS = (MISSING, PUT, GET)
LOCAL_OPERATIONS = (*OPERATIONS, *AHEAD.values())


class StoreRoutes:
    """Serves these operations from a node's chunk store, for `mesh.api.server`."""

    operations = LOCAL_OPERATIONS

    def __init__(self, store: ChunkStore) -> None:
        self._store = store

    def answer(self, operation: str, body: bytes) -> bytes | Failure:
        return carry_out(self._store, operation, body)


def carry_out(store: ChunkStore, operation: str, body: bytes) -> bytes | Failure:
    """Execute one of `LOCAL_OPERATIONS`, and return the response body. This does disk I/O."""
    ahead = operation in AHEAD.values()
    try:
        if operation in (MISSING, AHEAD[MISSING]):
            return _missing(store, body, ahead)
        if operation in (PUT, AHEAD[PUT]):
            if not 0 < len(body) <= CHUNK:
                return Failure(kind=FailureKind.USAGE, message=f"a chunk must be 1 to {CHUNK} bytes, got {len(body)}")
            return store.put(body, fetched=ahead)
        if len(body) != HASH_SIZE:
            return Failure(kind=FailureKind.USAGE, message=f"a chunk hash must be {HASH_SIZE} bytes, got {len(body)}")
        return store.get(body)
    except MissingChunk as error:
        return Failure(kind=FailureKind.FAILED, message=str(error))
    except DiskFull as error:
        return Failure(kind=FailureKind.STORAGE, message=str(error))
    except StoreError as error:
        return Failure(kind=FailureKind.STORAGE, message=f"the node's disk failed: {error}")


def _missing(store: ChunkStore, body: bytes, ahead: bool) -> bytes | Failure:
    if len(body) % HASH_SIZE:
        return Failure(
            kind=FailureKind.USAGE, message=f"expected a list of {HASH_SIZE}-byte chunk hashes, got {len(body)} bytes"
        )
    missing = b"".join(name for name in hashes_of(body) if not store.has(name, fetched=ahead))
    store.settle()
    return missing
