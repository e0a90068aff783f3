"""The interface through which other services send and fetch directories. `service.py` implements it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Protocol

from mesh.protocol.core.timers import Call
from mesh.protocol.outbox import Outbox
from wire.ids import PeerId
from wire.time import Instant
from zenmesh.common.manifest import MAX_SIZE

# Receives the error, which is empty once the whole directory is stored durably.
Arrived = Callable[[str, Instant, Outbox], None]


class Files(Protocol):
    """Transfers directories between nodes. A directory is identified by the root hash of its manifest."""

    def fetch(
        self, root: bytes, peer: PeerId, done: Arrived, now: Instant, out: Outbox, limit: int = MAX_SIZE
    ) -> None:
        """Fetch a directory from `peer`, unless its files exceed `limit` bytes. Calls `done` once, asynchronously."""
        ...

    def offer(self, root: bytes, peer: PeerId) -> None:
        """Allow `peer` to fetch the directory. Offers are counted, and each must be matched by a `withdraw`."""
        ...

    def withdraw(self, root: bytes, peer: PeerId, *, arrived: bool = True) -> None:
        """Undo one `offer`.

        Pass `arrived=False` if the peer may not have received the directory, to prevent later transfers from using
        the directory as the base of a delta.
        """
        ...

    def size(self, root: bytes) -> int:
        """Return the total size of a directory's files.

        The size is known only inside the `done` callback of `fetch`. At any other time, the result is 0.
        """
        ...

    def permille(self, root: bytes) -> int:
        """Estimate the progress of a `fetch` in thousandths.

        Chunks that were already stored locally are not counted.
        """
        ...

    def served(self, root: bytes, peer: PeerId) -> int:
        """Return how many bytes of the directory were sent to `peer` since it was offered."""
        ...

    def keep_found(self, owner: str, find: Callable[[Instant], Iterable[bytes]]) -> None:
        """Register `find`, a callback that lists the directories that `owner` needs.

        A directory that no owner needs may be deleted. If the callback raises StoreError, none are.
        """
        ...

    def cache_found(self, find: Callable[[], Iterable[bytes]]) -> None:
        """Register `find`, a callback that lists directories to keep in the cache. `delete` does not remove them."""
        ...

    def delete(self, roots: Iterable[bytes], done: Call | None, now: Instant, out: Outbox) -> None:
        """Delete these directories from the chunk store, along with any chunks that belong to no known directory.

        Chunks that another directory still needs are kept.
        """
        ...
