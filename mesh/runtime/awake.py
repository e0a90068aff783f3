"""A trio clock that excludes the time during which this process was suspended.

With the normal clock, timeouts would fire as soon as the process resumed, and peers would be blamed for the delay.
With this clock, data that arrived during the suspension is read first.
"""

from __future__ import annotations

import time

import trio

from mesh.runtime.clock import PAUSE_S


class AwakeClock(trio.abc.Clock):
    """A clock for `trio.run` that stops while the process is suspended."""

    def __init__(self) -> None:
        self._paused = 0.0
        self._wake_time = time.monotonic()  # when the process last woke, or is due to wake

    def start_clock(self) -> None:
        pass

    def current_time(self) -> float:
        real = time.monotonic()
        if real > self._wake_time + PAUSE_S:
            self._paused += real - self._wake_time
        self._wake_time = real
        return real - self._paused

    def deadline_to_sleep_time(self, deadline: float) -> float:
        wait = deadline - self.current_time()
        self._wake_time += max(0.0, wait)
        return wait
