"""The timers of one node. Services schedule calls by key, and one heap gives the next deadline.

timers.set(("lease", lease.id), lease.ends, self._ended)     # a timer of the same key is replaced
timers.cancel(("lease", lease.id))
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Hashable, Iterator
from itertools import count

import msgspec

from mesh.protocol.outbox import Outbox
from wire.time import Instant

Call = Callable[[Instant, Outbox], None]

_STALE = 64  # entries of replaced timers that the heap may hold beyond the live ones


class Timers:
    """A set of timers, indexed by key."""

    def __init__(self) -> None:
        self._live: dict[Hashable, tuple[int, Instant, Call]] = {}
        self._heap: list[tuple[Instant, int, Hashable]] = []
        self._numbers = count()

    def set(self, key: Hashable, at: Instant | None, call: Call) -> None:
        """Schedule `call` for the time `at`, replacing any timer with the same key.

        If `at` is None, cancel the timer.
        """
        if at is None:
            self.cancel(key)
            return
        live = self._live.get(key)
        if live is not None and live[1] == at and live[2] == call:
            return
        number = next(self._numbers)
        self._live[key] = number, at, call
        heapq.heappush(self._heap, (at, number, key))
        if len(self._heap) > 2 * len(self._live) + _STALE:
            self._heap = [entry for entry in self._heap if self._is_live(entry)]
            heapq.heapify(self._heap)

    def cancel(self, key: Hashable) -> None:
        self._live.pop(key, None)

    def when(self, key: Hashable) -> Instant | None:
        """Return when the timer for `key` is due, or None if it is not set."""
        live = self._live.get(key)
        return None if live is None else live[1]

    def alarm(self, notice: msgspec.Struct) -> Callable[[Instant | None], None]:
        """Return a function that sets a timer to send `notice`.

        This lets objects that are not services use timers.
        """

        def ring(now: Instant, out: Outbox) -> None:
            out.notify(notice)

        return lambda at: self.set(type(notice), at, ring)

    def next_deadline(self) -> Instant | None:
        while self._heap:
            at, number, key = self._heap[0]
            if (live := self._live.get(key)) is not None and live[0] == number:
                return at
            heapq.heappop(self._heap)
        return None

    def due(self, now: Instant) -> Iterator[Call]:
        """Remove and yield the calls due by `now`, in time order, including any scheduled during iteration."""
        while (at := self.next_deadline()) is not None and at <= now:
            _, _, key = heapq.heappop(self._heap)
            yield self._live.pop(key)[2]

    def tick(self, now: Instant, out: Outbox) -> None:
        """Run all timers that are due by `now`."""
        for call in self.due(now):
            call(now, out)

    def _is_live(self, entry: tuple[Instant, int, Hashable]) -> bool:
        live = self._live.get(entry[2])
        return live is not None and live[0] == entry[1]
