"""Wait for another process, such as git or the node, in a background thread, so that the caller can continue."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from threading import Thread
from typing import TypeVar

Value = TypeVar("Value")


def in_background(work: Callable[[], Value]) -> Callable[[], Value]:
    """Start the function `work` in a thread.

    Return a function that waits for `work` to finish, and then returns its result or raises its error. Unlike an
    executor's threads, this thread does not prevent the process from exiting after Ctrl-C.
    """
    values, errors = list[Value](), list[BaseException]()

    def run() -> None:
        try:
            values.append(work())
        except BaseException as error:
            errors.append(error)

    def result() -> Value:
        thread.join()
        if errors:
            raise errors[0]
        return values[0]

    thread = Thread(target=copy_context().run, args=(run,), daemon=True)
    thread.start()
    return result
