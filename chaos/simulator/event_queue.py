"""The simulator's event queue, ordered by (time, sequence number).

Most events are far in the future, such as the next pings and dials of a hundred nodes. A single heap of all events
would be deep and slow, so only the events of the next few milliseconds are kept in a heap. Later events wait unsorted
in time slots, and a second, small heap orders the slots.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush

_SLOT_BITS = 13  # a slot is 8,192 microseconds wide

Entry = tuple[int, int, Callable[[], None]]  # time, number, callback


class EventQueue:
    """A priority queue of scheduled events, ordered by time and then by sequence number."""

    def __init__(self) -> None:
        self._near: list[Entry] = []  # a heap of the entries that are due before `_border`
        self._border = 0
        self._slots: dict[int, list[Entry]] = {}
        self._order: list[int] = []  # a heap of the slots

    def add(self, entry: Entry) -> None:
        if entry[0] < self._border:
            heappush(self._near, entry)
            return
        number = entry[0] >> _SLOT_BITS
        slot = self._slots.get(number)
        if slot is None:
            slot = self._slots[number] = []
            heappush(self._order, number)
        slot.append(entry)

    def due(self, until: int) -> Entry | None:
        """Remove and return the first entry, or None if none is due by `until`."""
        near = self._near
        while not near:
            if not self._order or self._order[0] << _SLOT_BITS > until:
                return None
            number = heappop(self._order)
            near = self._near = self._slots.pop(number)
            heapify(near)
            self._border = (number + 1) << _SLOT_BITS
        return heappop(near) if near[0][0] <= until else None
