"""Shared values: the merge of all owner logs' entries for one key.

Each swarm writes only to its own log. The visible value is a function of all logs, so it is the same on every node,
in whatever order the logs arrived:

| kind | ops | shows |
|---|---|---|
| value | PUT and DEL in `shared` | the newest write |
| set | ADD and RM in `shared-set` | the elements whose newest op is ADD |
| count | PUT in `shared-count` | the sum of what each swarm counted (`crdt.counts`) |

Writes are ordered by the batch's stamp, then by swarm. A writer picks a stamp later than every stamp that it has seen
for the key, so the last writer wins regardless of its term or clock. A writer whose clock was ahead records a
correction in its log (`crdt.clock_corrections`). Until then, readers ignore its writes whose stamps are ahead of
their own clocks.

An RM or DEL stays as a tombstone for as long as other logs hold entries that it hides. The op's `observed` field
lists the dots (write IDs) of those entries. A whole set is cleared by a single PUT in `shared-set`, which records how
much of each log the clearing swarm had seen. Additions that it had not seen survive.

A swarm can have a write limit, which is a position in its log. Its later entries are stored and replicated as usual,
but are hidden while the limit holds.

The index is updated as the logs change, and is organised by key: reading one key touches no other.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

from crdt.clock_corrections import CLOCK, ClockCorrections, made_at, read_corrections
from crdt.counts import Count, added_of, taken_of, total_of
from crdt.ops import ELEMENTS, MAX_OBSERVED, Author, Natural, Op, OpKind, decode_entry, decode_op, op_of, path_of
from crdt.owner_log import OwnerLog
from crdt.sorted_keys import SortedKeys
from wire import cbor
from wire.errors import DecodeError
from wire.ids import SwarmId

VALUES, SETS, COUNTS = "shared", "shared-set", "shared-count"

_COLLECTIONS = (VALUES, SETS, COUNTS)
_PREFIX = VALUES.encode()  # the prefix of these collection names; it starts at byte 2 of an op
_EVER = 1 << 64  # no stamp is larger


class Kind(StrEnum):
    """The type of a shared value.

    If swarms concurrently write different types to one key, COUNT wins over SET, and SET wins over VALUE.
    """

    COUNT = "count"
    SET = "set"
    VALUE = "value"


class Stamp(NamedTuple):
    """The time and origin of a write. Stamps define a total order over the writes in all logs."""

    hlc: int
    swarm: SwarmId
    term: int
    seq: int
    place: int


class SlotEntry(NamedTuple):
    """One log's entry for a shared value, counter or set element. `value` is None for a removal."""

    stamp: Stamp
    value: Any


Slot = tuple[str, bytes | None]  # collection, and element
Words = dict[Author, SlotEntry]


