"""Limits the handshakes that a node of a large federation begins at once.

A handshake costs as much as a hundred messages. When many nodes start together on busy machines, all their handshakes
would time out half done, and begin again. With only a few in progress, each one finishes, however slow the machines
are. A dial that gets no connection costs nothing, so it keeps its slot only for a moment: most addresses of
members behind firewalls are silent, and the dials through carriers wait behind them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar

import trio

FEW = 16  # links and dials together; up to this many, no dial waits
AT_ONCE = 2
# A dial without a connection gives its slot back after these steps. They take longer while the node gets little CPU.
CONNECT_STEPS, STEP_S = 50, 0.002
DIAL_S, CROWDED_DIAL_S = 5.0, 10.0  # for one address. The library gives an inbound handshake 10 s

Dial = Callable[[float], Awaitable[bool]]
_connected: ContextVar[trio.Event | None] = ContextVar("connected", default=None)


def keep_slot() -> None:
    """Let the current dial keep its slot, because it has a connection and begins its handshake."""
    if (connected := _connected.get()) is not None:
        connected.set()


class DialQueue:
    """Runs dials in their order of arrival. `links` returns the number of links."""

    def __init__(self, links: Callable[[], int]) -> None:
        self._links = links
        self._slots = trio.Semaphore(AT_ONCE)
        self._pending = 0
        self._waiting: dict[Hashable, Dial] = {}

    async def run(self, target: Hashable, dial: Dial) -> None:
        """Run `dial` when a slot is free. It gets the timeout for one address, and returns True if it has a link.

        It replaces a dial of the same `target` that still waits, so a link that flaps cannot fill the queue.
        """
        self._pending += 1
        try:
            await trio.lowlevel.checkpoint()  # count the other dials of this moment first
            await (dial(DIAL_S) if self._links() + self._pending <= FEW else self._in_slot(target, dial))
        finally:
            self._pending -= 1

    async def _in_slot(self, target: Hashable, dial: Dial) -> None:
        queued, self._waiting[target] = target in self._waiting, dial
        if queued:
            return
        connected, ended, linked = trio.Event(), trio.Event(), False

        async def run() -> None:
            nonlocal linked
            _connected.set(connected)
            linked = await self._waiting.pop(target)(CROWDED_DIAL_S)
            ended.set()

        async with trio.open_nursery() as nursery, self._slots:
            began = trio.current_time()
            nursery.start_soon(run)
            for _ in range(CONNECT_STEPS):
                if ended.is_set() or connected.is_set():
                    break
                with trio.move_on_after(STEP_S):
                    await ended.wait()
            if connected.is_set():
                await ended.wait()
            if linked:  # to open the link's streams takes as long again
                await trio.sleep(trio.current_time() - began)
