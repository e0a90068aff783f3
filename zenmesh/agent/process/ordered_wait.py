"""Makes `asyncio.wait` and `asyncio.as_completed` keep the order of their arguments.

Both put their futures in sets, which are ordered by memory address. A loop over `done` would then take another path
in a replay. They look up `set` in their module's globals first, so the patch only adds that name.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from typing import Any


class OrderedSet(set[Any]):
    """A set that iterates in the order of its source. The tasks of a plain set are in the order of their creation."""

    def __init__(self, items: Iterable[Any] = ()) -> None:
        ordered = sorted(items, key=_creation_order) if type(items) in (set, frozenset) else list(items)
        self._positions = {id(item): position for position, item in enumerate(ordered)}
        self._added = len(ordered)
        super().__init__(ordered)

    def add(self, item: Any) -> None:
        if item not in self:
            self._positions[id(item)], self._added = self._added, self._added + 1
            super().add(item)

    def pop(self) -> Any:
        if not self:
            raise KeyError("pop from an empty set")
        self.remove(first := min(set.__iter__(self), key=self._find_position))
        return first

    def __iter__(self) -> Iterator[Any]:
        return iter(sorted(set.__iter__(self), key=self._find_position))

    def _find_position(self, item: Any) -> tuple[int, tuple[int, str]]:
        if (position := self._positions.get(id(item))) is None:  # `update` has added it
            return sys.maxsize, _creation_order(item)
        return position, (0, "")


def _creation_order(future: Any) -> tuple[int, str]:
    name = future.get_name() if hasattr(future, "get_name") else ""
    return len(name), name  # by default, "Task-" and a counter


def install() -> None:
    """Patch asyncio. This is idempotent."""
    from asyncio import tasks

    vars(tasks)["set"] = OrderedSet
