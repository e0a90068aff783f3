"""Runs a function on its own stack, so that it can be suspended at any depth of calls."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextvars import copy_context
from queue import SimpleQueue
from typing import Any

try:
    from greenlet import getcurrent, greenlet
except ImportError:  # an agent may run with any interpreter, in which only the `zenmesh` package is available
    greenlet = None


class GreenletStack:
    """Runs `main` in a greenlet, with a copy of the current context variables."""

    def __init__(self, main: Callable[[], None]) -> None:
        self._greenlet = greenlet(lambda _: main())
        self._greenlet.gr_context = copy_context()

    def resume(self, value: object) -> Any:
        """Start `main`, or return `value` from its `suspend`. Return its next suspension, or None at its end."""
        self._greenlet.parent = getcurrent()
        return self._greenlet.switch(value)

    def suspend(self, value: object) -> Any:
        return self._greenlet.parent.switch(value)

    def is_current(self) -> bool:
        return getcurrent() is self._greenlet


class ThreadStack:
    """Like `GreenletStack`, but uses a thread, which runs only while the caller of `resume` waits for it."""

    def __init__(self, main: Callable[[], None]) -> None:
        self._inbox, self._outbox = SimpleQueue[object](), SimpleQueue[object]()
        self._thread = threading.Thread(target=copy_context().run, args=(self._run, main), daemon=True)

    def resume(self, value: object) -> Any:
        if self._thread.ident is None:
            self._thread.start()
        elif self._thread.is_alive():
            self._inbox.put(value)
        else:
            raise RuntimeError("a forked child cannot continue its parent's call: make a new one")
        return self._outbox.get()

    def suspend(self, value: object) -> Any:
        self._outbox.put(value)
        return self._inbox.get()

    def is_current(self) -> bool:
        return threading.current_thread() is self._thread

    def _run(self, main: Callable[[], None]) -> None:
        try:
            main()
        finally:
            self._outbox.put(None)


def new_stack(main: Callable[[], None]) -> GreenletStack | ThreadStack:
    return ThreadStack(main) if greenlet is None else GreenletStack(main)
