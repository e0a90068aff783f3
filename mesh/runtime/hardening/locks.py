"""A lock that can be acquired without a task switch when it is uncontended.

`trio.Lock` runs the scheduler each time it is acquired, and py-libp2p acquires eight locks to pass one frame from one
stream to another. With `trio.Lock`, that would be most of the cost of a small message.
"""

from __future__ import annotations

import trio

BUDGET = 16  # acquisitions before yielding to other tasks, so that a flooding peer cannot starve them


class EagerLock:
    """A first-come, first-served lock for `async with`. A cancelled task does not acquire it."""

    __slots__ = ("_held", "_taken", "_waiting")

    def __init__(self) -> None:
        self._held = False
        self._taken = 0
        self._waiting = trio.lowlevel.ParkingLot()

    def locked(self) -> bool:
        return self._held

    async def __aenter__(self) -> None:
        self._taken += 1
        if self._taken % BUDGET:
            await trio.lowlevel.checkpoint_if_cancelled()
        else:
            await trio.lowlevel.checkpoint()
        if self._held:
            await self._waiting.park()
        self._held = True

    async def __aexit__(self, *error: object) -> None:
        if self._waiting:
            self._waiting.unpark()  # the lock stays held, and passes to the woken task
        else:
            self._held = False
