"""The chunk worker carries out a node's orders, and reports disk errors to peers."""

from __future__ import annotations

from pathlib import Path

from lending.protocol.effects.chunk_io import ChunkStored, StoreChunk
from lending.storage.chunk_worker import ChunkWorker
from lending.storage.chunks import ChunkStore
from wire.ids import PeerId, sha256


def test_full_disk_error_omits_the_path(tmp_path: Path) -> None:
    """The borrower reads the error, and must not learn the lender's paths."""
    worker = ChunkWorker(ChunkStore(tmp_path / "chunks", spare=1 << 62), lambda body: None)
    stored = worker.carry_out(StoreChunk(peer=PeerId("beta"), root=b"root", name=sha256(b"x"), data=b"x"))
    assert isinstance(stored, ChunkStored)
    assert stored.error.startswith("it cannot be stored: less than ")
    assert str(tmp_path) not in stored.error
