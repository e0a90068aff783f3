"""One replica's durable state: its entries and its promise. They are kept in memory and in the node's journal.

Every change is one record. Records are numbered, so that none is applied twice after an interrupted compaction, or
after an earlier one was lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from mesh.protocol.effects import RecordKind
from mesh.protocol.outbox import Outbox
from mesh.protocol.shared_log.messages import MAX_BATCH, LogBase, LogEntry, LogSlice, LogVoters
from mesh.protocol.shared_log.packs import Pack, Packs
from wire import cbor
from wire.errors import ProtocolViolation

_ENTRY_OVERHEAD = 16  # bytes
_PACKED = cbor.head(4, 3)  # an array of three fields, whereas a `_Change` has at least five
_LAST_TERM = (1 << 63) - 1


class Header(Struct, frozen=True, array_like=True):
    """The durable state other than the entries."""

    promised: int = 0  # this replica refuses all earlier terms
    base: LogBase = LogBase()
    is_doubtful: bool = False  # the disk may have lost entries that this replica acknowledged
    queen_term: int = 1  # of the node that wrote this; a new term usually follows the loss of a disk
    seal: bytes = b""  # the recovery that has closed this replica (see `salvage.py`)
    is_sealed_by_peer: bool = False
    refuses_older: bool = False  # set by every promise, and sent, because a 0.11 leader waits for it


class _Change(Struct, frozen=True, array_like=True):
    """A record: set the header if there is one, then replace the entries that follow `after`."""

    number: int
    header: Header | None
    after: int
    entries: tuple[LogEntry, ...]
    is_snapshot: bool = False


class _PackedSnapshot(Struct, frozen=True, array_like=True):
    """The record of a snapshot whose entries are in `packs`."""

    number: int
    header: Header
    packs: tuple[Pack, ...]


def size_of(entry: LogEntry) -> int:
    return len(entry.data) + _ENTRY_OVERHEAD + (64 * len(entry.voters.everyone) * 2 if entry.voters else 0)


class LogStorage:
    """The entries from `base + 1` to `last`. Those up to `commit` will never change."""

    def __init__(self) -> None:
        self.header = Header()
        self.commit = 0
        self.packs = Packs()
        self._entries: list[LogEntry] = []
        self._voter_changes: list[int] = []  # the indexes of the entries that have voters
        self._number = 0

    @property
    def base(self) -> int:
        return self.header.base.index

    @property
    def last(self) -> int:
        return self.base + len(self._entries)

    def entry(self, index: int) -> LogEntry:
        assert self.base < index <= self.last, "the entry must be in the log"
        return self._entries[index - self.base - 1]

    def term_at(self, index: int) -> int:
        return self.header.base.term if index == self.base else self.entry(index).term

    def voters_at(self, index: int) -> LogVoters | None:
        """Return the voters that apply at an entry, or None if the log is empty."""
        changed = next((one for one in reversed(self._voter_changes) if one <= index), None)
        return self.header.base.voters if changed is None else self.entry(changed).voters

    @property
    def voters(self) -> LogVoters | None:
        return self.voters_at(self.last)

    @property
    def settled_voters(self) -> tuple[str, ...] | None:
        """The voters, or None unless their last change is known to be complete."""
        voters = self.voters
        return voters.current if voters and not voters.old and voters == self.voters_at(self.commit) else None

    def slice_after(self, after: int, max_bytes: int) -> LogSlice:
        """Return the entries that follow `after`, or the base if that is later.

        The last entry may exceed `max_bytes` only if it is the first. With 0, no entries are included.
        """
        after = max(self.base, min(after, self.last))
        entries: list[LogEntry] = []
        for entry in self._entries[after - self.base : after - self.base + MAX_BATCH] if max_bytes else ():
            max_bytes -= size_of(entry)
            if entries and max_bytes < 0:
                break
            entries.append(entry)
        base = self.header.base if after == self.base else None
        return LogSlice(after, self.term_at(after), tuple(entries), base)

    def connects(self, part: LogSlice) -> bool:
        """Whether this log has the entry that precedes `part`. Entries up to the base are the same in every log."""
        return part.after < self.base or (part.after <= self.last and self.term_at(part.after) == part.after_term)

    def retry_point(self, part: LogSlice) -> int:
        """Return the entry after which to ask for a slice, given that `part` does not connect."""
        return self.last if part.after > self.last else self.commit

    # changing

    def update(self, out: Outbox, **fields: int | bool) -> None:
        """Change fields of the header."""
        if (header := replace(self.header, **fields)) != self.header:
            self._write(header, self.last, (), out)

    def seal(self, seal: bytes, out: Outbox, *, by_peer: bool) -> None:
        """Refuse every term from now on. The first seal is final."""
        if not self.header.seal:
            header = replace(self.header, promised=_LAST_TERM, seal=seal, is_sealed_by_peer=by_peer)
            self._write(header, self.last, (), out)

    def append(self, entry: LogEntry, out: Outbox) -> int:
        self._write(None, self.last, (entry,), out)
        return self.last

    def merge(self, part: LogSlice, out: Outbox) -> None:
        """Store a slice that connects. The first conflicting entry and its successors are replaced."""
        for index, entry in enumerate(part.entries, part.after + 1):
            if index > self.base and (index > self.last or self.term_at(index) != entry.term):
                self._check_replaceable(index)
                self._write(None, index - 1, part.entries[index - part.after - 1 :], out)
                return

    def reset(self, base: LogBase, out: Outbox) -> None:
        """Discard all entries, and continue from another replica's base."""
        self._check_replaceable(base.index)
        self._write(replace(self.header, base=base), base.index, (), out)

    def trim(self, index: int, tail_bytes: int, out: Outbox) -> None:
        """Discard the entries up to `index`, except for the last `tail_bytes` of them."""
        assert index <= self.commit, "only committed entries may be trimmed"
        while index > self.base and (tail_bytes := tail_bytes - size_of(self.entry(index))) >= 0:
            index -= 1
        if index > self.base:
            base = LogBase(index, self.term_at(index), self.voters_at(index))
            self._write(replace(self.header, base=base), self.last, (), out)

    def for_new_federation(self, founder: str, more: Iterable[bytes]) -> list[tuple[RecordKind, bytes]]:
        """Return the records of a copy that has `more` entries, and `founder` as its only voter.

        Terms are block heights, which start again in a new federation, so all entries have the term 0.
        """
        header = Header(base=LogBase(self.base, 0, LogVoters((founder,))), refuses_older=True)
        changes = [_Change(1, header, self.base, ())]
        for number, data in enumerate([*(entry.data for entry in self._entries), *more]):
            changes.append(_Change(number + 2, None, self.base + number, (LogEntry(0, data),)))
        return [(RecordKind.SHARED_LOG, cbor.encode_struct(change)) for change in changes]

    def _check_replaceable(self, index: int) -> None:
        if index <= self.commit:
            raise ProtocolViolation(f"entry {index} of the shared log conflicts with a committed entry")

    # the journal

    def restore(self, body: bytes, files: Mapping[str, bytes]) -> None:
        """Apply a stored record. `files` are the node's snapshots by name, where a large log has its entries."""
        if body.startswith(_PACKED):
            packed = cbor.decode_as(body, _PackedSnapshot, len(body))
            entries = self.packs.read(packed.packs, files)
            change = _Change(packed.number, packed.header, packed.header.base.index, entries, is_snapshot=True)
        else:
            change = cbor.decode_as(body, _Change, len(body))
        if change.is_snapshot or change.number == self._number + 1:
            self._apply(change)

    def records(self) -> list[tuple[RecordKind, bytes]]:
        snapshot = _Change(self._number, self.header, self.base, tuple(self._entries), is_snapshot=True)
        return [(RecordKind.SHARED_LOG, cbor.encode_struct(snapshot))] if self._number else []

    def compact(self, pack_bytes: int, out: Outbox) -> list[tuple[RecordKind, bytes]]:
        """Return the records for a compaction. If the log exceeds `pack_bytes`, first write new entries to packs."""
        is_large = sum(map(size_of, self._entries)) > pack_bytes
        self.packs.current = tuple(self._pack(pack_bytes, out)) if is_large else ()
        if not is_large:
            return self.records()
        snapshot = _PackedSnapshot(self._number, self.header, self.packs.current)
        return [(RecordKind.SHARED_LOG, cbor.encode_struct(snapshot))]

    def _pack(self, pack_bytes: int, out: Outbox) -> Iterator[Pack]:
        """Yield packs for all entries. An earlier pack is still valid if its last entry has not been replaced."""
        inside = (pack for pack in self.packs.current if self.base <= pack.after and pack.last <= self.last)
        valid = {pack.after: pack for pack in inside if self.term_at(pack.last) == pack.last_term}
        after = self.base
        while after < self.last:
            if (pack := valid.get(after)) is None:
                last, size = after, 0
                while last < self.last and last not in valid and size < pack_bytes:
                    last += 1
                    size += size_of(self.entry(last))
                pack = self.packs.write(after, self._entries[after - self.base : last - self.base], out)
            yield pack
            after = pack.last

    def _write(self, header: Header | None, after: int, entries: Sequence[LogEntry], out: Outbox) -> None:
        change = _Change(self._number + 1, header, after, tuple(entries))
        out.persist(RecordKind.SHARED_LOG, cbor.encode_struct(change))
        self._apply(change)

    def _apply(self, change: _Change) -> None:
        self._number = change.number
        if change.header is not None:
            del self._entries[: change.header.base.index - self.base]
            self.header = change.header
            self.commit = max(self.commit, self.base)
        if change.header is not None or change.after < self.last:
            del self._entries[change.after - self.base :]
            self._voter_changes = [index for index in self._voter_changes if self.base < index <= change.after]
        for entry in change.entries:
            self._entries.append(entry)
            if entry.voters is not None:
                self._voter_changes.append(self.last)


class MemoryLog(LogStorage):
    """A copy of a log that is never written to the journal. It shares the entries' memory with the original."""

    def __init__(self, original: LogStorage) -> None:
        super().__init__()
        self._apply(_Change(0, original.header, original.base, tuple(original._entries)))

    def _write(self, header: Header | None, after: int, entries: Sequence[LogEntry], out: Outbox) -> None:
        self._apply(_Change(0, header, after, tuple(entries)))
