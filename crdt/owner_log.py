"""One author's log and the state that results from it.

The state (entries by path, and their trie) is a pure function of the log prefix. Recent batches are retained, so that
a lagging peer can fetch them instead of a snapshot. Each has an undo record, so that the state can be rewound after a
fork or at the end of a term. Older batches are dropped, and only their entries remain.

A batch is validated before it is applied. Only its state root is checked afterwards, since the root is computed from
the new state. If the root does not match, the change is undone and the batch is refused.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import IntEnum

from crdt.batch import Batch, Head
from crdt.ops import ELEMENTS, Author, address_of, decode_entry, encode_entry, entry_digest
from crdt.scan import effect_of
from crdt.sorted_keys import SortedKeys
from crdt.trie import Trie
from wire.errors import BadSignature, Offence, ProtocolViolation
from wire.ids import ZERO_DIGEST, Digest

_BATCH_OVERHEAD, _OP_OVERHEAD = 600, 140  # bytes of the Python objects that hold a retained batch


class Flag(IntEnum):
    """The state of a log: live, forked or closed. Only a live log can keep growing."""

    LIVE = 0
    FORKED = 1
    CLOSED = 2


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Limits on each author's data, and on the batches retained for lagging peers."""

    entries_per_owner: int = 10_000
    bytes_per_owner: int = 4 * 1024 * 1024
    retained_bytes: int = 2 * 1024 * 1024  # the memory for the recent batches of all logs together
    owners: int = 4096  # logs, of all swarms together
    terms: int = 64  # logs that each swarm may have even when `owners` is reached


Undo = Mapping[bytes, bytes | None]  # by path, the previous entry


@dataclass(frozen=True, slots=True)
class Retained:
    """A recent batch, with its undo record and the log's head after the batch."""

    raw: bytes
    undo: Undo
    head: Head

    @property
    def size(self) -> int:
        """The approximate memory use in bytes. For a small batch, this is about three times the encoded size."""
        overhead = _BATCH_OVERHEAD + _OP_OVERHEAD * len(self.undo)
        return len(self.raw) + len(self.head.envelope) + _size(self.undo) + overhead