class Shared:
    """An index of the shared values in all logs.

    Methods that take a `latest` argument ignore writes with a later timestamp.
    """

    def __init__(self) -> None:
        self._keys: dict[str, dict[Slot, Words]] = {}
        self._undecoded: dict[str, dict[tuple[Slot, Author], bytes]] = {}  # entries that are not decoded yet
        self._authors: dict[Author, None] = {}  # the authors with entries in the index
        self._corrections: dict[Author, ClockCorrections] = {}
        self._redated: dict[Author, OwnerLog] = {}  # logs with a new clock correction, reindexed before the next read
        self._sorted = SortedKeys()  # of `_keys` and `_undecoded`
        self._limits: Mapping[SwarmId, tuple[int, int]] = {}

    # following the logs

    def follow(self, log: OwnerLog, ops: Iterable[bytes]) -> None:
        """Index the `ops` that were just applied to `log`."""
        for raw in ops:
            if raw.startswith(_PREFIX, 2):
                op = decode_op(raw)
                if op.collection == CLOCK:  # a correction changes the time of every entry in this log
                    self._redated[log.author] = log
                self._note(log.author, op, log.entries.get(path_of(op)))

    def restrict(self, limits: Mapping[SwarmId, tuple[int, int]], logs: Iterable[OwnerLog]) -> None:
        """Replace the write limits, and reindex the affected logs.

        `limits` maps a swarm to a (term, sequence number) position. The swarm's writes after that position are
        hidden.
        """
        before, self._limits = self._limits, limits
        for log in logs:
            if before.get(log.author.swarm) != limits.get(log.author.swarm):
                self.relist(log)

    def relist(self, log: OwnerLog) -> None:
        """Reindex a log, for example after it was cut or replaced."""
        self._corrections.pop(log.author, None)
        self._redated.pop(log.author, None)
        if log.author in self._authors:
            del self._authors[log.author]
            places = [(key, slot) for key, slots in self._keys.items() for slot in slots]
            places += [(key, slot) for key, undecoded in self._undecoded.items() for slot, _ in undecoded]
            for key, slot in places:
                self._drop(log.author, key, slot)
        for entry in log.entries.values():
            if _PREFIX in entry[:64]:
                self._note(log.author, decode_op(op_of(entry)), entry)

    def _note(self, author: Author, op: Op, entry: bytes | None) -> None:
        """Update the index after `op` has been applied.

        `entry` is the entry that is now stored at the op's path, or None if the op removed the entry.
        """
        if op.collection == CLOCK:
            self._corrections[author] = read_corrections(op)
        if op.collection not in _COLLECTIONS:
            return
        slot = (op.collection, op.value if op.kind in ELEMENTS else None)
        if entry is None:
            self._drop(author, op.key, slot)
        else:
            self._undecoded.setdefault(op.key, {})[slot, author] = entry
            self._authors[author] = None
            self._sorted.set(op.key, True)

    def _drop(self, author: Author, key: str, slot: Slot) -> None:
        undecoded, slots = self._undecoded.get(key, {}), self._keys.get(key, {})
        if undecoded.pop((slot, author), None) is not None and not undecoded:
            del self._undecoded[key]
        entries = slots.get(slot, {})
        if entries.pop(author, None) is not None and not entries:
            del slots[slot]
            if not slots:
                del self._keys[key]
        if key not in self._keys and key not in self._undecoded:
            self._sorted.set(key, False)

    def _slots(self, key: str) -> dict[Slot, Words]:
        """Return all entries for `key`. Entries are decoded on first access, since most are never read."""
        for log in list(self._redated.values()):
            self.relist(log)
        for (slot, author), raw in self._undecoded.pop(key, {}).items():
            self._drop(author, key, slot)
            entry = decode_entry(raw, author.term)
            if entry.dot[:2] > self._limits.get(author.swarm, (_EVER, 0)):
                continue
            try:
                value = _decode_value(entry.op, author)
            except DecodeError:
                continue  # ignore a malformed entry: a member may write anything to its own log
            stamp = Stamp(made_at(entry.hlc, self.corrections(author)), author.swarm, *entry.dot)
            self._keys.setdefault(key, {}).setdefault(slot, {})[author] = SlotEntry(stamp, value)
            self._sorted.set(key, True)
        return self._keys.get(key, {})

    def corrections(self, author: Author) -> ClockCorrections:
        """Return the clock corrections of a log."""
        if author in self._redated:
            self.relist(self._redated[author])
        return self._corrections.get(author, ())

    # reading

    def keys(self, prefix: str = "", latest: int = _EVER, after: str | None = None) -> Iterator[tuple[str, Kind]]:
        """Yield the keys with a visible value that begin with `prefix` and sort after `after`, ascending."""
        for key in self._sorted.matching(prefix, after):
            if (kind := self.kind(key, latest)) is not None:
                yield key, kind

    def kind(self, key: str, latest: int = _EVER) -> Kind | None:
        """Return the type of the value at `key`; None if there is none."""
        if _shows_count(self._entries_at(key, (COUNTS, None))):
            return Kind.COUNT
        if any(True for _ in self._elements(key, latest)):
            return Kind.SET
        return None if self.value(key, latest) is None else Kind.VALUE

    def value(self, key: str, latest: int = _EVER) -> bytes | None:
        """Return the value that was last written at `key`; None if there is none or it was deleted."""
        newest = _newest(self._entries_at(key, (VALUES, None)), latest)
        return None if newest is None else newest.value

    def elements(self, key: str, latest: int = _EVER) -> list[bytes]:
        """Return the sorted elements of the set at `key`."""
        return sorted(self._elements(key, latest))

    def count(self, key: str) -> int:
        return total_of(self._counts(key).values())

    def count_ids(self, key: str) -> bytes:
        """Return the idempotency keys of the counter at `key`. Those of the latest writer come last."""
        entries = sorted(self._entries_at(key, (COUNTS, None)).values(), key=_by_stamp)
        taken = taken_of(one.value for one in entries)
        return b"".join(one.value.remembered_ids(taken) for one in entries)

    def _entries_at(self, key: str, slot: Slot) -> Words:
        return self._slots(key).get(slot, {})

    def _counts(self, key: str) -> dict[Author, Count]:
        return {author: one.value for author, one in self._entries_at(key, (COUNTS, None)).items()}

    def _elements(self, key: str, latest: int) -> Iterator[bytes]:
        clears = self._clears(key, latest)
        for (collection, element), entries in self._slots(key).items():
            if collection == SETS and element is not None and _is_member(entries, clears, latest):
                yield element

    def _clears(self, key: str, latest: int) -> list[SlotEntry]:
        """Return the log entries that cleared the whole set at `key`."""
        return [one for one in self._entries_at(key, (SETS, None)).values() if one.stamp.hlc <= latest]

    # writing

    def newest(self, ops: Iterable[Op], latest: int) -> int:
        """Return the latest timestamp among the existing entries that `ops` would overwrite.

        To take effect, the ops must be given a later timestamp.
        """
        return max((self._newest_at(op, latest) for op in ops if op.collection in _COLLECTIONS), default=0)

    def _newest_at(self, op: Op, latest: int) -> int:
        slots = self._slots(op.key)
        if op.kind in ELEMENTS:
            found = [slots.get((SETS, op.value), {}), slots.get((SETS, None), {})]
        else:  # for a set, this op removes all its elements
            found = [entries for (collection, _), entries in slots.items() if collection == op.collection]
        newest = [_newest(entries, latest) for entries in found]
        return max((one.stamp.hlc for one in newest if one is not None), default=0)

    def discard(self, author: Author, key: str, element: bytes) -> Op:
        """Build an op for `author`'s log that removes `element` from the set at `key`."""
        observed = self._others(author, key, (SETS, element))
        return Op(collection=SETS, key=key, kind=OpKind.RM, value=element, observed=observed)

    def delete(self, author: Author, key: str) -> Op:
        """Build an op for `author`'s log that deletes the value at `key`."""
        observed = self._others(author, key, (VALUES, None))
        return Op(collection=VALUES, key=key, kind=OpKind.DEL, value=None, observed=observed)

    def _others(self, author: Author, key: str, slot: Slot) -> tuple[tuple[int, int, int], ...]:
        """Return the dots (write IDs) of other authors' entries for the same value or set element.

        A tombstone from `author` hides those entries, so it must be kept for as long as any of them exists.
        """
        entries = [
            one for other, one in self._entries_at(key, slot).items() if other != author and one.value is not None
        ]
        newest = sorted(entries, key=_by_stamp, reverse=True)[:MAX_OBSERVED]
        return tuple((one.stamp.term, one.stamp.seq, one.stamp.place) for one in newest)

    def clear(self, key: str) -> bytes:
        """Return the PUT value that clears the set at `key`.

        The value records the latest write to the set that this node has seen in each log, so that unseen additions
        survive.
        """
        seen: dict[Author, tuple[int, int]] = {}
        for (collection, element), entries in self._slots(key).items():
            if collection == SETS and element is not None:
                for author, one in entries.items():
                    seen[author] = max(seen.get(author, (0, 0)), (one.stamp.seq, one.stamp.place))
        return cbor.encode([[*author, *last] for author, last in sorted(seen.items())])

    def add(
        self, author: Author, key: str, amount: int, stamp: int, id_: bytes = b"", before: bytes | None = None
    ) -> bytes:
        """Return `author`'s counter entry after adding `amount` at `stamp`.

        If the batch being built has already changed the counter, pass that entry as `before`. If `id_` has been used
        for an addition that has not been removed, nothing is added.

        Raises:
            UsageError: the total exceeds 63 bits.
        """
        counts = self._counts_after(author, key, before)
        mine, taken = counts.get(author, Count()), taken_of(counts.values())
        if id_ and any(count.remembers(id_, taken) for count in counts.values()):
            return mine.encode()
        return mine.add(author, amount, taken, stamp, id_).encode()

    def uncount(self, author: Author, key: str, before: bytes | None = None) -> bytes:
        """Return `author`'s counter entry after it deletes the counter.

        If the batch being built has already changed the counter, pass that entry as `before`.
        """
        counts = self._counts_after(author, key, before)
        mine = counts.get(author, Count())
        return Count(mine.added, added_of(counts.values()), True).encode()

    def _counts_after(self, author: Author, key: str, before: bytes | None) -> dict[Author, Count]:
        counts = self._counts(key)
        return counts if before is None else {**counts, author: Count.decode(before, author)}

    # garbage collection

    def obsolete_entry_ops(self, author: Author, latest: int) -> Iterator[Op]:
        """Yield ops that delete `author`'s redundant entries, which no longer affect any visible value."""
        for key in dict.fromkeys([*self._keys, *self._undecoded]):
            for (collection, element), entries in self._slots(key).items():
                if author in entries and self._redundant(author, key, (collection, element), latest):
                    kind = OpKind.DEL if element is None else OpKind.RM
                    yield Op(collection=collection, key=key, kind=kind, value=element, observed=())

    def _redundant(self, author: Author, key: str, slot: Slot, latest: int) -> bool:
        """Return True if deleting `author`'s entry for this value or set element would not change the visible
        value.
        """
        entries = self._entries_at(key, slot)
        mine = entries[author]
        if slot == (COUNTS, None):
            return not _shows_count(entries) and not _shows_count({a: w for a, w in entries.items() if a != author})
        if slot == (SETS, None):
            elements = [entries for (collection, inner), entries in self._slots(key).items() if inner is not None]
            added = [one.stamp for entries in elements for one in entries.values() if one.value is not None]
            return not any(_cleared(stamp, [mine]) for stamp in added)
        if mine.value is None:
            return all(one.value is None for one in entries.values())
        if slot == (VALUES, None):
            return _newest(entries, latest) != mine
        clears = self._clears(key, latest)
        return _cleared(mine.stamp, clears) or not _is_member(entries, clears, latest)


