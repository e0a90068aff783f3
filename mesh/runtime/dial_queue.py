"""Limits the concurrent outbound handshakes of a node in a large federation.

A handshake costs as much as a hundred messages. When many nodes start together on busy machines, all their handshakes
would time out half done and start again. With only a few in progress, each one finishes, however slow the machines
are. An unanswered dial costs nothing, so it keeps its slot only briefly: most addresses of members behind firewalls
are silent, and relayed dials are queued behind them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar
from dataclasses import dataclass

import trio

FEW = 16  # links and dials together; up to this many, no dial waits
AT_ONCE = 2
# A dial gives its slot back after so many steps without a connection, the peer's first byte, or the end of the
# handshake: 0.1, 0.5 and 1.5 s. Unlike a timeout, steps take longer while the node gets little CPU.
STEPS, CONNECT_STEP_S, ANSWER_STEP_S, HANDSHAKE_STEP_S = 50, 0.002, 0.01, 0.03
DIAL_S, CROWDED_DIAL_S = 5.0, 10.0  # timeout per address; the library allows an inbound handshake 10 s

Dial = Callable[[float], Awaitable[bool]]


@dataclass(slots=True)
class _Patience:
    """How much longer a dial may keep its slot."""

    step_s: float = CONNECT_STEP_S
    steps: int = STEPS


_patience: ContextVar[_Patience | None] = ContextVar("patience", default=None)


def await_answer() -> None:
    """Let the current dial wait a little longer in its slot, because it has a connection."""
    _extend(ANSWER_STEP_S)


def keep_slot() -> None:
    """Let the current dial keep its slot, because the peer has begun the handshake. A connection alone proves
    nothing: proxies and frozen nodes accept it too.
    """
    _extend(HANDSHAKE_STEP_S)


def _extend(step_s: float) -> None:
    patience = _patience.get()
    if patience is not None and step_s > patience.step_s:
        patience.step_s, patience.steps = step_s, STEPS


class DialQueue:
    """Runs dials in their order of arrival. `links` returns the number of links."""

    def __init__(self, links: Callable[[], int]) -> None:
        self._links = links
        self._slots = trio.Semaphore(AT_ONCE)
        self._pending = 0
        self._waiting: dict[Hashable, Dial] = {}

    async def run(self, target: Hashable, dial: Dial) -> None:
        """Run `dial` when a slot is free. It receives the per-address timeout, and returns True if it connected.

        It replaces a queued dial to the same `target`, so a flapping link cannot fill the queue.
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
        patience, ended, linked = _Patience(), trio.Event(), False

        async def run() -> None:
            nonlocal linked
            _patience.set(patience)
            linked = await self._waiting.pop(target)(CROWDED_DIAL_S)
            ended.set()

        async with trio.open_nursery() as nursery, self._slots:
            began = trio.current_time()
            nursery.start_soon(run)
            while patience.steps and not ended.is_set():
                patience.steps -= 1
                with trio.move_on_after(patience.step_s):
                    await ended.wait()
            if linked:  # opening the link's streams takes about as long again
                await trio.sleep(trio.current_time() - began)
