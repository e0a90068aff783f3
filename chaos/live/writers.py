"""The write load of a live run: one thread per swarm writes to that swarm's memory until it is stopped.

Writes use the same client as `zenmesh memory put`, without starting a process. They follow a fixed schedule, so after
a slow write the following writes catch up. Only acknowledged writes are checked. A write that is in flight when the
node is killed may or may not survive. Its key is never reused, so both outcomes are correct.
"""

from __future__ import annotations

import threading
import time

from chaos.live.checks import Write
from chaos.live.swarm import Swarm
from wire.errors import ZenmeshError


class Pace:
    """Schedules calls at a fixed rate, however long each one takes."""

    def __init__(self, pause_s: float, begin: float) -> None:
        self._pause_s = pause_s
        self._due = begin

    def next(self, now: float) -> float:
        """Return the seconds until the next call, or 0 if it is overdue."""
        self._due += self._pause_s
        return max(0.0, self._due - now)


class Writer(threading.Thread):
    """Writes a numbered key to the memory of `swarm` every `pause_s` seconds.

    The writer keeps trying while the node is down.
    """

    def __init__(self, swarm: Swarm, pause_s: float) -> None:
        super().__init__(daemon=True)
        self.acknowledged: list[Write] = []
        self._swarm = swarm
        self._pause_s = pause_s
        self._done = threading.Event()
        self._grown = threading.Condition()

    def run(self) -> None:
        number = 0
        pace = Pace(self._pause_s, time.monotonic())
        while not self._done.wait(pace.next(time.monotonic())):
            number += 1
            key, value = f"live-{number:05}", {"n": number, "by": self._swarm.name}
            try:
                receipt = self._swarm.call("memory/put", key=key, value=value)
            except ZenmeshError:
                continue
            write = Write(swarm=self._swarm.name, key=key, value=value, seq=receipt["seq"])
            with self._grown:
                self.acknowledged.append(write)
                self._grown.notify_all()

    def wait_for(self, more: int, timeout_s: float) -> bool:
        """Wait for `more` additional acknowledged writes. Return False on timeout."""
        with self._grown:
            wanted = len(self.acknowledged) + more
            return self._grown.wait_for(lambda: len(self.acknowledged) >= wanted, timeout_s)

    def stop(self) -> None:
        """Stop after the current write."""
        self._done.set()
        self.join()
