"""Stages the entries of a full sync between sessions, so that an interrupted sync can resume with another peer.

Staged entries are neither trusted nor visible until they match a root that their owner signed. Entries from several
peers may belong to different versions of a log. Any mismatch is then fixed by Merkle repair (`crdt.sync.repair`), so
that no peer is blamed for data that another peer sent. Each log is bounded by its owner's quota, and the number of
logs is bounded too. The least recently updated log is dropped first.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from crdt.ops import Author
from crdt.owner_log import Limits

MAX_STAGED = 16  # logs


@dataclass(slots=True)
class _Staged:
    stream: object = None  # the stream that supplied all entries; None if there were several sources
    entries: dict[bytes, bytes] = field(default_factory=dict)
    last_path: bytes = b""  # all entries up to this path have arrived
    size: int = 0  # bytes

    def put(self, entries: Mapping[bytes, bytes]) -> None:
        replaced = sum(len(self.entries[path]) for path in entries if path in self.entries)
        self.size += sum(map(len, entries.values())) - replaced
        self.entries |= entries


class Staging:
    """Holds the partially received state of each log, as entries keyed by path."""

    def __init__(self) -> None:
        self._staged: dict[Author, _Staged] = {}

    def last_path(self, author: Author) -> bytes | None:
        """Return the last trie path received for `author`'s log.

        An interrupted stream can resume after that path. Return None if the stream must start from the
        beginning.
        """
        staged = self._staged.get(author)
        return staged.last_path or None if staged else None

    def entries(self, author: Author) -> dict[bytes, bytes]:
        staged = self._staged.get(author)
        return staged.entries if staged else {}

    def begin(self, author: Author, stream: object) -> None:
        """Record that `stream` will supply a log starting from its first entry."""
        if author not in self._staged:
            self._keep(author, _Staged(stream))

    def whole(self, author: Author, stream: object) -> bool:
        """Whether all staged entries of a log came from `stream`, starting with the log's first entry."""
        staged = self._staged.get(author)
        return staged is not None and staged.stream is stream

    def add(self, author: Author, entries: Mapping[bytes, bytes], limits: Limits, stream: object = None) -> None:
        """Add `entries` to the staging area for `author`'s log.

        `stream` identifies the stream that delivered the entries, or is None if a Merkle repair fetched them.

        If the staged entries now exceed the owner's quota in `limits`, they are all discarded. A valid log always
        fits the quota, so some of them must be outdated.
        """
        staged = self._staged.pop(author, None) or _Staged()
        if staged.stream is not stream:
            staged.stream = None
        staged.put(entries)
        if stream is not None:
            staged.last_path = max(staged.last_path, max(entries, default=b""))
        if len(staged.entries) <= limits.entries_per_owner and staged.size <= limits.bytes_per_owner:
            self._keep(author, staged)

    def drop(self, author: Author) -> None:
        self._staged.pop(author, None)

    def _keep(self, author: Author, staged: _Staged) -> None:
        self._staged[author] = staged
        while len(self._staged) > MAX_STAGED:
            del self._staged[next(iter(self._staged))]
