"""A first-in, first-out semaphore that threads and `AsyncClient` calls can share."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from zenmesh.common.waiting import Signal, current_call, wait_for


class Slots:
    """Limits how many callers use a resource concurrently.

    With `lend_when_suspended`, an iterator whose consumer has stopped waiting gives up its slot or its place in the
    queue. It may never be resumed, and would otherwise block other calls permanently.
    """

    def __init__(self, count: int, *, lend_when_suspended: bool = False) -> None:
        self._count = count
        self._lends = lend_when_suspended
        self._lock = threading.RLock()  # the garbage collector may close an iterator while this is held
        self._holders: set[Signal] = set()
        self._queue: dict[Signal, None] = {}

    @property
    def used(self) -> int:
        return len(self._holders)

    @contextmanager
    def acquire(
        self, seconds: float = math.inf, keep_waiting: Callable[[float], bool] = lambda _: False
    ) -> Iterator[bool]:
        """Hold a slot during the block. Yield False if none became free.

        Every `seconds`, `keep_waiting` receives the time waited so far, and decides whether to continue.
        """
        ticket, call = Signal(), current_call()
        hooks = call.on_suspend if call and self._lends else []
        hooks.append(leave := partial(self._leave, ticket))
        try:
            waited_s = 0.0
            while not (acquired := self._request(ticket)):
                if not wait_for(ticket, seconds) and not keep_waiting(waited_s := waited_s + seconds):
                    leave()
                    break
            yield acquired
        finally:
            hooks.remove(leave)
            leave()

    def _request(self, ticket: Signal) -> bool:
        """Join the queue, unless `ticket` is already in it. Return True once it holds a slot."""
        with self._lock:
            if ticket not in self._holders:
                ticket.clear()
                self._queue[ticket] = None
                self._grant()
            return ticket in self._holders

    def _leave(self, ticket: Signal) -> None:
        with self._lock:
            self._holders.discard(ticket)
            self._queue.pop(ticket, None)
            ticket.set()
            self._grant()

    def _grant(self) -> None:
        while self._queue and len(self._holders) < self._count:
            del self._queue[ticket := next(iter(self._queue))]
            self._holders.add(ticket)
            ticket.set()
