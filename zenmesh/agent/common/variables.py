"""Sets a context variable for a block, even in a coroutine that is garbage-collected before the block ends."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")


@contextmanager
def setting(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Set a context variable for the duration of the block."""
    token = variable.set(value)
    try:
        yield
    finally:
        with suppress(ValueError):  # the garbage collector is closing an abandoned coroutine, in another context
            variable.reset(token)
