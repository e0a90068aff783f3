"""Reads a directory whose chunks are still being downloaded to the store. All functions block."""

from __future__ import annotations

import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lending.storage.chunks import ChunkStore, MissingChunk
from zenmesh.common.manifest import Root, hashes_of

SAMPLE = 8  # pages
_LOOK_S = 0.01


@dataclass(frozen=True)
class ArrivingChunks:
    """A chunk store whose `get` waits for missing chunks to arrive, as long as the file `flag` exists.

    Because the signal is a file, this also works in another process.
    """

    store: ChunkStore
    flag: Path
    patience_s: float

    def get(self, name: bytes) -> bytes:
        """Return a chunk. Raises MissingChunk and StoreError."""
        deadline = time.monotonic() + self.patience_s
        while self.flag.exists() and time.monotonic() < deadline:
            with suppress(MissingChunk):
                return self.store.get(name)
            time.sleep(_LOOK_S)
        raise MissingChunk(name)

    def put(self, chunk: bytes) -> bytes:
        return self.store.put(chunk)

    def settle(self) -> None:
        self.store.settle()

    def lacks_most(self, root: Root) -> bool:
        """Return True if most of the directory's chunks have not arrived yet. Raises ZenmeshError.

        This is estimated from a sample of the directory's manifest pages.
        """
        pages, names = hashes_of(root.pages), list[bytes]()
        for page in pages[:: max(1, len(pages) // SAMPLE)]:
            self.get(page)
            names += self.store.named_by(page)[1]
        return 2 * sum(self.store.has(name, fetched=True) for name in names) < len(names)
