"""Shared values: what all owner logs say about one key, merged.

Every swarm writes into its own log alone. What people see is a function of all logs, so it is the same wherever they
are, in whatever order they arrived:

| kind | ops | shows |
|---|---|---|
| value | PUT and DEL in `shared` | the newest write |
| set | ADD and RM in `shared-set` | the elements whose newest word is ADD |
| count | PUT in `shared-count` | the sum of what each swarm counted (`crdt.counts`) |

Newest is by the stamp of the batch, then by swarm; a writer stamps above all that it sees at the key, so the last
writer wins whatever its term is and whatever its clock shows. Where that was ahead and is mended, its log says so
(`crdt.mends`); until then, what is ahead of our clock does not count. An RM or DEL stays as an entry while other logs
hold something that it takes away; its `observed` names the dots of that. Removing a whole set is one PUT in
`shared-set`, which says how far each log was seen: what it had not seen stays.

A swarm may have a limit: a position in its log. Its entries from behind that are stored and passed on like all
others, but show nowhere while the limit holds.

The index follows the logs and is kept by key: reading one looks at nothing else.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import StrEnum
from typing import Any, NamedTuple

from crdt.counts import Count, added_of, taken_of, total_of
from crdt.mends import CLOCK, Mends, made_at, read_mends
from crdt.ops import ELEMENTS, MAX_OBSERVED, Author, Natural, Op, OpKind, decode_entry, decode_op, op_of, path_of
from crdt.owner_log import OwnerLog
from crdt.sorted_keys import SortedKeys
from crdt.types.codec import shape
from wire import cbor
from wire.errors import DecodeError
from wire.ids import SwarmId

VALUES, SETS, COUNTS = "shared", "shared-set", "shared-count"

_COLLECTIONS = (VALUES, SETS, COUNTS)
_BEGINNING = VALUES.encode()  # of the name of each, which stands behind two bytes of an op
_EVER = 1 << 64  # no stamp is larger


class Kind(StrEnum):
    """What stands at a key. Where swarms that had not heard of each other made it two things, the first one shows."""

    COUNT = "count"
    SET = "set"
    VALUE = "value"


class Stamp(NamedTuple):
    """When and where something was written; orders the writes of all logs."""

    hlc: int
    swarm: SwarmId
    term: int
    seq: int
    place: int


class Word(NamedTuple):
    """What one log says at one place. `value` is None where it takes something away."""

    stamp: Stamp
    value: Any


Slot = tuple[str, bytes | None]  # collection, and element
Words = dict[Author, Word]


class Shared:
    """The index over all logs, and what follows from it. `latest` is the largest stamp that counts."""

    def __init__(self) -> None:
        self._keys: dict[str, dict[Slot, Words]] = {}
        self._news: dict[str, dict[tuple[Slot, Author], bytes]] = {}  # entries that nobody has read yet
        self._authors: dict[Author, None] = {}  # who says something here
        self._mends: dict[Author, Mends] = {}
        self._redated: dict[Author, OwnerLog] = {}  # to be listed anew before somebody reads
        self._sorted = SortedKeys()  # of `_keys` and `_news`
        self._limits: Mapping[SwarmId, tuple[int, int]] = {}

    # following the logs

    def follow(self, log: OwnerLog, ops: Iterable[bytes]) -> None:
        """`ops` were applied to `log`."""
        for raw in ops:
            if raw.startswith(_BEGINNING, 2):
                op = decode_op(raw)
                if op.collection == CLOCK:  # of all that this log says, it changes when it was said
                    self._redated[log.author] = log
                self._note(log.author, op, log.entries.get(path_of(op)))

    def restrict(self, limits: Mapping[SwarmId, tuple[int, int]], logs: Iterable[OwnerLog]) -> None:
        """From now on exactly these swarms have a limit: the last (term, batch) that counts."""
        before, self._limits = self._limits, limits
        for log in logs:
            if before.get(log.author.swarm) != limits.get(log.author.swarm):
                self.relist(log)

    def relist(self, log: OwnerLog) -> None:
        """`log` was cut or replaced."""
        self._mends.pop(log.author, None)
        self._redated.pop(log.author, None)
        if log.author in self._authors:
            del self._authors[log.author]
            places = [(key, slot) for key, slots in self._keys.items() for slot in slots]
            places += [(key, slot) for key, news in self._news.items() for slot, _ in news]
            for key, slot in places:
                self._drop(log.author, key, slot)
        for entry in log.entries.values():
            if _BEGINNING in entry[:64]:
                self._note(log.author, decode_op(op_of(entry)), entry)

    def _note(self, author: Author, op: Op, entry: bytes | None) -> None:
        """`entry` stands now where `op` writes."""
        if op.collection == CLOCK:
            self._mends[author] = read_mends(op)
        if op.collection not in _COLLECTIONS:
            return
        slot = (op.collection, op.value if op.kind in ELEMENTS else None)
        if entry is None:
            self._drop(author, op.key, slot)
        else:
            self._news.setdefault(op.key, {})[slot, author] = entry
            self._authors[author] = None
            self._sorted.set(op.key, True)

    def _drop(self, author: Author, key: str, slot: Slot) -> None:
        news, slots = self._news.get(key, {}), self._keys.get(key, {})
        if news.pop((slot, author), None) is not None and not news:
            del self._news[key]
        words = slots.get(slot, {})
        if words.pop(author, None) is not None and not words:
            del slots[slot]
            if not slots:
                del self._keys[key]
        if key not in self._keys and key not in self._news:
            self._sorted.set(key, False)

    def _slots(self, key: str) -> dict[Slot, Words]:
        """All that the logs say about `key`. Most entries are never asked for, so they are read here."""
        for log in list(self._redated.values()):
            self.relist(log)
        for (slot, author), raw in self._news.pop(key, {}).items():
            self._drop(author, key, slot)
            entry = decode_entry(raw, author.term)
            if entry.dot[:2] > self._limits.get(author.swarm, (_EVER, 0)):
                continue
            try:
                value = _meaning(entry.op, author)
            except DecodeError:
                continue  # no part of anything: what a member writes is its own business
            stamp = Stamp(made_at(entry.hlc, self.mends(author)), author.swarm, *entry.dot)
            self._keys.setdefault(key, {}).setdefault(slot, {})[author] = Word(stamp, value)
            self._sorted.set(key, True)
        return self._keys.get(key, {})

    def mends(self, author: Author) -> Mends:
        """What a log says of its clock."""
        if author in self._redated:
            self.relist(self._redated[author])
        return self._mends.get(author, ())

    # reading

    def keys(self, prefix: str = "", latest: int = _EVER, after: str | None = None) -> Iterator[tuple[str, Kind]]:
        """The keys that begin with `prefix`, sort after `after` and show something, ascending."""
        for key in self._sorted.matching(prefix, after):
            if (kind := self.kind(key, latest)) is not None:
                yield key, kind

    def kind(self, key: str, latest: int = _EVER) -> Kind | None:
        """What stands at `key`; None for nothing."""
        if _shows_count(self._words(key, (COUNTS, None))):
            return Kind.COUNT
        if any(True for _ in self._elements(key, latest)):
            return Kind.SET
        return None if self.value(key, latest) is None else Kind.VALUE

    def value(self, key: str, latest: int = _EVER) -> bytes | None:
        """The value that was written last."""
        newest = _newest(self._words(key, (VALUES, None)), latest)
        return None if newest is None else newest.value

    def elements(self, key: str, latest: int = _EVER) -> list[bytes]:
        """The elements of the set, ascending."""
        return sorted(self._elements(key, latest))

    def count(self, key: str) -> int:
        """The sum of all that was counted."""
        return total_of(self._counts(key).values())

    def _words(self, key: str, slot: Slot) -> Words:
        return self._slots(key).get(slot, {})

    def _counts(self, key: str) -> dict[Author, Count]:
        return {author: word.value for author, word in self._words(key, (COUNTS, None)).items()}

    def _elements(self, key: str, latest: int) -> Iterator[bytes]:
        clears = self._clears(key, latest)
        for (collection, element), words in self._slots(key).items():
            if collection == SETS and element is not None and _inside(words, clears, latest):
                yield element

    def _clears(self, key: str, latest: int) -> list[Word]:
        """The removals of the whole set."""
        return [word for word in self._words(key, (SETS, None)).values() if word.stamp.hlc <= latest]

    # writing

    def newest(self, ops: Iterable[Op], latest: int) -> int:
        """The largest stamp at the places where `ops` write: theirs has to be larger, or they would not show."""
        return max((self._newest_at(op, latest) for op in ops if op.collection in _COLLECTIONS), default=0)

    def _newest_at(self, op: Op, latest: int) -> int:
        slots = self._slots(op.key)
        if op.kind in ELEMENTS:
            found = [slots.get((SETS, op.value), {}), slots.get((SETS, None), {})]
        else:  # of a set: the removal of all that is in it
            found = [words for (collection, _), words in slots.items() if collection == op.collection]
        newest = [_newest(words, latest) for words in found]
        return max((word.stamp.hlc for word in newest if word is not None), default=0)

    def discard(self, author: Author, key: str, element: bytes) -> Op:
        """The op of `author` that takes `element` out of the set."""
        observed = self._others(author, key, (SETS, element))
        return Op(collection=SETS, key=key, kind=OpKind.RM, value=element, observed=observed)

    def delete(self, author: Author, key: str) -> Op:
        """The op of `author` that removes the value."""
        observed = self._others(author, key, (VALUES, None))
        return Op(collection=VALUES, key=key, kind=OpKind.DEL, value=None, observed=observed)

    def _others(self, author: Author, key: str, slot: Slot) -> tuple[tuple[int, int, int], ...]:
        """The dots of what other logs hold at a place: while there are any, a removal has to stay."""
        words = [word for other, word in self._words(key, slot).items() if other != author and word.value is not None]
        newest = sorted(words, key=_by_stamp, reverse=True)[:MAX_OBSERVED]
        return tuple((word.stamp.term, word.stamp.seq, word.stamp.place) for word in newest)

    def clear(self, key: str) -> bytes:
        """What removes the whole set: how far each log was seen to write into it."""
        seen: dict[Author, tuple[int, int]] = {}
        for (collection, element), words in self._slots(key).items():
            if collection == SETS and element is not None:
                for author, word in words.items():
                    seen[author] = max(seen.get(author, (0, 0)), (word.stamp.seq, word.stamp.place))
        return cbor.encode([[*author, *last] for author, last in sorted(seen.items())])

    def add(
        self, author: Author, key: str, amount: int, stamp: int, id_: bytes = b"", before: bytes | None = None
    ) -> bytes:
        """What `author`'s log says of the count once `amount` is added under `stamp`; `before` is what a batch that
        is not written yet would make it say. Nothing changes when `id_` is known; an empty one never is.

        Raises:
            UsageError: the total leaves 63 bits.
        """
        counts = self._counts_after(author, key, before)
        if id_ and any(id_ in count.ids for count in counts.values()):
            return counts.get(author, Count()).encode()
        return counts.get(author, Count()).add(author, amount, taken_of(counts.values()), stamp, id_).encode()

    def uncount(self, author: Author, key: str, before: bytes | None = None) -> bytes:
        """What `author`'s log says once it has removed the count; `before` as in `add`."""
        counts = self._counts_after(author, key, before)
        mine = counts.get(author, Count())
        return Count(mine.added, added_of(counts.values()), True, mine.ids).encode()

    def _counts_after(self, author: Author, key: str, before: bytes | None) -> dict[Author, Count]:
        counts = self._counts(key)
        return counts if before is None else {**counts, author: Count.decode(before, author)}

    # making room

    def waste(self, author: Author, latest: int) -> Iterator[Op]:
        """Ops that take entries out of `author`'s log which neither show nor hide anything."""
        for key in dict.fromkeys([*self._keys, *self._news]):
            for (collection, element), words in self._slots(key).items():
                if author in words and self._idle(author, key, (collection, element), latest):
                    kind = OpKind.DEL if element is None else OpKind.RM
                    yield Op(collection=collection, key=key, kind=kind, value=element, observed=())

    def _idle(self, author: Author, key: str, slot: Slot, latest: int) -> bool:
        """What people see is the same without what `author` says there."""
        words = self._words(key, slot)
        mine = words[author]
        if slot == (COUNTS, None):
            return not _shows_count(words) and not _shows_count({a: w for a, w in words.items() if a != author})
        if slot == (SETS, None):
            elements = [words for (collection, inner), words in self._slots(key).items() if inner is not None]
            added = [word.stamp for words in elements for word in words.values() if word.value is not None]
            return not any(_cleared(stamp, [mine]) for stamp in added)
        if mine.value is None:
            return all(word.value is None for word in words.values())
        if slot == (VALUES, None):
            return _newest(words, latest) != mine
        clears = self._clears(key, latest)
        return _cleared(mine.stamp, clears) or not _inside(words, clears, latest)


