"""Delays effects that nobody is waiting for, so that several rounds of the node loop share one fsync.

When another swarm writes continuously, each of its batches would cost this node an fsync and an acknowledgement. So
if a batch arrives within `DELAY` of the previous one, it is applied immediately, but its disk write and
acknowledgement are held back and combined with those of later batches. Any other effect, such as a reply to a reader,
flushes the held effects. This ensures that no message leaves the node before the records that it depends on are
durable.

If a sender waits for each acknowledgement before it sends its next batch, the delay adds latency and saves nothing.
As with TCP's delayed ACKs, such a sender is detected when no second batch arrives during a delay. The node then stops
delaying effects for 250 ms (`PROMPT`).
"""

from __future__ import annotations

from mesh.protocol.effects import Effect, Persist, Send, Trace
from wire.time import MILLISECOND, Instant

DELAY = 10 * MILLISECOND
PROMPT = 250 * MILLISECOND


class Postponed:
    """Holds the effects that the node loop has delayed so that they can share one fsync."""

    def __init__(self) -> None:
        self.until: Instant | None = None  # when the effects are due, if there are any
        self._effects: list[Effect] = []
        self._rounds = 0
        self._window_ends: Instant = 0
        self._prompt_until: Instant = 0

    def due(self, effects: list[Effect], now: Instant) -> list[Effect]:
        """Add a round's effects, and return all effects that must be executed now."""
        if not effects and self.until is None:
            return effects
        can_wait = all(map(_can_wait, effects))
        if self.until is None and not (can_wait and Send in map(type, effects)):
            return effects
        self._effects += effects
        self._rounds += bool(effects)
        if not can_wait:
            return self.take()
        if self._prompt_until <= now < self._window_ends:
            self.until = self._window_ends
            return []
        if self.until is not None and self._rounds == 1:
            self._prompt_until = now + PROMPT
        self._window_ends = now + DELAY
        return self.take()

    def take(self) -> list[Effect]:
        """Remove and return all postponed effects."""
        effects, self._effects, self._rounds, self.until = self._effects, [], 0, None
        return effects


def _can_wait(effect: Effect) -> bool:
    return type(effect) in (Persist, Trace) or (type(effect) is Send and effect.can_wait)
