"""Writes to the store inline while the disk is fast, and in a thread while it is slow.

A fast write (under `QUICK_S` seconds) costs less than switching to a thread, and each consensus decision needs
several writes. Writes therefore normally run inline, blocking the event loop.

A shared disk is occasionally slow, so slow writes may block the loop for a fraction `SLOW_SHARE` of the time. Once
they exceed that budget, the next several writes go to a thread, so that the node can keep serving its links. The node
then tries one inline write. If that write exceeds the budget too, twice as many writes go to a thread before the next
try. As a result, a stalling disk seldom blocks the node, and only for one write at a time.

Only journal records are written inline. Snapshots and other files are large or rarely written, so they always use a
thread.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence

import trio

from mesh.runtime.tokens import Tokens
from mesh.storage.store import Record, Store

QUICK_S = 0.005
SLOW_SHARE, SLOW_BURST_S = 0.05, 0.05  # the share of time, and the burst, for which slow writes may block the node
WARY, WARIEST = 16, 1024  # the first and the largest number of writes that use a thread after a slow one


class Disk:
    """Writes to one store, inline or in a thread. Only one task may use it, and writes cannot be cancelled."""

    def __init__(self, store: Store, clock: Callable[[], float] = time.perf_counter) -> None:
        self._store = store
        self._clock = clock
        self._slow = Tokens(burst=SLOW_BURST_S, rate=SLOW_SHARE)  # seconds
        self._wary = 0  # the number of writes that still go to a thread
        self._pause = WARY  # the value of `_wary` after the next slow write

    @property
    def quick(self) -> bool:
        """Whether the next records will be written inline."""
        return self._wary == 0

    async def append(self, records: Sequence[Record]) -> None:
        """Write `records` durably. Raises StoreError if this write or an earlier one has failed."""
        if not self.quick:
            self._wary -= 1
            await _in_thread(self._store.append, records)
        elif self._blocks_too_long(records):
            self._wary, self._pause = self._pause, min(2 * self._pause, WARIEST)
        else:
            self._pause = WARY

    def _blocks_too_long(self, records: Sequence[Record]) -> bool:
        """Write `records` inline. Return True if slow writes have now exceeded their time budget."""
        began = self._clock()
        self._store.append(records)
        now = self._clock()
        return now - began > QUICK_S and self._slow.take(now - began, now) > 0

    async def compact(self, snapshots: Mapping[str, bytes]) -> None:
        await _in_thread(self._store.compact, snapshots)

    async def save_file(self, name: str, data: bytes, durable: bool) -> None:
        await _in_thread(self._store.save_file, name, data, durable)

    async def settle(self) -> None:
        await _in_thread(self._store.settle)

    def close(self, mark: bytes) -> None:
        self._store.close(mark)


async def _in_thread(write: Callable[..., None], *arguments: object) -> None:
    with trio.CancelScope(shield=True):
        await trio.to_thread.run_sync(write, *arguments)