def _meaning(op: Op, author: Author) -> Any:
    """What an entry says, None for a removal; raises DecodeError where it says nothing that belongs there."""
    place = op.collection, op.kind
    if place in ((SETS, OpKind.RM), (VALUES, OpKind.DEL)):
        return None
    if place in ((SETS, OpKind.ADD), (VALUES, OpKind.PUT)):
        return op.value
    if op.kind is not OpKind.PUT or op.value is None:
        raise DecodeError(f"an op of kind {op.kind} in {op.collection}")
    if op.collection == COUNTS:
        return Count.decode(op.value, author)
    rows = shape(cbor.decode(op.value), list[tuple[bytes, Natural, Natural, Natural]])
    return {(swarm, term): (seq, place) for swarm, term, seq, place in rows}


def _newest(words: Words, latest: int) -> Word | None:
    return max((word for word in words.values() if word.stamp.hlc <= latest), key=_by_stamp, default=None)


def _by_stamp(word: Word) -> Stamp:
    return word.stamp


def _inside(words: Words, clears: Sequence[Word], latest: int) -> bool:
    """An element is in its set. An ADD that was seen when the whole set was removed says nothing any more."""
    standing = {a: w for a, w in words.items() if w.value is None or not _cleared(w.stamp, clears)}
    newest = _newest(standing, latest)
    return newest is not None and newest.value is not None


def _cleared(stamp: Stamp, clears: Iterable[Word]) -> bool:
    """The whole set was removed by somebody who had seen this. Nobody has seen what came after the removal."""
    return any(
        stamp < clear.stamp and (stamp.seq, stamp.place) <= clear.value.get((stamp.swarm, stamp.term), (0, 0))
        for clear in clears
    )


def _shows_count(words: Words) -> bool:
    """There is a count: it was not removed, or somebody counted without having seen that it was."""
    newest = _newest(words, _EVER)
    return newest is not None and (not newest.value.removed or total_of(w.value for w in words.values()) != 0)
