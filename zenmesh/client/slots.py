"""A first-in, first-out semaphore that threads and `AsyncClient` calls can share."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

from zenmesh.common.waiting import Signal, current_call, wait_for
from zenmesh.forking import new_lock, reset_after_fork


class Slots:
    """Limits how many callers use a resource concurrently.

    With `lend_when_suspended`, an iterator whose consumer has stopped waiting gives up its slot or its place in the
    queue. It may never be resumed, and would otherwise block other calls permanently.
    """

    def __init__(self, count: int, *, lend_when_suspended: bool = False) -> None:
        self._count = count
        self._lends = lend_when_suspended
        self._lock = new_lock()  # the garbage collector may close an iterator while this is held
        self._holders: set[Signal] = set()
        self._queue: OrderedDict[Signal, None] = OrderedDict()
        reset_after_fork(self, Slots._forget_callers)

    @property
    def used(self) -> int:
        return len(self._holders)

    @property
    def queued(self) -> int:
        return len(self._queue)

    @contextmanager
    def acquire(self, seconds: float = math.inf, *, check: Callable[[], None] | None = None) -> Iterator[bool]:
        """Hold a slot during the block. Yield False if none becomes free within `seconds`.

        With `check`, call that function every `seconds` instead of giving up.
        """
        ticket, call = Signal(), current_call()
        hooks = call.on_suspend if call and self._lends else []
        hooks.append(leave := partial(self._leave, ticket))
        try:
            while not (acquired := self._request(ticket)):
                if wait_for(ticket, seconds):
                    continue
                if check is None:
                    leave()
                    break
                check()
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

    def _forget_callers(self) -> None:
        self._holders.clear()
        self._queue.clear()

    def _grant(self) -> None:
        while self._queue and len(self._holders) < self._count:
            ticket, _ = self._queue.popitem(last=False)
            self._holders.add(ticket)
            ticket.set()
