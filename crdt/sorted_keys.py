"""A sorted key index, so that listing by prefix takes time proportional to the number of results."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator


class SortedKeys:
    """A sorted set of strings that may change during iteration."""

    def __init__(self, keys: Iterable[str] = ()) -> None:
        self._keys = sorted(keys)

    def __len__(self) -> int:
        return len(self._keys)

    def __reversed__(self) -> Iterator[str]:
        """Yield all keys in descending order. The set must not change during this iteration."""
        return reversed(self._keys)

    def set(self, key: str, present: bool) -> None:
        self._keys[bisect_left(self._keys, key) : bisect_right(self._keys, key)] = [key] if present else []

    def matching(self, prefix: str, after: str | None = None) -> Iterator[str]:
        """Yield the keys that begin with `prefix` and sort after `after`, in ascending order."""
        keys = self._keys
        at = max(bisect_left(keys, prefix), 0 if after is None else bisect_right(keys, after))
        while at < len(keys) and (key := keys[at]).startswith(prefix):
            yield key
            at = bisect_right(keys, key)
