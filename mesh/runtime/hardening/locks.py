"""A lock that costs no task switch while it is free.

`trio.Lock` runs the scheduler each time it is taken, and py-libp2p takes eight locks to pass one frame from one
stream to another. For a small message that was most of the cost.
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
            self._waiting.unpark()  # it stays held, now by that task
        else:
            self._held = False
