"""A copy-on-write mapping for the chain state. The mapping caches the encoding of each row.

    table = Table(row_of)                 # `row_of(key, value)` gives an entry's hashed form
    later = table.put(key, value)         # returns a copy: never change a table in place
    later.encoded()                       # CBOR of the list of all rows, ascending by key

The state is hashed for every block, but a block changes only a few of its thousands of entries. With the cache, only
the changed rows are re-encoded.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from itertools import takewhile
from typing import Generic, TypeVar

from wire import cbor

K = TypeVar("K", bound="bytes | tuple[str, str]")
V = TypeVar("V")


class Table(dict[K, V], Generic[K, V]):
    """A copy-on-write mapping with cached row encodings. It subclasses dict to keep reads fast."""

    __slots__ = ("_keys", "_row_of", "_rows")

    def __init__(self, row_of: Callable[[K, V], object], entries: Iterable[tuple[K, V]] = ()) -> None:
        super().__init__(entries)
        self._row_of = row_of
        self._keys: list[K] = []  # ascending; filled by the first `encoded`
        self._rows: list[bytes] = []

    def put(self, key: K, value: V) -> Table[K, V]:
        """Return a copy with this entry added or replaced."""
        changed = self._copy()
        changed[key] = value
        if self._rows:
            row, at = cbor.encode(self._row_of(key, value)), bisect_left(changed._keys, key)
            if key in self:
                changed._rows[at] = row
            else:
                changed._keys.insert(at, key)
                changed._rows.insert(at, row)
        return changed

    def without(self, key: K) -> Table[K, V]:
        """Return a copy without `key`."""
        changed = self._copy()
        del changed[key]
        if self._rows:
            at = bisect_left(changed._keys, key)
            del changed._keys[at], changed._rows[at]
        return changed

    def least(self) -> K:
        return self._keys[0] if self._rows else min(self)

    def since(self, earlier: Mapping[K, V]) -> list[K]:
        """Return the keys added since `earlier`, an older version of this table, oldest first."""
        return list(takewhile(lambda key: key not in earlier, reversed(self)))[::-1]

    def encoded(self) -> bytes:
        """Return the CBOR list of all rows, ascending by key."""
        if not self._rows:
            self._keys = sorted(self)
            self._rows = [cbor.encode(self._row_of(key, self[key])) for key in self._keys]
        return cbor.head(4, len(self)) + b"".join(self._rows)

    def _copy(self) -> Table[K, V]:
        twin: Table[K, V] = Table(self._row_of)
        twin.update(self)
        twin._keys, twin._rows = self._keys.copy(), self._rows.copy()
        return twin
