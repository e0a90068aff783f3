"""Limits the concurrent outbound handshakes of a node in a large federation.

A handshake costs as much CPU as a hundred messages. If many nodes started together on busy machines with no limit,
all their handshakes would time out halfway and restart. With only a few in progress, each one finishes, however slow
the machines are.

An unanswered dial costs no CPU, so it releases its slot quickly. This matters because most addresses of members
behind firewalls never answer, and relayed dials are queued behind them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable
from contextvars import ContextVar
from dataclasses import dataclass

import trio

FEW = 16  # dials are not queued while links and pending dials together number at most this many
MAX_CONCURRENT_DIALS = 2
# A dial releases its slot after this many steps of waiting for a connection (0.1 s), for the peer's first byte (0.5
# s), or for the end of the handshake (1.5 s). Unlike a timeout, steps take longer while the node gets little CPU.
STEPS, CONNECT_STEP_S, ANSWER_STEP_S, HANDSHAKE_STEP_S = 50, 0.002, 0.01, 0.03
# The timeouts per address. The library allows an inbound handshake 10 s, counted from when a busy peer accepts the
# connection. A queued dial waits longer, so that it does not abandon a handshake that the peer is about to complete.
DIAL_S, CROWDED_DIAL_S = 5.0, 15.0

Dial = Callable[[float], Awaitable[bool]]


@dataclass(slots=True)
class _Patience:
    """Tracks how much longer a dial may occupy one of the dial queue's concurrency slots."""

    step_s: float = CONNECT_STEP_S
    steps: int = STEPS


_patience: ContextVar[_Patience | None] = ContextVar("patience", default=None)


def await_answer() -> None:
    """Let the current dial keep its slot in the dial queue a little longer, while it waits for the peer to respond.

    Call this once the TCP connection is open.
    """
    _extend(ANSWER_STEP_S)


def keep_slot() -> None:
    """Extend the time for which the current dial may keep its slot in the dial queue.

    Call this only once the peer has begun the handshake. An open TCP connection does not show that the peer is
    responsive, because proxies and frozen nodes also accept connections.
    """
    _extend(HANDSHAKE_STEP_S)


def _extend(step_s: float) -> None:
    patience = _patience.get()
    if patience is not None and step_s > patience.step_s:
        patience.step_s, patience.steps = step_s, STEPS


class DialQueue:
    """Runs dials in order of arrival, with limited concurrency. `links()` returns the node's number of links."""

    def __init__(self, links: Callable[[], int]) -> None:
        self._links = links
        self._slots = trio.Semaphore(MAX_CONCURRENT_DIALS)
        self._pending = 0
        self._waiting: dict[Hashable, Dial] = {}

    async def run(self, target: Hashable, dial: Dial) -> None:
        """Run `dial` when a slot is free. `dial` receives the per-address timeout, and returns True if it connected.

        A new dial replaces any queued dial to the same `target`, so a flapping link cannot fill the queue.
        """
        self._pending += 1
        try:
            await trio.lowlevel.checkpoint()  # let other dials that started at the same time be counted first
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
