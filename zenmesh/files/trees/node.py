"""A client's view of a node's chunk store. Only chunks that the node does not have are uploaded."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from hashlib import sha256

from zenmesh.common.manifest import HASH_SIZE, hashes_of
from zenmesh.files.trees.background import in_background

MISSING, PUT, GET = "files/missing", "files/put", "files/get"
AHEAD = {MISSING: "files/missing-ahead", PUT: "files/put-ahead"}  # variants for chunks that no task may ever use
TOGETHER = 16  # chunks are buffered up to this number, then one request finds the missing ones
_QUESTION = 1024 * HASH_SIZE  # bytes of hashes per request

Progress = Callable[[int, int], None]  # called with the transferred and total byte counts


class NodeChunks:
    """A node's chunk store, accessed through API calls. `call_raw(operation, body)` sends one request."""

    def __init__(self, call_raw: Callable[[str, bytes], bytes], progress: Progress | None = None) -> None:
        self._call = call_raw
        self._progress = progress
        self._done = self._total = 0
        self._waiting: dict[bytes, bytes] = {}
        self._sending: Callable[[], list[int]] = list  # waits for the in-flight chunks and returns their sizes

    def expect(self, total: Callable[[], int]) -> None:
        """Start reporting upload progress.

        `total` is a function that returns the expected number of bytes. It is called only if a progress callback is
        set.
        """
        if self._progress is not None:
            self._done, self._total = 0, total()

    def put(self, chunk: bytes) -> bytes:
        """Queue a chunk for upload, and return its hash. The upload is skipped if the node already has the chunk."""
        name = sha256(chunk).digest()
        self._waiting[name] = chunk
        if len(self._waiting) >= TOGETHER:
            self._sending = in_background(partial(self._send, self._next_batch()))
        return name

    def settle(self) -> None:
        """Wait until the node has durably stored all chunks."""
        self._send(self._next_batch())
        self._call(MISSING, b"")
        self._count(self._total)

    def get(self, name: bytes) -> bytes:
        chunk = self._call(GET, name)
        self._count(len(chunk))
        return chunk

    def missing(self, names: bytes) -> set[bytes]:
        """Return the chunks that the node does not have. `names` contains the chunks' hashes, concatenated.

        The query also postpones the expiry of the chunks that the node does have.
        """
        questions = (names[at : at + _QUESTION] for at in range(0, len(names), _QUESTION))
        return {name for question in questions for name in hashes_of(self._call(MISSING, question))}

    def _next_batch(self) -> dict[bytes, bytes]:
        """Wait until the previous batch is sent, then remove and return the queued chunks."""
        sending, self._sending = self._sending, list
        batch, self._waiting = self._waiting, {}
        for size in sending():
            self._count(size)
        return batch

    def _send(self, batch: dict[bytes, bytes]) -> list[int]:
        missing = self.missing(b"".join(batch))
        for name, chunk in batch.items():
            if name in missing:
                self._call(PUT, chunk)
        return list(map(len, batch.values()))

    def _count(self, size: int) -> None:
        if self._progress is not None and self._total:
            self._done = min(self._total, self._done + size)  # the total excludes the manifest
            self._progress(self._done, self._total)
