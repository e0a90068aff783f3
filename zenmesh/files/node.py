"""The chunk store of a node, as a client reaches it. Only chunks that the node lacks are sent."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

from zenmesh._manifest import HASH_SIZE, hashes_of

MISSING, PUT, GET = "files/missing", "files/put", "files/get"
TOGETHER = 32  # chunks are buffered up to this number, then one request finds the missing ones
_QUESTION = 1024 * HASH_SIZE  # bytes of names in one call

Progress = Callable[[int, int], None]  # the bytes done, and the bytes in all


class NodeChunks:
    """A chunk store over `call_raw(operation, body)`."""

    def __init__(self, call_raw: Callable[[str, bytes], bytes], progress: Progress | None = None) -> None:
        self._call = call_raw
        self._progress = progress
        self._done = self._total = 0
        self._waiting: dict[bytes, bytes] = {}

    def expect(self, total: Callable[[], int]) -> None:
        """Start reporting progress. `total` returns the number of bytes; it is called only if there is a callback."""
        if self._progress is not None:
            self._done, self._total = 0, total()

    def put(self, chunk: bytes) -> bytes:
        """Queue the chunk for upload, and return its hash. It is not sent if the node has it."""
        name = sha256(chunk).digest()
        self._waiting[name] = chunk
        if len(self._waiting) >= TOGETHER:
            self._send()
        return name

    def settle(self) -> None:
        """Return once the node holds everything durably."""
        self._send()
        self._call(MISSING, b"")
        self._count(self._total)

    def get(self, name: bytes) -> bytes:
        chunk = self._call(GET, name)
        self._count(len(chunk))
        return chunk

    def missing(self, names: bytes) -> set[bytes]:
        """Return those of the concatenated hashes that the node lacks. The node renews the lifetime of the others."""
        questions = (names[at : at + _QUESTION] for at in range(0, len(names), _QUESTION))
        return {name for question in questions for name in hashes_of(self._call(MISSING, question))}

    def _send(self) -> None:
        missing = self.missing(b"".join(self._waiting))
        for name, chunk in self._waiting.items():
            if name in missing:
                self._call(PUT, chunk)
            self._count(len(chunk))
        self._waiting.clear()

    def _count(self, size: int) -> None:
        if self._progress is not None and self._total:
            self._done = min(self._total, self._done + size)  # the manifest is no part of the total
            self._progress(self._done, self._total)