class OwnerLog:
    """The log of one author. It validates everything except signatures, which `Replica` checks."""

    def __init__(self, author: Author, limits: Limits) -> None:
        self.author = author
        self.head: Head | None = None
        self.flag = Flag.LIVE
        self.cut: int | None = None  # the last valid batch of a forked or closed log
        self.entries: dict[bytes, bytes] = {}
        self.trie = Trie()
        self.size = 0  # bytes of all entries
        self.retained_bytes = 0  # memory used by retained batches; the replica limits the sum
        self._limits = limits
        self._base: Head | None = None  # the head before the first retained batch
        self._retained: deque[Retained] = deque()
        self._keys: dict[str, SortedKeys] = {}  # key indexes of the collections that were listed

    # reading

    @property
    def seq(self) -> int:
        return self.head.seq if self.head else 0

    @property
    def head_hash(self) -> Digest:
        return self.head.hash if self.head else ZERO_DIGEST

    @property
    def stranded(self) -> bool:
        """Whether the log extends past its last valid batch (`cut`) and could not be rewound.

        If so, the valid state must be fetched from a peer.
        """
        return self.cut is not None and self.seq > self.cut

    @property
    def first_retained(self) -> int:
        """The sequence number of the oldest retained batch, or `seq + 1` if none is retained."""
        return self.seq - len(self._retained) + 1

    @property
    def crowded(self) -> bool:
        """Whether this log has used more than three quarters of its quota."""
        limits = self._limits
        return 4 * len(self.entries) > 3 * limits.entries_per_owner or 4 * self.size > 3 * limits.bytes_per_owner

    def keys(self, collection: str) -> SortedKeys:
        """Return the keys of a collection's registers, including keys that hold only a tombstone."""
        if collection not in self._keys:
            name = collection.encode()
            found = (address_of(entry) for entry in self.entries.values() if name in entry)
            self._keys[collection] = SortedKeys(
                key for owner, key, kind in found if owner == collection and kind not in ELEMENTS
            )
        return self._keys[collection]

    def batches_from(self, seq: int) -> Iterator[bytes]:
        """Yield the retained batches from `seq` on, oldest first. The caller must check `first_retained`."""
        skip = max(seq - self.first_retained, 0)
        for index in range(skip, len(self._retained)):
            yield self._retained[index].raw

    def head_at(self, seq: int) -> Head | None:
        """Return the head after batch `seq`, if it is still known."""
        if self.head is not None and seq == self.head.seq:
            return self.head
        if self._base is not None and seq == self._base.seq:
            return self._base
        index = seq - self.first_retained
        return self._retained[index].head if 0 <= index < len(self._retained) else None

    # writing

    def preview(self, ops: Sequence[bytes], seq: int, hlc: int) -> Digest:
        """Return the state root that applying `ops` would produce, without changing the log.

        Raises ProtocolViolation if the ops would exceed the quota.
        """
        undo = self._change(ops, seq, hlc)
        root = self.trie.root
        self._put(undo)
        return root

    def apply(self, batch: Batch) -> None:
        """Append a batch whose header signature has already been verified.

        Raises:
            RemoteError: the batch does not extend the head, is invalid, exceeds a quota, or does not produce the
                signed state root.
        """
        header = batch.signed.header
        if header.seq != self.seq + 1 or header.prev_hash != self.head_hash:
            raise ProtocolViolation("batch does not extend the head of its log", Offence.CHAIN)
        if self.head is not None and header.hlc <= self.head.hlc:
            raise ProtocolViolation("batch timestamp is not later than the previous batch's", Offence.CHAIN)
        undo = self._change(batch.ops, header.seq, header.hlc)
        if self.trie.root != header.state_root:
            self._put(undo)
            raise BadSignature("batch operations do not produce the signed state root", Offence.ROOT)
        self.head = batch.signed.head
        self._retained.append(Retained(batch.raw, undo, self.head))
        self.retained_bytes += self._retained[-1].size

    def cut_at(self, seq: int, flag: Flag) -> bool:
        """Truncate the log after batch `seq`, and rewind its state. Return False if the state cannot be fully
        restored.

        Restoring fails if the undo records for the later batches are no longer retained. The entries that those
        batches wrote are still dropped, but the entries that they removed cannot be brought back. The correct state
        must then be fetched from a peer.
        """
        self.flag, self.cut = flag, seq
        while self._retained and self.seq > seq:
            last = self._retained.pop()
            self.retained_bytes -= last.size
            self._put(last.undo)
            self.head = self._retained[-1].head if self._retained else self._base
        if seq == 0:
            self._clear()
        if self.seq <= seq:
            return True
        term = self.author.term
        self._put({path: None for path, raw in self.entries.items() if decode_entry(raw, term).dot.seq > seq})
        return False

    def _clear(self) -> None:
        """Reset to the empty state before the first batch. This needs no retained batches."""
        self.head = self._base = None
        self._keys = {}
        self.entries, self.trie, self.size = {}, Trie(), 0

    def install(self, head: Head, entries: dict[bytes, bytes], trie: Trie) -> None:
        """Replace this log's head and entries with a verified snapshot."""
        assert trie.root == head.root, "a snapshot must be verified before it is installed"
        self.head, self._base = head, head
        self.entries, self.trie, self._keys = entries, trie, {}
        self.size = sum(map(len, entries.values()))
        self._retained.clear()
        self.retained_bytes = 0

    def forget(self, keep_bytes: int, acked: int = 0) -> None:
        """Drop old batches from memory.

        Batches up to the sequence number `acked` are always dropped. If the remaining batches exceed `keep_bytes`
        bytes, the oldest are dropped until the rest fit.
        """
        while self._retained and (self.retained_bytes > keep_bytes or self.first_retained <= acked):
            first = self._retained.popleft()
            self.retained_bytes -= first.size
            self._base = first.head

    # changing entries

    def _change(self, ops: Sequence[bytes], seq: int, hlc: int) -> Undo:
        changes: dict[bytes, bytes | None] = {}
        for index, op in enumerate(ops):
            path, stands = effect_of(op)
            changes[path] = encode_entry(seq, index, hlc, op) if stands else None
        undo = self._put(changes)
        limits = self._limits
        if len(self.entries) > limits.entries_per_owner or self.size > limits.bytes_per_owner:
            over = f"{len(self.entries)} entries and {self.size} bytes"
            self._put(undo)
            raise ProtocolViolation(
                f"{over} would exceed the per-swarm limit of {limits.entries_per_owner} entries or"
                f" {limits.bytes_per_owner} bytes",
                Offence.QUOTA,
            )
        return undo

    def _put(self, changes: Mapping[bytes, bytes | None]) -> Undo:
        """Write the given entries, removing those whose value is None. Return the previous entries."""
        undo = {path: self.entries.pop(path, None) for path in changes}
        self.size += _size(changes) - _size(undo)
        self.entries.update((path, entry) for path, entry in changes.items() if entry is not None)
        self.trie.update({path: entry if entry is None else entry_digest(entry) for path, entry in changes.items()})
        for path, entry in changes.items() if self._keys else ():
            if (entry is None) != (undo[path] is None):  # overwriting an entry does not change the keys
                collection, key, kind = address_of(entry or undo[path] or b"")
                if collection in self._keys and kind not in ELEMENTS:
                    self._keys[collection].set(key, entry is not None)
        return undo


def _size(changes: Mapping[bytes, bytes | None]) -> int:
    return sum(map(len, filter(None, changes.values())))