def _decode_value(op: Op, author: Author) -> Any:
    """Decode an entry's value, or return None for a removal.

    Raises DecodeError if the value is not valid for the entry's collection.
    """
    place = op.collection, op.kind
    if place in ((SETS, OpKind.RM), (VALUES, OpKind.DEL)):
        return None
    if place in ((SETS, OpKind.ADD), (VALUES, OpKind.PUT)):
        return op.value
    if op.kind is not OpKind.PUT or op.value is None:
        raise DecodeError(f"operation kind {op.kind} is not valid in {op.collection}")
    if op.collection == COUNTS:
        return Count.decode(op.value, author)
    rows = cbor.convert(cbor.decode(op.value), list[tuple[bytes, Natural, Natural, Natural]])
    return {(swarm, term): (seq, place) for swarm, term, seq, place in rows}


def _newest(entries: Words, latest: int) -> SlotEntry | None:
    return max((one for one in entries.values() if one.stamp.hlc <= latest), key=_by_stamp, default=None)


def _by_stamp(one: SlotEntry) -> Stamp:
    return one.stamp


def _is_member(entries: Words, clears: Sequence[SlotEntry], latest: int) -> bool:
    """Return True if an element is currently in its set, given each log's entry for that element.

    An ADD is ignored if a swarm that had seen the ADD later cleared the whole set.
    """
    standing = {a: w for a, w in entries.items() if w.value is None or not _cleared(w.stamp, clears)}
    newest = _newest(standing, latest)
    return newest is not None and newest.value is not None


def _cleared(stamp: Stamp, clears: Iterable[SlotEntry]) -> bool:
    """Whether the write at `stamp` was removed by one of `clears`, the operations that cleared the set.

    Clearing a set never removes a write that has a later stamp.
    """
    return any(
        stamp < clear.stamp and (stamp.seq, stamp.place) <= clear.value.get((stamp.swarm, stamp.term), (0, 0))
        for clear in clears
    )


def _shows_count(entries: Words) -> bool:
    """Return True if a counter currently exists.

    A deleted counter still exists if it has a nonzero total from additions that the deleting swarm had not seen.
    """
    newest = _newest(entries, _EVER)
    return newest is not None and (not newest.value.removed or total_of(w.value for w in entries.values()) != 0)
